package snapshot

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"sync"
	"testing"

	"chainmail/coordinator/membership"
	"chainmail/internal/raw"
	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
)

// model is a Source with keys in a map, and the Dir of its snapshots.
type model struct {
	t       *testing.T
	version int
	values  map[string]string
	writes  map[Bucket]uint32 // stands for the sum
	// With rand, pages end at any key or range of tokens, and some buckets have no fingerprint.
	rand      *rand.Rand
	preImages map[string]string // in place of values, even in unchanged buckets; "" if the key did not exist

	files     map[string][]byte
	last      string // the name of the newest file
	readBytes int    // of all files
}

func newModel(t *testing.T, version int) *model {
	return &model{t: t, version: version, values: map[string]string{}, writes: map[Bucket]uint32{}, files: map[string][]byte{}}
}

func valueKey(name, value string) Key {
	return Key{Type: "t", Key: name, Pages: map[string][]byte{"v": []byte(value)}}
}

func bucketOfName(name string) Bucket { return BucketOf(Token(Key{Type: "t", Key: name})) }

// crowdedNames returns names of keys that share the buckets of a few ranges of tokens.
var crowdedNames = sync.OnceValue(func() (names []string) {
	for i := 0; len(names) < 48; i++ {
		if name := fmt.Sprint(i); bucketOfName(name) < 32 {
			names = append(names, name)
		}
	}
	return names
})

// put writes a key. The value "" deletes it.
func (m *model) put(name, value string) {
	m.values[name] = value
	m.writes[bucketOfName(name)]++
}

func (m *model) CurrentPlacement(context.Context) (membership.Placement, error) {
	return membership.Placement{ClusterID: "c", ClusterVersion: m.version, Replicas: map[string]int{"t": 1}}, nil
}

func (m *model) fingerprint(b Bucket) Fingerprint {
	return Fingerprint{Bucket: b, Hash: [16]byte{1, byte(m.writes[b]), byte(m.writes[b] >> 8)}}
}

func (m *model) ReadChanges(_ context.Context, q Query) (p Page, _ error) {
	after := PositionAt(q.From)
	keys := slices.DeleteFunc(m.keys(), func(k Key) bool { return Position(k).Compare(after) <= 0 })
	if m.rand != nil && len(keys) > 1 {
		keys = keys[:1+m.rand.IntN(len(keys))]
		last := keys[len(keys)-1]
		p.More = true
		p.Next = raw.SnapshotCursor{Token: uint64(Token(last)), Type: last.Type, Key: last.Key}
		if start := bucketOfName(last.Key).Start(); after.Compare(start) < 0 && m.rand.IntN(2) == 0 {
			keys = slices.DeleteFunc(keys, func(k Key) bool { return uint64(Token(k)) >= start.At })
			p.Next = raw.SnapshotCursor{Token: start.At}
		}
	}
	hasPreImage, isUnchanged := map[Bucket]bool{}, map[Bucket]bool{}
	for name := range m.preImages {
		hasPreImage[bucketOfName(name)] = true
	}
	for _, f := range q.Known {
		if f == m.fingerprint(f.Bucket) {
			p.Unchanged = append(p.Unchanged, f.Bucket)
			isUnchanged[f.Bucket] = true
		}
	}
	p.Keys = slices.DeleteFunc(keys, func(k Key) bool { return isUnchanged[bucketOfName(k.Key)] && m.preImages[k.Key] == "" })
	for _, b := range slices.Sorted(maps.Keys(m.writes)) {
		isWhole := after.Compare(b.Start()) <= 0 && (!p.More || uint64(b.Tokens().Last) < p.Next.Token)
		if isWhole && !hasPreImage[b] && (m.rand == nil || m.rand.IntN(8) > 0) {
			p.Fingerprints = append(p.Fingerprints, m.fingerprint(b))
		}
	}
	return p, nil
}

// keys returns what a snapshot must have now.
func (m *model) keys() (keys []Key) {
	all := maps.Clone(m.values)
	maps.Copy(all, m.preImages)
	for name, value := range all {
		if value != "" {
			keys = append(keys, valueKey(name, value))
		}
	}
	slices.SortFunc(keys, Compare)
	return keys
}

