package snapshot

import (
	"bytes"
	"cmp"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail/internal/binenc"
	"chainmail/internal/raw"
)

var update = flag.Bool("update", false, "write the golden file again")

func key(typ, name string, pages ...string) Key {
	k := Key{Type: typ, Key: name, Pages: map[string][]byte{}}
	for _, p := range pages {
		k.Pages[p] = []byte("data of " + p)
	}
	return k
}

var sample = slices.SortedFunc(slices.Values([]Key{
	key("bank.account", "a\xff", "Balance", "@remind/pay"), key("bank.account", "b", "Balance", "@req/000000000000"),
	key("bank.account", "c"), key("kv", "k", "v"),
}), Compare)

var sampleFingerprints = []Fingerprint{{Bucket: 3, Hash: [16]byte{1}}, {Bucket: 1 << 17, Hash: [16]byte{2}, Expires: 9}}

// write returns a file with a block for each key.
func write(t testing.TB, h Head, keys ...Key) []byte {
	t.Helper()
	var b bytes.Buffer
	w := NewWriter(&b, h, nil)
	for _, k := range keys {
		w.add(k)
		w.flush()
	}
	if err := cmp.Or(w.Write(&Page{Fingerprints: sampleFingerprints}, nil), w.Close()); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

var began = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)

func read(b []byte) (h Head, out []Key, err error) {
	r, err := newReader(bytes.NewReader(b))
	if err != nil {
		return h, nil, err
	}
	for ; ; r.advance() {
		k, err := r.peek()
		if k == nil {
			return r.head, out, err
		}
		out = append(out, *k)
	}
}

