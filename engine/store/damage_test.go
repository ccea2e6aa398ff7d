package store

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"os/exec"
	"os/signal"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/bbolt"

	"chainmail/engine/core"
	"chainmail/internal/disk"
	"chainmail/internal/testenv"
)

var owner = Owner{ClusterName: "test", Member: "a"}

func open(t *testing.T, path string) (*Bolt, Start) {
	t.Helper()
	b, start, err := OpenBolt(path, owner)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close() })
	return b, start
}

// fill writes copies until the file has trees of several levels, pages that overflow and free
// pages.
func fill(t *testing.T, b *Bolt, keys int) {
	t.Helper()
	for round := range uint64(2) {
		var puts []core.Put
		for i := range keys {
			s := core.Stamp{Epoch: core.Epoch{Version: round + 1, Number: 1, Member: "a"}, Seq: 1}
			data := []byte(strings.Repeat(fmt.Sprint("value ", i, "."), 1+i%5*100))
			puts = append(puts, core.Put{Key: core.Key{Type: "kv", Name: fmt.Sprintf("%0*d", 1+i%40, i)},
				Meta:  core.CopyMeta{Promised: s.Epoch, Stamp: s},
				Pages: []core.Page{{Name: "v", Stamp: s, Sum: core.PageSum("v", data), Data: data}}})
		}
		if err := b.Apply(context.Background(), puts, &core.Placement{Revision: round}); err != nil {
			t.Fatal(err)
		}
	}
}

// settle empties the WAL.
func settle(t *testing.T, b *Bolt) {
	t.Helper()
	if err := b.settle(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// whole returns the path and the bytes of a closed file with copies in it, and its content.
func whole(t *testing.T, keys int) (path string, raw []byte, want *core.Saved) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "copies.db")
	b, _ := open(t, path)
	fill(t, b, keys)
	settle(t, b)
	b.Close()
	b, start := open(t, path)
	b.Close()
	if len(start.Saved.All()) != keys {
		t.Fatalf("%d copies", len(start.Saved.All()))
	}
	return path, read(t, path), start.Saved
}

func read(t *testing.T, path string) []byte {
	t.Helper()
	raw, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

func write(t *testing.T, path string, raw []byte) {
	t.Helper()
	if err := os.WriteFile(path, raw, 0o600); err != nil {
		t.Fatal(err)
	}
}

// tryDamaged opens a file that may be damaged. It must either be refused and left unchanged, or
// have its full content.
func tryDamaged(t *testing.T, path, what string, raw []byte, want *core.Saved) (refused bool) {
	t.Helper()
	write(t, path, raw)
	b, start, err := OpenBolt(path, owner)
	if err == nil {
		b.Close()
		if !reflect.DeepEqual(start.Saved, want) {
			t.Fatalf("%s: opened with %d copies of %d, or others", what, len(start.Saved.All()), len(want.All()))
		}
		return false
	}
	if !errors.Is(err, ErrDamaged) && !errors.Is(err, ErrFormat) && !errors.Is(err, ErrForeign) && !errors.Is(err, ErrIdentity) {
		t.Errorf("%s: %v", what, err)
	}
	if text := err.Error(); !strings.Contains(text, path) || !strings.Contains(text, "member a") || !strings.Contains(text, "; ") {
		t.Errorf("%s: the error does not say which file, whose, or what to do: %v", what, err)
	}
	if !bytes.Equal(read(t, path), raw) {
		t.Fatalf("%s: the file was changed", what)
	}
	return true
}

// A file that was cut short at any length is refused, unless the lost part was unused.
func TestCutShort(t *testing.T) {
	testenv.SkipIfShort(t)
	path, raw, want := whole(t, 120)
	page := os.Getpagesize()
	var lengths []int
	for at := 0; at <= len(raw); at += page {
		lengths = append(lengths, at-page/2, at-1, at, at+1, at+16, at+80)
	}
	for n := 0; n < 2*page; n += 37 {
		lengths = append(lengths, n)
	}
	refused := 0
	for _, n := range lengths {
		if n >= 0 && n < len(raw) && tryDamaged(t, path, fmt.Sprintf("cut to %d of %d", n, len(raw)), raw[:n], want) {
			refused++
		}
	}
	if refused < len(lengths)/4 {
		t.Errorf("%d of %d lengths were refused", refused, len(lengths))
	}
	for _, extra := range []int{1, page, 10 * page} {
		if tryDamaged(t, path, "longer", append(slices.Clone(raw), make([]byte, extra)...), want) {
			t.Errorf("%d bytes too many are refused", extra)
		}
	}
}

// A change of any byte is detected, unless the byte was unused.
func TestFlippedBytes(t *testing.T) {
	path, raw, want := whole(t, 40)
	page := os.Getpagesize()
	r := rand.New(rand.NewPCG(1, 1))
	flips := testenv.ByTier(200, 200, 4000)
	refused := 0
	for i := range flips {
		at := r.IntN(len(raw))
		if i%2 == 0 { // where pages describe themselves
			at = r.IntN(len(raw)/page)*page + r.IntN(160)
		}
		b := slices.Clone(raw)
		b[at] ^= 1 << r.IntN(8)
		if tryDamaged(t, path, fmt.Sprintf("byte %d is %x, was %x", at, b[at], raw[at]), b, want) {
			refused++
		}
	}
	if refused < flips/10 {
		t.Errorf("%d of %d flips were refused", refused, flips)
	}
}

// Overwritten, lost or exchanged pages are detected.
func TestWrongPages(t *testing.T) {
	path, raw, want := whole(t, 60)
	size := os.Getpagesize()
	r := rand.New(rand.NewPCG(2, 1))
	pages := len(raw) / size
	for at := range pages {
		if !testenv.Nightly && at > 1 && at%3 > 0 {
			continue
		}
		for name, with := range map[string][]byte{
			"zeros": make([]byte, size), "page": raw[r.IntN(pages)*size:][:size], "garbage": garbage(r, size),
		} {
			b := slices.Clone(raw)
			copy(b[at*size:], with)
			tryDamaged(t, path, fmt.Sprintf("page %d is %s", at, name), b, want)
		}
	}
}

func garbage(r *rand.Rand, n int) []byte {
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(r.Uint32())
	}
	return b
}