func (m *model) Open(name string) (File, error) {
	b, exists := m.files[name]
	if !exists {
		return nil, fs.ErrNotExist
	}
	return memoryFile{bytes.NewReader(b), &m.readBytes}, nil
}

func (m *model) index() *Index {
	m.t.Helper()
	c, err := OpenIn(m, m.last)
	if err != nil {
		m.t.Fatal(err)
	}
	x, err := c.Index()
	if err != nil {
		m.t.Fatal(err)
	}
	return x
}

// save saves a snapshot that is based on the newest one, which has the index base.
func (m *model) save(name string, base *Index) *Index {
	m.t.Helper()
	p, _ := m.CurrentPlacement(m.t.Context())
	s, err := NewSaver(p, SaveOptions{ID: name, Base: base, BaseFile: m.last})
	if err != nil {
		m.t.Fatal(err)
	}
	var b bytes.Buffer
	x, err := s.Save(m.t.Context(), m, 1, &b)
	if err != nil {
		m.t.Fatal(err)
	}
	m.files[name] = b.Bytes()
	m.last = name
	return x
}

func readChain(dir Dir, name string) (keys []Key, err error) {
	c, err := OpenIn(dir, name)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	for k, err := range c.Keys() {
		if err != nil {
			return nil, err
		}
		keys = append(keys, k)
	}
	return keys, nil
}

// check compares the newest snapshot with the model.
func (m *model) check() {
	m.t.Helper()
	if got, err := readChain(m, m.last); err != nil || !reflect.DeepEqual(got, m.keys()) {
		m.t.Fatalf("version %d, file %s: got %.500v, %v, want %.500v", m.version, m.last, fmt.Sprint(got), err, fmt.Sprint(m.keys()))
	}
}

// A chain of snapshots has the state of the last one, whatever was written and deleted between them, and
// wherever its pages have ended.
func TestChain(t *testing.T) {
	r, names := rand.New(rand.NewPCG(testenv.Seed(t), 0)), crowdedNames()
	for _, version := range []int{upgrade.BucketDigests - 1, upgrade.BucketDigests, upgrade.PartialBuckets} {
		m := newModel(t, version)
		m.rand = r
		var base *Index
		for n := range 50 {
			for range r.IntN(20) {
				m.put(names[r.IntN(len(names))], []string{"", "a", "b"}[r.IntN(3)])
			}
			m.preImages = map[string]string{}
			for range r.IntN(4) {
				m.preImages[names[r.IntN(len(names))]] = "a"
			}
			returned := m.save(fmt.Sprint(n), base)
			m.check()
			base = m.index()
			isSame := slices.Equal(base.digests, returned.digests) && slices.Equal(base.fingerprints, returned.fingerprints)
			if base.hasIndex() && !isSame {
				t.Fatalf("file %d: got the index %v from the chain, want that of Save, %v", n, base, returned)
			}
		}
	}
}

func TestQueryCoversTwiceThePreviousPage(t *testing.T) {
	base := make([]Fingerprint, bucketCount)
	for i := range base {
		base[i].Bucket = Bucket(i)
	}
	for _, x := range []struct{ previous, from, wantKnown Bucket }{
		{80, 80, 8}, {0, 80, 168}, {0, bucketCount / 2, maxKnown}, {0, bucketCount - 8, 8},
	} {
		from := raw.SnapshotQuery{From: raw.SnapshotCursor{Token: x.from.Start().At}}
		q := NewQuery(from, base).narrowed(x.previous.Start().At)
		if want := base[x.from:][:x.wantKnown]; !slices.Equal(q.Known, want) || q.Last != want[len(want)-1].Bucket.Tokens().Last {
			t.Errorf("%+v: got %d fingerprints up to token %x", x, len(q.Known), uint64(q.Last))
		}
	}
}