// A file of this version can be read by all later ones.
func TestGolden(t *testing.T) {
	h := Head{ID: "id", Began: began, Cluster: "prod", Version: 7, Members: []string{"a", "b"},
		Base: &Base{ID: "earlier", File: "monday.snap"}}
	path := filepath.Join("testdata", "version2.snap")
	if *update {
		if err := os.WriteFile(path, write(t, h, sample...), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	got, keys, err := read(b)
	if err != nil || !reflect.DeepEqual(got, h) || !reflect.DeepEqual(keys, sample) {
		t.Errorf("%+v %+v %v", got, keys, err)
	}
	if got, err := readFingerprints(bytes.NewReader(b)); !slices.Equal(got, sampleFingerprints) {
		t.Errorf("got the fingerprints %v, %v, want %v", got, err, sampleFingerprints)
	}
}

// A file that ends too early, or in which one bit has changed, is refused wherever that is.
func TestDamage(t *testing.T) {
	whole := write(t, Head{ID: "id", Began: began}, sample...)
	for n := range whole {
		if _, _, err := read(whole[:n]); !errors.Is(err, ErrShort) {
			t.Fatalf("with %d of %d bytes: %v", n, len(whole), err)
		}
		b := bytes.Clone(whole)
		b[n] ^= 1 << (n % 8)
		if _, _, err := read(b); !errors.Is(err, ErrDamaged) && !errors.Is(err, ErrShort) && !errors.Is(err, ErrVersion) {
			t.Fatalf("with another byte %d: %v", n, err)
		}
	}
	for want, b := range map[error][]byte{
		ErrVersion: append([]byte("chainmail snapshot 1\n"), whole[len(magic+formatOfVersion1):]...),
		ErrDamaged: append(bytes.Clone(whole), 0),
	} {
		if _, _, err := read(b); !errors.Is(err, want) {
			t.Errorf("%v, want %v", err, want)
		}
	}
}

// Blocks that are missing or in another order are noticed, although each one is sound.
func TestOrderOfBlocks(t *testing.T) {
	whole, second := write(t, Head{}, sample...), Pack(sample[1:2])
	at := bytes.Index(whole, second)
	for name, b := range map[string][]byte{
		"swapped":  write(t, Head{}, sample[1], sample[0]),
		"repeated": write(t, Head{}, sample[0], sample[0]),
		"missing":  slices.Concat(whole[:at-blockHeaderSize], whole[at+len(second):]),
	} {
		if _, _, err := read(b); !errors.Is(err, ErrDamaged) {
			t.Errorf("%s: got %v, want ErrDamaged", name, err)
		}
	}
}

// save writes a file with the keys of a model, in two pages. Some of the keys that the base has are
// in unchanged buckets. It checks that the file has only the differences.
func save(t *testing.T, dir, file string, now, before map[string]string, on *Base) {
	t.Helper()
	var pages [2]Page
	pages[0].More = true
	pages[0].Next.Token = 1 << 63
	changed := 0
	for i := range 100 {
		name := fmt.Sprintf("k%02d", i)
		if now[name] != before[name] {
			changed++
		}
		k := key("t", name, now[name])
		if p := &pages[Token(k)>>63]; now[name] == before[name] && i%2 == 0 {
			p.Unchanged = append(p.Unchanged, BucketOf(Token(k)))
		} else if now[name] != "" {
			p.Keys = append(p.Keys, k)
		}
	}
	var base *Chain
	var err error
	if on != nil {
		if base, err = Open(filepath.Join(dir, on.File)); err != nil {
			t.Fatal(err)
		}
		defer base.Close()
	}
	var b bytes.Buffer
	w, counted := NewWriter(&b, Head{ID: file, Base: on}, base), 0
	for _, p := range pages {
		slices.SortFunc(p.Keys, Compare)
		slices.Sort(p.Unchanged)
		err = cmp.Or(err, w.Write(&p, func(Key) { counted++ }))
	}
	if err := cmp.Or(err, w.Close(), os.WriteFile(filepath.Join(dir, file), b.Bytes(), 0o600)); err != nil {
		t.Fatal(err)
	}
	if w.keys != changed || counted != len(now) {
		t.Errorf("%s: got %d of %d keys in the file, want %d of %d", file, w.keys, counted, changed, len(now))
	}
}

// A chain of snapshots has the state of the last one, whatever was written and deleted between them.
func TestChain(t *testing.T) {
	dir, r := t.TempDir(), rand.New(rand.NewPCG(1, 2))
	now := map[string]string{}
	var on *Base
	last := ""
	for n := range 6 {
		before := map[string]string{}
		for k, v := range now {
			before[k] = v
		}
		for range 40 {
			k := fmt.Sprintf("k%02d", r.IntN(100))
			now[k] = fmt.Sprint(n)
			if r.IntN(3) == 0 {
				delete(now, k)
			}
		}
		last = fmt.Sprint(n, ".snap")
		save(t, dir, last, now, before, on)
		on = &Base{ID: last, File: last}
	}
	all := func() (map[string]string, error) {
		c, err := Open(filepath.Join(dir, last))
		if err != nil {
			return nil, err
		}
		defer c.Close()
		got := map[string]string{}
		for k, err := range c.Keys() {
			if err != nil {
				return nil, err
			}
			for page := range k.Pages {
				got[k.Key] = page
			}
		}
		return got, nil
	}
	if got, err := all(); err != nil || !reflect.DeepEqual(got, now) {
		t.Errorf("%v, want %v; %v", got, now, err)
	}
	other := map[string]string{"k00": "x"}
	save(t, dir, "3.snap", other, nil, nil) // the same id, but other keys
	if _, err := all(); !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), "3.snap") {
		t.Errorf("with another file in the chain: %v", err)
	}
	if err := os.Remove(filepath.Join(dir, "3.snap")); err != nil {
		t.Fatal(err)
	}
	if _, err := all(); !errors.Is(err, os.ErrNotExist) || !strings.Contains(err.Error(), "only what changed since 3.snap") {
		t.Errorf("without a file of the chain: %v", err)
	}
	if err := os.Rename(filepath.Join(dir, last), filepath.Join(dir, "4.snap")); err != nil { // it names 4.snap as its base
		t.Fatal(err)
	}
	last = "4.snap"
	if _, err := all(); err == nil || !strings.Contains(err.Error(), "4.snap is the snapshot 5.snap, and 4.snap is needed") {
		t.Errorf("with a file that names itself: %v", err)
	}
}

