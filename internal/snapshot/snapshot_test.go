package snapshot

import (
	"bytes"
	"cmp"
	"errors"
	"flag"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail/internal/binenc"
	"chainmail/internal/raw"
	"chainmail/internal/upgrade"
)

var update = flag.Bool("update", false, "write the golden files of the newest format again")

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
	w.blockBytes = 1
	page := Page{SnapshotPage: raw.SnapshotPage{Keys: keys}, Fingerprints: sampleFingerprints}
	if err := cmp.Or(w.Write(&page), w.Close()); err != nil {
		t.Fatal(err)
	}
	return b.Bytes()
}

// memoryFile is a File that counts the bytes that are read.
type memoryFile struct {
	*bytes.Reader
	readBytes *int
}

func newMemoryFile(b []byte) memoryFile { return memoryFile{bytes.NewReader(b), new(int)} }

func (f memoryFile) ReadAt(b []byte, offset int64) (int, error) {
	*f.readBytes += len(b)
	return f.Reader.ReadAt(b, offset)
}

func (memoryFile) Close() error { return nil }

var began = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)

// read returns the header and the keys of one file.
func read(b []byte) (h Head, out []Key, err error) {
	f := newMemoryFile(b)
	info, err := Stat(f)
	if err != nil {
		return h, nil, err
	}
	r, err := newReader(f)
	for ; err == nil && !r.isDone; err = r.advance() {
		out = append(out, r.key)
	}
	return info.Head, out, err
}

// A file of this version can be read by all later ones.
func TestGolden(t *testing.T) {
	h := Head{ID: "id", Began: began, Cluster: "prod", Version: 7, Members: []string{"a", "b"},
		Base: &Base{ID: "earlier", File: "monday.snap"}}
	path := filepath.Join("testdata", "version2.snap")
	b, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	got, keys, err := read(b)
	if err != nil || !reflect.DeepEqual(got, h) || !reflect.DeepEqual(keys, sample) {
		t.Errorf("%+v %+v %v", got, keys, err)
	}
	chain := Chain{files: []link{{file: newMemoryFile(b)}}}
	if got, err := chain.Index(); err != nil || !slices.Equal(got.fingerprints, sampleFingerprints) {
		t.Errorf("got the index %v, %v, want the fingerprints %v", got, err, sampleFingerprints)
	}
}

// A file that ends too early, or in which one bit has changed, is refused wherever that is.
func TestDamage(t *testing.T) {
	open := func(b []byte) error { _, _, err := read(b); return err }
	check := func(b []byte) error {
		_, err := Check(bytes.NewReader(b), int64(len(b)))
		return err
	}
	for _, version := range []int{1, upgrade.BucketDigests, upgrade.PartialBuckets} {
		whole := write(t, Head{ID: "id", Began: began, ClusterVersion: version}, sample...)
		testDamage(t, whole, open)
		testDamage(t, whole, check)
	}
}

func testDamage(t *testing.T, whole []byte, verify func([]byte) error) {
	for n := range whole {
		if err := verify(whole[:n]); !errors.Is(err, ErrShort) {
			t.Fatalf("with %d of %d bytes: %v", n, len(whole), err)
		}
		b := bytes.Clone(whole)
		b[n] ^= 1 << (n % 8)
		if err := verify(b); !errors.Is(err, ErrDamaged) && !errors.Is(err, ErrShort) && !errors.Is(err, ErrVersion) {
			t.Fatalf("with another byte %d: %v", n, err)
		}
	}
	for want, b := range map[error][]byte{
		nil:        whole,
		ErrVersion: append([]byte("chainmail snapshot 1\n"), whole[firstLineSize:]...),
		ErrDamaged: append(bytes.Clone(whole), 0),
	} {
		if err := verify(b); !errors.Is(err, want) {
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

func FuzzRead(f *testing.F) {
	f.Add(write(f, Head{ID: "id"}, sample...))
	f.Add(write(f, Head{ID: "id", ClusterVersion: upgrade.BucketDigests}, sample...))
	f.Fuzz(func(t *testing.T, b []byte) {
		if h, keys, err := read(b); err == nil {
			if _, again, err := read(write(t, h, keys...)); err != nil || !reflect.DeepEqual(keys, again) {
				t.Errorf("%v is read as %v, %v", keys, again, err)
			}
		}
	})
}

func TestUnpackLimitsCounts(t *testing.T) {
	if _, err := Unpack(Pack(sample), len(sample)-1, unmetered); !errors.Is(err, ErrDamaged) {
		t.Errorf("too many keys: got %v, want %v", err, ErrDamaged)
	}
	pages := maxUnpackedPages/2 + 1
	key := binenc.AppendNumber(binenc.Append(binenc.Append(nil, "kv"), "k"), uint64(pages))
	key = append(key, make([]byte, 2*pages)...) // empty names and data
	if _, err := Unpack(compress(slices.Concat(key, key)), 2, unmetered); !errors.Is(err, ErrDamaged) {
		t.Errorf("too many pages: got %v, want %v", err, ErrDamaged)
	}
}

// FuzzUnpack reads keys without checksums, as members get them.
func FuzzUnpack(f *testing.F) {
	f.Add(Pack(sample))
	f.Fuzz(func(t *testing.T, b []byte) {
		if keys, err := Unpack(b, 1<<18, unmetered); err == nil {
			if again, err := Unpack(Pack(keys), len(keys), unmetered); err != nil || !reflect.DeepEqual(keys, again) {
				t.Errorf("%v is read as %v, %v", keys, again, err)
			}
		}
	})
}

var samplePage = Page{
	SnapshotPage: raw.SnapshotPage{Keys: sample, More: true, Next: raw.SnapshotCursor{Token: 1 << 63, Type: "kv", Key: "k"}},
	Unchanged:    []Bucket{3}, Fingerprints: sampleFingerprints,
	Runs: []Run{sampleRun.Run}, Now: 7, Digests: []PartDigest{{Part: 1, Digest: sampleRun.parts[0].digest}},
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
	if b := write(t, Head{ClusterVersion: 3}); !bytes.HasPrefix(b, []byte("chainmail snapshot 3\n")) {
		t.Errorf("got %.21q for cluster version 3, want the format that its binaries read", b)
	}
	whole := write(t, Head{})[len(magic+formatOfVersion1):]
	for want, b := range map[string][]byte{
		"file format 1, which is older": append([]byte("chainmail snapshot 1\n"), whole...),
		`file format "6"`:               append([]byte("chainmail snapshot 6\n"), whole...),
		"cluster version 200":           write(t, Head{ClusterVersion: 200}),
	} {
		if _, _, err := read(b); !errors.Is(err, ErrVersion) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want ErrVersion with %q", err, want)
		}
	}
}