func TestChainNeedsItsOwnFiles(t *testing.T) {
	m := newModel(t, upgrade.BucketDigests)
	m.put("k", "1")
	m.save("c", m.save("b", m.save("a", nil)))
	c := m.files["c"]
	expect := func(name, want string) {
		t.Helper()
		if _, err := OpenIn(m, name); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
	m.save("a", nil) // the same ID
	expect("c", "a is not the file that it was based on")
	delete(m.files, "a")
	expect("c", "b contains only what changed since a: file does not exist")
	m.files["b"] = c // it names itself as its base
	expect("b", "b is the snapshot c, and b is needed")
}

// Damage anywhere in a chain fails its reader. A save does not read the keys, but never takes a wrong index.
// Both contents have valid blocks at the same offsets, as after a copy that was cut off.
func TestOverwrittenFileYieldsNoOtherKey(t *testing.T) {
	h := Head{ID: "a", ClusterVersion: upgrade.PartialBuckets}
	right, other := write(t, h, valueKey("k", "1")), write(t, h, valueKey("k", "2"))
	trailer := bytes.LastIndex(right, []byte(trailerPrefix)) - blockHeaderSize
	content := slices.Concat(other[:trailer], right[trailer:])
	open := func() *Chain {
		c, err := OpenFile(newMemoryFile(content), "a")
		if err != nil {
			t.Fatal(err)
		}
		return c
	}
	if err := open().Check(); !errors.Is(err, ErrDamaged) {
		t.Errorf("Check of other keys before the right trailer: got %v, want ErrDamaged", err)
	}
	copy(content, right)
	c := open()
	if err := c.Check(); err != nil {
		t.Fatal(err)
	}
	copy(content, other)
	for k, err := range c.Keys() {
		if !errors.Is(err, ErrDamaged) {
			t.Errorf("got %+v, %v after the file was overwritten, want ErrDamaged", k, err)
		}
	}
}

func TestDamagedChain(t *testing.T) {
	m := newModel(t, upgrade.BucketDigests)
	m.put("kept", "1")
	m.put("deleted", "1")
	full := m.save("a", nil)
	m.put("deleted", "")
	m.put("added", "1")
	want := m.save("c", m.save("b", full))
	for name, whole := range maps.Clone(m.files) {
		testDamage(t, whole, func(b []byte) error {
			m.files[name] = b
			defer func() { m.files[name] = whole }()
			c, err := OpenIn(m, m.last)
			if err != nil {
				return err
			}
			if got, err := c.Index(); err == nil && !reflect.DeepEqual(got.bucketHashes, want.bucketHashes) {
				t.Errorf("file %s: got the index %v, want %v or an error", name, got.bucketHashes, want.bucketHashes)
			}
			_, err = readChain(m, m.last)
			return err
		})
	}
}

// filledModel returns a model with a full snapshot of keys that cannot be compressed.
func filledModel(t *testing.T, keys, valueBytes int) (*model, *Index) {
	m, value := newModel(t, upgrade.BucketDigests), make([]byte, valueBytes)
	random := rand.NewChaCha8([32]byte{})
	for i := range keys {
		random.Read(value)
		m.put(fmt.Sprint(i), string(value))
	}
	return m, m.save("full", nil)
}

func TestIncrementalCostsWhatHasChanged(t *testing.T) {
	const keys, valueBytes = 500, 1000
	m, full := filledModel(t, keys, valueBytes)
	save := func(name string, wantKeys int, maxBytes int64) {
		t.Helper()
		m.readBytes = 0
		got := m.save(name, m.index())
		if got.End.Keys != wantKeys || got.Bytes > maxBytes {
			t.Errorf("%s: got %d keys in %d bytes, want %d in at most %d", name, got.End.Keys, got.Bytes, wantKeys, maxBytes)
		}
		// The keys of the full snapshot are in one block, which is checked as a whole.
		if m.readBytes > int(full.Bytes/10) {
			t.Errorf("%s: got %d bytes read of the base, want only its index", name, m.readBytes)
		}
		m.check()
	}
	save("nothing", 0, 1000)
	m.put("1", "new")
	m.put("2", "")
	save("few", 1, 1000)
	for name, value := range m.values {
		m.put(name, value)
	}
	save("only sums", 0, 1000+keys*20)
}

// The cost of a chain is that of its files. It does not grow with their number times the keys.
func TestLongChainIsReadOnce(t *testing.T) {
	const keys, files = 300, 96
	m, base := filledModel(t, keys, 1000)
	allocatedToRead := func() uint64 {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		m.check()
		runtime.ReadMemStats(&after)
		return after.TotalAlloc - before.TotalAlloc
	}
	alone, fileBytes := allocatedToRead(), base.Bytes
	for i := range files {
		m.put(fmt.Sprint(i), "")
		m.put(fmt.Sprint(files+i), "new")
		base = m.save(fmt.Sprint(i), base)
		fileBytes += 2 * base.Bytes // Stat reads such a small file too
	}
	m.readBytes = 0
	// A decompressor takes about 40 KiB.
	if got, want := allocatedToRead(), alone+files*64<<10; got > want {
		t.Errorf("got %d bytes allocated, want at most %d", got, want)
	}
	if want := fileBytes * 5 / 4; int64(m.readBytes) > want {
		t.Errorf("got %d bytes read, want at most %d", m.readBytes, want)
	}
}

// A range of tokens that is too large to hold is written whole, although its last buckets are the same.
func TestHugeRangeIsWrittenWhole(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	m := newModel(t, upgrade.BucketDigests)
	names := slices.DeleteFunc(slices.Clone(crowdedNames()), func(name string) bool { return bucketOfName(name) >= 8 })
	for _, name := range names {
		m.put(name, strings.Repeat("x", 2*maxHeldBytes/len(names)))
	}
	base := m.save("full", nil)
	for name, value := range m.values {
		m.put(name, value)
	}
	if got := m.save("next", base).End.Keys; got != len(names) {
		t.Errorf("got %d keys, want %d", got, len(names))
	}
	m.check()
}

func TestSaverRefusesOtherClusterVersions(t *testing.T) {
	m := newModel(t, upgrade.BucketDigests-1)
	returned := m.save("old", nil)
	p, _ := m.CurrentPlacement(t.Context())
	if _, err := NewSaver(p, SaveOptions{Base: returned}); !errors.Is(err, ErrBaseVersion) {
		t.Errorf("with a base that has neither digests nor keys: got %v, want %v", err, ErrBaseVersion)
	}
	s, err := NewSaver(p, SaveOptions{})
	if err != nil {
		t.Fatal(err)
	}
	m.version++
	var b bytes.Buffer
	if _, err := s.Save(t.Context(), m, 1, &b); !errors.Is(err, ErrFinalized) {
		t.Errorf("got %v, want %v", err, ErrFinalized)
	}
	if _, _, err := read(b.Bytes()); !errors.Is(err, ErrShort) {
		t.Errorf("the output of a failed save: got %v, want %v", err, ErrShort)
	}
	p.ClusterVersion++
	if _, err := NewSaver(p, SaveOptions{Base: m.index()}); !errors.Is(err, ErrBaseVersion) {
		t.Errorf("with a base of an older version: got %v, want %v", err, ErrBaseVersion)
	}
}

// The files of format 4 have each kind of digest. All later versions read them, and take them as a base.
func TestGoldenChain(t *testing.T) {
	m := newModel(t, upgrade.BucketDigests)
	for _, name := range []string{"kept", "deleted", "replaced", "patched"} {
		m.put(name, "1")
	}
	full := m.save("version4-full.snap", nil)
	m.put("deleted", "")
	m.put("replaced", "2")
	m.preImages = map[string]string{"patched": "0"}
	want := m.save("version4-incremental.snap", full)
	for name, b := range m.files {
		path := filepath.Join("testdata", name)
		if *update {
			if err := os.WriteFile(path, b, 0o644); err != nil {
				t.Fatal(err)
			}
		}
		golden, err := os.ReadFile(path)
		if err != nil {
			t.Fatal(err)
		}
		m.files[name] = golden
	}
	m.check()
	if got := m.index(); !reflect.DeepEqual(got.bucketHashes, want.bucketHashes) || got.End.Ended.Before(got.Began) {
		t.Errorf("got %+v, want the hashes %v, and an end after the beginning", got, want.bucketHashes)
	}
}

// FuzzIndex reads an index without its checksum.
func FuzzIndex(f *testing.F) {
	f.Add(bucketHashes{fingerprints: sampleFingerprints, digests: sampleFingerprints[:1]}.append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		h, err := parseBucketHashes(b)
		if err != nil {
			return
		}
		again, err := parseBucketHashes(h.over(h).append(nil))
		if err != nil || !slices.Equal(again.fingerprints, h.fingerprints) || !slices.Equal(again.digests, h.digests) {
			t.Errorf("%v is read as %v, %v", h, again, err)
		}
		for _, d := range h.digests {
			if d.Bucket >= bucketCount {
				t.Errorf("got bucket %d, want less than %d", d.Bucket, bucketCount)
			}
		}
	})
}