func FuzzRead(f *testing.F) {
	f.Add(write(f, Head{ID: "id"}, sample...))
	f.Fuzz(func(t *testing.T, b []byte) {
		if h, keys, err := read(b); err == nil {
			if _, again, err := read(write(t, h, keys...)); err != nil || !reflect.DeepEqual(keys, again) {
				t.Errorf("%v is read as %v, %v", keys, again, err)
			}
		}
	})
}

func TestUnpackLimitsCounts(t *testing.T) {
	if _, err := Unpack(Pack(sample), len(sample)-1); !errors.Is(err, ErrDamaged) {
		t.Errorf("too many keys: got %v, want %v", err, ErrDamaged)
	}
	const pages = maxUnpackedPages/2 + 1
	key := binenc.AppendNumber(binenc.Append(binenc.Append(nil, "kv"), "k"), pages)
	key = append(key, make([]byte, 2*pages)...) // empty names and data
	if _, err := Unpack(compress(slices.Concat(key, key)), 2); !errors.Is(err, ErrDamaged) {
		t.Errorf("too many pages: got %v, want %v", err, ErrDamaged)
	}
}

// FuzzUnpack reads keys without checksums, as members get them.
func FuzzUnpack(f *testing.F) {
	f.Add(Pack(sample))
	f.Fuzz(func(t *testing.T, b []byte) {
		if keys, err := Unpack(b, maxBlockKeys); err == nil {
			if again, err := Unpack(Pack(keys), len(keys)); err != nil || !reflect.DeepEqual(keys, again) {
				t.Errorf("%v is read as %v, %v", keys, again, err)
			}
		}
	})
}

var samplePage = Page{
	raw.SnapshotPage{Keys: sample, More: true, Next: raw.SnapshotCursor{Token: 1 << 63, Type: "kv", Key: "k"}},
	[]Bucket{3}, sampleFingerprints,
}

func TestTruncatedPageIsRefused(t *testing.T) {
	b := samplePage.Append(nil)
	if got, err := ParsePage(b); !reflect.DeepEqual(got, samplePage) {
		t.Errorf("got %v, %v, want %v", got, err, samplePage)
	}
	for n := range b {
		if _, err := ParsePage(b[:n]); !errors.Is(err, ErrDamaged) {
			t.Errorf("with %d of %d bytes: got %v, want ErrDamaged", n, len(b), err)
		}
	}
}

func FuzzPage(f *testing.F) {
	f.Add(samplePage.Append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		if p, err := ParsePage(b); err == nil {
			if again, err := ParsePage(p.Append(nil)); err != nil || !reflect.DeepEqual(p, again) {
				t.Errorf("%v is read as %v, %v", p, again, err)
			}
		}
	})
}

func TestFormatFollowsClusterVersion(t *testing.T) {
	if b := write(t, Head{ClusterVersion: 1}); !bytes.HasPrefix(b, []byte("chainmail snapshot 2\n")) {
		t.Errorf("got %.21q for cluster version 1, want the format that 0.1.0 reads", b)
	}
	whole := write(t, Head{})[len(magic+formatOfVersion1):]
	for want, b := range map[string][]byte{
		"file format 1, which is older": append([]byte("chainmail snapshot 1\n"), whole...),
		`file format "4"`:               append([]byte("chainmail snapshot 4\n"), whole...),
		"cluster version 200":           write(t, Head{ClusterVersion: 200}),
	} {
		if _, _, err := read(b); !errors.Is(err, ErrVersion) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want ErrVersion with %q", err, want)
		}
	}
}