// A commit that reached the disk only partly has no effect. Any of its pages may have been written
// before the last one, which completes the commit.
func TestTornCommit(t *testing.T) {
	path := filepath.Join(t.TempDir(), "copies.db")
	b, _ := open(t, path)
	fill(t, b, 30)
	settle(t, b)
	before := read(t, path)
	s := core.Stamp{Epoch: core.Epoch{Version: 9, Number: 1, Member: "a"}, Seq: 1}
	big := bytes.Repeat([]byte("new"), 9000)
	key := core.Key{Type: "kv", Name: "new"}
	err := b.update(func(w *writer) error {
		return w.apply(&change{appendKey(nil, key), core.Put{Key: key, Meta: core.CopyMeta{Promised: s.Epoch, Stamp: s},
			Pages: []core.Page{{Name: "v", Stamp: s, Sum: core.PageSum("v", big), Data: big}}}})
	})
	if err != nil {
		t.Fatal(err)
	}
	crash(b)
	after := read(t, path)
	size := os.Getpagesize()
	r := rand.New(rand.NewPCG(3, 1))
	for i := range 40 {
		torn := slices.Clone(before)
		if i%2 == 0 { // the file was made longer before
			torn = append(torn, make([]byte, len(after)-len(before))...)
		}
		for at := 2 * size; at < len(torn); at += size {
			if r.IntN(2) == 0 {
				copy(torn[at:at+size], after[at:])
			}
		}
		write(t, path, torn)
		c, start := open(t, path)
		if len(start.Saved.All()) != 30 {
			t.Fatalf("%d copies after a torn commit", len(start.Saved.All()))
		}
		c.Close()
	}
	write(t, path, after)
	if _, start := open(t, path); len(start.Saved.All()) != 31 {
		t.Errorf("%d copies after the whole commit", len(start.Saved.All()))
	}
}

// If a file is cut off or removed while it is open, only the member stops and not the process.
// Nothing more is written to the file.
func TestHarmedWhileOpen(t *testing.T) {
	for name, harm := range map[string]func(path string) error{
		"cut off":           func(path string) error { return os.Truncate(path, 8*int64(os.Getpagesize())) },
		"moved or replaced": func(path string) error { return os.Rename(path, path+".bak") },
		"moved or replaced by": func(path string) error {
			return errors.Join(os.Rename(path, path+".bak"), os.WriteFile(path, make([]byte, 1<<20), 0o600))
		},
	} {
		path := filepath.Join(t.TempDir(), "copies.db")
		b, _ := open(t, path)
		fill(t, b, 120)
		settle(t, b)
		if err := harm(path); err != nil {
			t.Fatal(err)
		}
		err := b.Apply(context.Background(), []core.Put{{Key: core.Key{Type: "kv", Name: "0"}, Drop: true}}, nil)
		if !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), strings.TrimSuffix(name, " by")) {
			t.Errorf("%s: %v", name, err)
		}
		if err := b.Close(); err != nil {
			t.Error(err)
		}
		if _, err := os.Stat(path); err == nil {
			if _, _, err := OpenBolt(path, owner); !errors.Is(err, ErrDamaged) {
				t.Errorf("opened again: %v", err)
			}
		}
	}
}

func TestOtherFiles(t *testing.T) {
	dir := t.TempDir()
	foreign := filepath.Join(dir, "foreign")
	for _, sync := range []bool{true, false} { // with a list of free pages in the file, and without
		os.Remove(foreign)
		db, err := bbolt.Open(foreign, 0o600, &bbolt.Options{NoFreelistSync: !sync})
		if err != nil {
			t.Fatal(err)
		}
		err = db.Update(func(tx *bbolt.Tx) error {
			b, err := tx.CreateBucket([]byte("logs"))
			if err != nil {
				return err
			}
			return b.Put([]byte("k"), []byte("v"))
		})
		if err := errors.Join(err, db.Close()); err != nil {
			t.Fatal(err)
		}
		if _, _, err := OpenBolt(foreign, owner); !errors.Is(err, ErrForeign) || !strings.Contains(err.Error(), foreign) {
			t.Errorf("a foreign file gives %v", err)
		}
	}
	future := filepath.Join(dir, "future")
	b, _ := open(t, future)
	if err := b.update(func(w *writer) error { return w.put(kindMeta, kFormat, []byte{9}) }); err != nil {
		t.Fatal(err)
	}
	b.Close()
	if _, _, err := OpenBolt(future, owner); !errors.Is(err, ErrFormat) {
		t.Errorf("a format of the future gives %v", err)
	}
	if _, _, err := OpenBolt(dir, owner); err == nil || !strings.Contains(err.Error(), "is a directory") {
		t.Errorf("a directory gives %v", err)
	}
	for name, raw := range map[string][]byte{
		"empty": {}, "garbage": []byte(strings.Repeat("no bbolt file ", 2000)), "zeros": make([]byte, 1<<16),
	} {
		path := filepath.Join(dir, name)
		write(t, path, raw)
		if _, _, err := OpenBolt(path, owner); !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), "move the file away") {
			t.Errorf("%s: %v", name, err)
		}
	}
	// What a start that was killed left of a new file does no harm.
	half := filepath.Join(dir, "half")
	write(t, half+".new", []byte("half"))
	if _, start := open(t, half); start.Boot != 1 {
		t.Errorf("%+v", start)
	}
	if info, err := os.Stat(half); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("%v %v", info, err)
	}
}

// A full disk stops the member with an error that says so. Nothing that was acknowledged is lost.
func TestFullDisk(t *testing.T) {
	if path := os.Getenv("STORE_TEST_FULL"); path != "" {
		fillUp(path)
		return
	}
	path := filepath.Join(t.TempDir(), "copies.db")
	cmd := exec.Command(os.Args[0], "-test.run=^TestFullDisk$", "-test.v")
	cmd.Env = append(os.Environ(), "STORE_TEST_FULL="+path)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	var n int
	var text string
	line := string(out[bytes.Index(out, []byte("acknowledged")):])
	if _, err := fmt.Sscanf(line, "acknowledged %d then %s", &n, &text); err != nil || n < 10 {
		t.Fatalf("%v in %s", err, line)
	}
	if !strings.Contains(line, ErrNoSpace.Error()) || !strings.Contains(line, "make room") {
		t.Errorf("the error is %s", line)
	}
	if _, start := open(t, path); len(start.Saved.All()) != n {
		t.Errorf("%d copies, %d were acknowledged", len(start.Saved.All()), n)
	}
}

// fillUp writes in a process whose files may not grow beyond a limit.
func fillUp(path string) {
	signal.Ignore(syscall.SIGXFSZ)
	b, _, err := OpenBolt(path, owner)
	if err == nil {
		defer b.Close()
		b.db.NoGrowSync = true // to make a file longer takes no room on most disks: it is the write that fails
		err = syscall.Setrlimit(syscall.RLIMIT_FSIZE, &syscall.Rlimit{Cur: 1 << 20, Max: 1 << 20})
	}
	n := 0
	for ; err == nil; n++ {
		s := core.Stamp{Epoch: core.Epoch{Version: 1, Number: 1, Member: "a"}, Seq: 1}
		data := bytes.Repeat([]byte("x"), 10_000)
		err = b.Apply(context.Background(), []core.Put{{Key: core.Key{Type: "kv", Name: fmt.Sprint(n)},
			Meta:  core.CopyMeta{Promised: s.Epoch, Stamp: s},
			Pages: []core.Page{{Name: "v", Stamp: s, Sum: core.PageSum("v", data), Data: data}}}}, nil)
	}
	fmt.Printf("acknowledged %d then %v\n", n-1, err)
}

// Records that were cut off at any byte, or have extra bytes, cause errors and no panics.
func TestTruncatedRecords(t *testing.T) {
	e := core.Epoch{Version: 3, Number: 1 << 40, Member: "a"}
	k := appendKey(nil, core.Key{Type: "kv", Name: "name"})
	s := core.Stamp{Epoch: e, Seq: 300}
	v := appendStamp(appendEpoch(nil, core.Epoch{Version: 4, Number: 1 << 41, Member: "a"}), s)
	if r, err := readCopy(k, v, nil); err != nil || r.Key.Name != "name" || r.Meta.Stamp != s {
		t.Fatalf("%+v %v", r, err)
	}
	for i := range k {
		if _, err := readCopy(k[:i], v, nil); !errors.Is(err, ErrDamaged) {
			t.Errorf("key of %d bytes: %v", i, err)
		}
	}
	for i := range v {
		if _, err := readCopy(k, v[:i], nil); !errors.Is(err, ErrDamaged) {
			t.Errorf("copy of %d bytes: %v", i, err)
		}
	}
	if _, err := readCopy(k, append(v, 0), nil); !errors.Is(err, ErrDamaged) {
		t.Errorf("a copy with a byte too many: %v", err)
	}
	p := append(appendStamp(nil, s), 1, 2, 3, 4)
	for i := range p {
		if _, err := readPage([]byte("v"), p[:i], nil); !errors.Is(err, ErrDamaged) {
			t.Errorf("page of %d bytes: %v", i, err)
		}
	}
}

func FuzzRead(f *testing.F) {
	e := core.Epoch{Version: 1, Number: 2, Member: "a"}
	f.Add(appendKey(nil, core.Key{Type: "kv", Name: "a"}), appendStamp(appendEpoch(nil, e), core.Stamp{Epoch: e, Seq: 3}))
	f.Fuzz(func(t *testing.T, k, v []byte) {
		readPage(k, v, nil)
		entryHash(kindPage, k, v)
		r, err := readCopy(k, v, nil)
		if err != nil {
			return
		}
		k2, v2 := appendKey(nil, r.Key), appendStamp(appendEpoch(nil, r.Meta.Promised), r.Meta.Stamp)
		again, err := readCopy(k2, v2, nil)
		if err != nil || again.Key != r.Key || again.Meta != r.Meta {
			t.Errorf("%+v is read again as %+v, %v", r, again, err)
		}
	})
}

// Inspecting a file never panics, whatever its content is.
func FuzzInspect(f *testing.F) {
	path := filepath.Join(f.TempDir(), "copies.db")
	b, _, err := OpenBolt(path, owner)
	if err != nil {
		f.Fatal(err)
	}
	b.Close()
	raw, err := os.ReadFile(path)
	if err != nil {
		f.Fatal(err)
	}
	f.Add(uint(16), []byte{1, 2, 3})
	f.Fuzz(func(t *testing.T, at uint, with []byte) {
		b := slices.Clone(raw)
		copy(b[at%uint(len(b)):], with)
		disk.InspectBolt(bytes.NewReader(b), int64(len(b)), nil)
	})
}

// Damage on the disk of a running member is found, also if the system has the old content in its
// cache. The next write fails and says what to do.
func TestScrub(t *testing.T) {
	path := filepath.Join(t.TempDir(), "copies.db")
	b, _ := open(t, path)
	const keys, part = 500, 10_000
	fill(t, b, keys)
	settle(t, b)
	device, err := openDisk(path)
	if err != nil {
		t.Skip("no direct reads here: ", err)
	}
	defer device.Close()
	check := func(r io.ReaderAt) (parts int, err error) {
		for from := []byte(nil); ; {
			parts++
			if from, err = b.checkPart(r, from, part); err != nil || from == nil {
				return parts, err
			}
		}
	}
	if parts, err := check(device); err != nil || parts < 10 {
		t.Errorf("a sound file: %v after %d parts", err, parts)
	}
	for _, i := range []int{0, 4, 250, keys - 1} {
		value := []byte(fmt.Sprint("value ", i, "."))
		if _, err := check(bentDisk{device, value}); !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), "checksum") {
			t.Errorf("a flipped bit of %q: %v", value, err)
		}
	}
	if _, err := check(bentDisk{device, nil}); !errors.Is(err, ErrDamaged) || !errors.Is(err, syscall.EIO) {
		t.Errorf("a disk that cannot be read: %v", err)
	}
}

// A sound file with very few pages passes the check. bbolt keeps them inside the entry of their
// bucket. It copies that entry if it is not aligned, which depends on the lengths of the keys.
func TestScrubFewPages(t *testing.T) {
	for length := 1; length <= 8; length++ {
		path := filepath.Join(t.TempDir(), "copies.db")
		b, _ := open(t, path)
		if err := b.Apply(t.Context(), []core.Put{put(strings.Repeat("k", length), 1, 10)}, nil); err != nil {
			t.Fatal(err)
		}
		settle(t, b)
		if _, err := b.checkPart(bytes.NewReader(read(t, path)), nil, scrubPart); err != nil {
			t.Errorf("a key of %d bytes: %v", length, err)
		}
	}
}

// Damage to an open file is found without a restart. The next write then fails.
func TestScrubRuns(t *testing.T) {
	path := filepath.Join(t.TempDir(), "copies.db")
	b := newBolt(path, owner)
	b.scrubEvery = time.Millisecond
	if _, err := b.start(); err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	device, err := openDisk(path)
	if err != nil {
		t.Skip("no direct reads here: ", err)
	}
	device.Close()
	fill(t, b, 20)
	settle(t, b)
	raw, value := read(t, path), []byte("value 7.")
	for at := 0; ; at++ { // in the page that is in use, and in older ones
		i := bytes.Index(raw[at:], value)
		if i < 0 {
			break
		}
		at += i
		flip(t, path, at, raw[at]^1)
	}
	select {
	case <-b.failed:
	case <-time.After(time.Minute):
		t.Fatal("the damage is not found")
	}
	if err := b.Apply(t.Context(), nil, &core.Placement{}); !errors.Is(err, ErrDamaged) ||
		!strings.Contains(err.Error(), "move the file away") {
		t.Errorf("a write after that: %v", err)
	}
}

// flip changes one byte of a file that may be open.
func flip(t *testing.T, path string, at int, to byte) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()
	if _, err := f.WriteAt([]byte{to}, int64(at)); err != nil {
		t.Fatal(err)
	}
}

// bentDisk flips a bit wherever it reads the text, or cannot be read if there is none.
type bentDisk struct {
	io.ReaderAt
	text []byte
}

func (d bentDisk) ReadAt(b []byte, at int64) (int, error) {
	if d.text == nil {
		return 0, syscall.EIO
	}
	n, err := d.ReaderAt.ReadAt(b, at)
	for i := bytes.Index(b, d.text); i >= 0; i = bytes.Index(b, d.text) {
		b[i] ^= 1
	}
	return n, err
}
