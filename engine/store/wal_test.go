package store

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"syscall"
	"testing"

	"go.etcd.io/bbolt"

	"chainmail/engine/core"
	"chainmail/internal/testenv"
)

// put writes a value of a length to a key, as the nth change.
func put(key string, n uint64, length int) core.Put {
	s := core.Stamp{Epoch: core.Epoch{Version: 1, Number: 1, Member: "a"}, Seq: n}
	data := bytes.Repeat([]byte{byte(n)}, length)
	return core.Put{Key: core.Key{Type: "kv", Name: key}, Meta: core.CopyMeta{Promised: s.Epoch, Stamp: s},
		Pages: []core.Page{{Name: "v", Stamp: s, Sum: core.PageSum("v", data), Data: data}}}
}

// seqs returns the sequence number of each key, which tells how many changes there are.
func seqs(saved *core.Saved) map[string]uint64 {
	out := map[string]uint64{}
	for _, r := range saved.All() {
		out[r.Key.Name] = r.Meta.Stamp.Seq
	}
	return out
}

// crash ends the use of a store without the record that Close writes.
func crash(b *Bolt) {
	b.fail(errors.New("crash"))
	b.Close()
}

// unwrite returns sectors of a WAL's file, whose content is raw, to their state before any write.
func unwrite(raw []byte, first, count int) {
	head := raw[:len(walMagic)+2+8]
	f := walFile{salt: crc32.Checksum(head, castagnoli)}
	for pos := first; pos < first+count; pos++ {
		sector := raw[pos*sectorSize:][:sectorSize]
		clear(sector)
		binary.BigEndian.PutUint32(sector, f.sum(sector, int64(pos)))
	}
}

// withWAL returns a crashed store whose file has n records, of up to four sectors each.
func withWAL(t *testing.T, n uint64) (path string) { return withWALUntil(t, n, crash) }

func withWALUntil(t *testing.T, n uint64, end func(*Bolt)) (path string) {
	t.Helper()
	path = filepath.Join(t.TempDir(), "copies.db")
	b, _ := open(t, path)
	for i := range n {
		if err := b.Apply(t.Context(), []core.Put{put("k", i+1, int(i%4)*530)}, nil); err != nil {
			t.Fatal(err)
		}
	}
	end(b)
	return path
}

// Synced records must not disappear unnoticed. Zeros are damage after any end. After Close, so are
// sectors that have returned to their earlier content.
func TestLostEndOfWALIsDamage(t *testing.T) {
	closed := func(b *Bolt) { b.Close() }
	zero := func(raw []byte, first, count int) { clear(raw[first*sectorSize:][:count*sectorSize]) }
	for _, c := range []struct {
		name string
		end  func(*Bolt)
		lose func(raw []byte, first, count int)
	}{{"zeros after a crash", crash, zero}, {"zeros after Close", closed, zero}, {"old sectors after Close", closed, unwrite}} {
		path := withWALUntil(t, 8, c.end)
		file := walPath(path, 0)
		whole := read(t, file)
		end := bytes.LastIndex(whole, bytes.Repeat([]byte{8}, 100))/sectorSize + 1
		for first := 1; first < end; first++ {
			raw := slices.Clone(whole)
			c.lose(raw, first, end-first)
			write(t, file, raw)
			if _, _, err := OpenBolt(path, owner); !errors.Is(err, ErrDamaged) {
				t.Fatalf("%s from sector %d on: got %v, want ErrDamaged", c.name, first, err)
			}
		}
	}
}

// A last record of which any sectors are missing is cut off. It can only come from a crash before
// it was acknowledged. Later records take its place.
func TestTornRecord(t *testing.T) {
	path := withWAL(t, 8) // the last one has 4 sectors
	file := walPath(path, 0)
	db, raw := read(t, path), read(t, file)
	end := bytes.LastIndex(raw, bytes.Repeat([]byte{8}, 100))/sectorSize + 1
	for missing := 1; missing < 1<<4; missing++ {
		torn := slices.Clone(raw)
		for i := range 4 {
			if missing>>i&1 != 0 {
				unwrite(torn, end-4+i, 1)
			}
		}
		write(t, path, db)
		write(t, file, torn)
		for n := uint64(7); n < 10; n++ {
			b, start := open(t, path)
			if got := seqs(start.Saved)["k"]; got != n {
				t.Fatalf("sectors %b are missing: %d changes, want %d", missing, got, n)
			}
			if err := b.Apply(t.Context(), []core.Put{put("k", n+1, 300)}, nil); err != nil {
				t.Fatal(err)
			}
			b.Close()
		}
	}
}

// Two records that were torn at the same place do not add up to one.
func TestTornTwice(t *testing.T) {
	path := withWAL(t, 8) // the last one has 4 sectors
	file := walPath(path, 0)
	torn := read(t, file)
	first := bytes.LastIndex(torn, bytes.Repeat([]byte{8}, 100))/sectorSize - 3
	unwrite(torn, first, 1)
	write(t, file, torn)
	b, _ := open(t, path)
	before := read(t, file)
	if err := b.Apply(t.Context(), []core.Put{put("k", 8, 1500)}, nil); err != nil {
		t.Fatal(err)
	}
	crash(b)
	copy(before[first*sectorSize:][:sectorSize], read(t, file)[first*sectorSize:])
	write(t, file, before)
	if _, start := open(t, path); seqs(start.Saved)["k"] != 7 {
		t.Errorf("%+v", start.Saved)
	}
}

// Damage to the WAL is found, and the error says what to do.
func TestDamagedWAL(t *testing.T) {
	testenv.SkipIfShort(t)
	path := withWAL(t, 8)
	other := withWAL(t, 8)
	first, second := walPath(path, 0), walPath(path, 1)
	files := map[string][]byte{path: read(t, path), first: read(t, first), second: read(t, second)}
	refused := func(what string, harm func() error) {
		t.Helper()
		for name, raw := range files {
			write(t, name, raw)
		}
		if err := harm(); err != nil {
			t.Fatal(err)
		}
		_, _, err := OpenBolt(path, owner)
		if !errors.Is(err, ErrDamaged) && !errors.Is(err, ErrForeign) ||
			!strings.Contains(err.Error(), "move the file away") && !errors.Is(err, ErrForeign) ||
			!strings.Contains(err.Error(), path) {
			t.Errorf("%s: %v", what, err)
		}
	}
	edited := func(edit func(b []byte) []byte) func() error {
		return func() error { return os.WriteFile(first, edit(slices.Clone(files[first])), 0o600) }
	}
	used := bytes.LastIndex(files[first], bytes.Repeat([]byte{8}, 100)) // in the last record
	for at := 0; at < used; at += 37 {
		if at >= 30 && at < sectorSize { // behind the head
			continue
		}
		refused(fmt.Sprint("a flipped bit of byte ", at), edited(func(b []byte) []byte { b[at] ^= 1 << (at % 8); return b }))
	}
	last := used/sectorSize - 3 // where the last record begins
	for at := 1; at < last; at++ {
		refused(fmt.Sprint("sector is lost: ", at), edited(func(b []byte) []byte { clear(b[at*sectorSize:][:sectorSize]); return b }))
		refused(fmt.Sprint("sector is the next one: ", at), edited(func(b []byte) []byte {
			copy(b[at*sectorSize:][:sectorSize], b[(at+1)*sectorSize:])
			return b
		}))
	}
	for _, n := range []int{0, 10, sectorSize, last * sectorSize, len(files[first]) - 1} {
		refused(fmt.Sprint("cut to ", n), edited(func(b []byte) []byte { return b[:n] }))
	}
	refused("a file is missing", func() error { return os.Remove(first) })
	refused("the other file is missing", func() error { return os.Remove(second) })
	refused("files are exchanged", func() error {
		return errors.Join(os.WriteFile(first, files[second], 0o600), os.WriteFile(second, files[first], 0o600))
	})
	refused("a file of another store", func() error { return os.WriteFile(first, read(t, walPath(other, 0)), 0o600) })
	refused("another file", func() error { return os.WriteFile(first, bytes.Repeat([]byte("text "), 1<<18), 0o600) })
}

// The WAL must not be older than the bbolt file, nor begin after it. The second happens if the
// WAL is overwritten before the checkpoint of its content is durable.
func TestWALAndFileDiffer(t *testing.T) {
	path := withWAL(t, 3)
	file := walPath(path, 0)
	oldFile, oldJournal := read(t, path), read(t, file)
	b, _ := open(t, path)
	for i := range uint64(3) {
		if err := b.Apply(t.Context(), []core.Put{put("k", i+4, 10)}, nil); err != nil {
			t.Fatal(err)
		}
	}
	b.Close()
	b, _ = open(t, path)
	b.Close()
	newJournal := read(t, file)
	write(t, file, oldJournal)
	if _, _, err := OpenBolt(path, owner); !errors.Is(err, ErrDamaged) ||
		!strings.Contains(err.Error(), "ends with record 3, but 6 were written") {
		t.Errorf("with an older file: %v", err)
	}
	write(t, file, newJournal)
	b, _ = open(t, path)
	for i := range uint64(3) {
		settle(t, b)
		if err := b.Apply(t.Context(), []core.Put{put("k", i+7, 10)}, nil); err != nil {
			t.Fatal(err)
		}
	}
	b.Close()
	b, start := open(t, path)
	if b.Close(); seqs(start.Saved)["k"] != 9 {
		t.Errorf("%+v", start.Saved)
	}
	newFile := read(t, path)
	write(t, path, oldFile)
	if _, _, err := OpenBolt(path, owner); !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), "record") {
		t.Errorf("with a WAL that was cut too early: %v", err)
	}
	write(t, path, newFile)
}

// A checkpoint does not forget how far the WAL had come at the last start.
func TestCheckpointKeepsReached(t *testing.T) {
	path := filepath.Join(t.TempDir(), "copies.db")
	for range 2 {
		b := newBolt(path, owner)
		if _, err := b.open(); err != nil {
			t.Fatal(err)
		}
		defer b.closeFiles()
		if len(b.full) == 0 {
			for n := range uint64(6) {
				if err := b.Apply(t.Context(), []core.Put{put("k", n, 10)}, nil); err != nil {
					t.Fatal(err)
				}
				if n == 2 {
					<-b.free
					if err := b.turn(); err != nil {
						t.Fatal(err)
					}
				}
			}
		} else if err := b.checkpoint(t.Context(), <-b.full); err != nil {
			t.Fatal(err)
		}
		if err := b.closeFiles(); err != nil {
			t.Fatal(err)
		}
	}
	second := walPath(path, 1)
	raw := read(t, second)
	unwrite(raw, 1, len(raw)/sectorSize-1)
	write(t, second, raw)
	if _, _, err := OpenBolt(path, owner); !errors.Is(err, ErrDamaged) ||
		!strings.Contains(err.Error(), "ends with record 4, but 7 were written") {
		t.Errorf("without the records after the checkpoint: %v", err)
	}
}

// The power fails before and after every write and every sync of the WAL, and between the parts
// of each checkpoint. Everything that was acknowledged is there after that. What was not is there
// completely or not at all.
func TestPowerFailsAnywhere(t *testing.T) {
	testenv.SkipIfShort(t)
	const keys, changes = 5, 40
	dir := t.TempDir()
	path, crashed := filepath.Join(dir, "copies.db"), filepath.Join(dir, "crashed.db")
	b := newBolt(path, owner)
	b.part = 1 // one copy in each transaction
	if _, err := b.open(); err != nil {
		t.Fatal(err)
	}
	defer b.closeFiles()
	r := rand.New(rand.NewPCG(4, 4))
	var acknowledged, crashes uint64
	var disks [2]*cachedDisk
	crash := func() {
		t.Helper()
		crashes++
		write(t, crashed, read(t, path))
		for i, d := range disks {
			write(t, walPath(crashed, i), d.after(r, 0))
		}
		c, start := open(t, crashed)
		defer c.Close()
		have := seqs(start.Saved)
		n := slices.Max(append([]uint64{0}, have["k0"], have["k1"], have["k2"], have["k3"], have["k4"]))
		if n != acknowledged && n != acknowledged+1 {
			t.Fatalf("%d changes after crash %d, %d were acknowledged", n, crashes, acknowledged)
		}
		for i := range uint64(keys) { // change n wrote all keys except one
			want := n
			if n > 0 && n%keys == i {
				want--
			}
			if have[fmt.Sprint("k", i)] != want {
				t.Fatalf("after crash %d, k%d has change %d, want %d: %v", crashes, i, have[fmt.Sprint("k", i)], want, have)
			}
		}
	}
	for i, f := range b.wal.files {
		var err error
		if disks[i], err = cache(f, crash); err != nil {
			t.Fatal(err)
		}
	}
	for n := uint64(1); n <= changes; n++ {
		var puts []core.Put
		for i := range uint64(keys) {
			if n%keys != i {
				puts = append(puts, put(fmt.Sprint("k", i), n, r.IntN(700)))
			}
		}
		if err := b.Apply(t.Context(), puts, nil); err != nil {
			t.Fatal(err)
		}
		acknowledged = n
		if n%3 == 0 && len(b.free) > 0 {
			<-b.free
			if err := b.turn(); err != nil {
				t.Fatal(err)
			}
		}
		if n%3 == 1 && len(b.full) > 0 {
			from := <-b.full
			for left, done := 0, false; !done; left++ {
				parts := left
				err := b.checkpoint(fewParts{t.Context(), &parts}, from)
				if done = err == nil; !done && !errors.Is(err, context.Canceled) {
					t.Fatal(err)
				}
				crash()
			}
			b.free <- struct{}{}
		}
	}
	t.Logf("%d crashes", crashes)
}

// Checkpoints run while writes go on. Nothing is lost.
func TestCheckpointsWhileWriting(t *testing.T) {
	path := filepath.Join(t.TempDir(), "copies.db")
	b, _ := open(t, path)
	b.wal.maximum = stepSectors
	const keys = 300
	n := uint64(0)
	for range 400 {
		var puts []core.Put
		for range 30 {
			n++
			puts = append(puts, put(fmt.Sprint(n%keys), n, 1000))
		}
		if err := b.Apply(t.Context(), puts, &core.Placement{Revision: n}); err != nil {
			t.Fatal(err)
		}
	}
	if b.wal.next < 410 || b.wal.files[0].sectors != stepSectors {
		t.Errorf("%d records, and the WAL has %d sectors", b.wal.next, b.wal.files[0].sectors)
	}
	b.Close()
	_, start := open(t, path)
	have := seqs(start.Saved)
	for i := n - keys + 1; i <= n; i++ {
		if got := have[fmt.Sprint(i%keys)]; got != i {
			t.Fatalf("key %d has change %d, want %d", i%keys, got, i)
		}
	}
	if len(have) != keys || start.Saved.Placement.Revision != n {
		t.Errorf("%d keys, placement %d", len(have), start.Saved.Placement.Revision)
	}
}

// If checkpoints do not get on, the WAL ends at its limit, and writes wait.
func TestCheckpointHangs(t *testing.T) {
	b := newBolt(filepath.Join(t.TempDir(), "copies.db"), owner)
	if _, err := b.open(); err != nil {
		t.Fatal(err)
	}
	defer b.closeFiles()
	b.wal.maximum = 2 * stepSectors
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	waits := make(chan uint64)
	ended := make(chan error)
	go func() {
		for n := uint64(1); ; n++ {
			if b.wal.full(60_100) && len(b.free) == 0 {
				waits <- n
			}
			if err := b.Apply(ctx, []core.Put{put("k", n, 60_000)}, nil); err != nil {
				ended <- err
				return
			}
		}
	}()
	select {
	case n := <-waits:
		if maximum := uint64(4 * stepSectors * sectorSize / 60_000); n < maximum-4 || n > maximum {
			t.Errorf("write %d waits", n)
		}
	case err := <-ended:
		t.Fatal(err)
	}
	stop()
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Error(err)
	}
}

// What a put is compared with is known as long as the bbolt file lacks it, also if its record was
// the first one of a file.
func TestOlderThanWAL(t *testing.T) {
	b := newBolt(filepath.Join(t.TempDir(), "copies.db"), owner)
	if _, err := b.open(); err != nil {
		t.Fatal(err)
	}
	defer b.closeFiles()
	b.wal.maximum = stepSectors
	const half = stepSectors * sectorSize * 6 / 10 // two of them do not fit into a file
	for _, p := range []core.Put{put("k", 1, 1), put("x", 2, half), put("k", 9, half), put("x", 10, half)} {
		if len(b.full) > 0 {
			if err := b.checkpoint(t.Context(), <-b.full); err != nil {
				t.Fatal(err)
			}
			b.free <- struct{}{}
		}
		if err := b.Apply(t.Context(), []core.Put{p}, nil); err != nil {
			t.Fatal(err)
		}
	}
	if len(b.full) == 0 {
		t.Fatal("the WAL has not turned")
	}
	if err := b.Apply(t.Context(), []core.Put{put("k", 5, 1)}, nil); !errors.Is(err, ErrOlder) {
		t.Errorf("an older put: %v", err)
	}
}

// brokenDisk cannot sync once.
type brokenDisk struct {
	device
	syncs int
}

func (d *brokenDisk) Sync() error {
	if d.syncs++; d.syncs == 1 {
		return syscall.EIO
	}
	return d.device.Sync()
}

// After a failed sync, nobody knows what the disk has. So the store is never written again.
func TestSyncFails(t *testing.T) {
	b, _ := open(t, filepath.Join(t.TempDir(), "copies.db"))
	d := &brokenDisk{device: b.wal.files[0].device}
	b.wal.files[0].device = d
	for range 2 {
		if err := b.Apply(t.Context(), []core.Put{put("k", 1, 1)}, nil); !errors.Is(err, syscall.EIO) {
			t.Error(err)
		}
	}
	if err := b.Bind(t.Context(), "c"); !errors.Is(err, syscall.EIO) || d.syncs != 1 {
		t.Errorf("%v after %d syncs", err, d.syncs)
	}
}

// A file of an earlier version has no WAL. It gets one.
func TestFileWithoutWAL(t *testing.T) {
	path := filepath.Join(t.TempDir(), "copies.db")
	old := newBolt(path, owner)
	if err := old.create(); err != nil {
		t.Fatal(err)
	}
	var err error
	if old.db, err = openFile(path); err != nil {
		t.Fatal(err)
	}
	p := put("k", 1, 100)
	err = old.update(func(w *writer) error { return w.apply(&change{appendKey(nil, p.Key), p}) })
	if err := errors.Join(err, old.db.Close()); err != nil {
		t.Fatal(err)
	}
	for n := uint64(1); n < 4; n++ {
		b, start := open(t, path)
		if start.Boot != n || seqs(start.Saved)["k"] != n {
			t.Errorf("start %d: %+v", n, start.Saved)
		}
		if err := b.Apply(t.Context(), []core.Put{put("k", n+1, 100)}, nil); err != nil {
			t.Fatal(err)
		}
		b.Close()
	}
}

// If a person moves the damaged bbolt file away, its WAL does not count any more.
func TestWALAlone(t *testing.T) {
	path := withWAL(t, 3)
	file := read(t, walPath(path, 0))
	if err := os.Rename(path, path+".damaged"); err != nil {
		t.Fatal(err)
	}
	if _, start := open(t, path); len(start.Saved.All()) > 0 || start.Boot != 1 {
		t.Errorf("%+v", start)
	}
	if !bytes.Equal(read(t, walPath(path, 0)+".old"), file) {
		t.Error("the WAL was not kept")
	}
}

// decoded returns the content of a record.
func decoded(b []byte) (puts []core.Put, placement []byte, err error) {
	es, placement, err := readRecord(b, nil)
	for _, e := range es {
		r := newReader(e.k, nil)
		p := core.Put{Key: r.key()}
		err := readPut(&p, e.v, new(names))
		if err != nil {
			return nil, nil, err
		}
		puts = append(puts, p)
	}
	return puts, placement, err
}

func TestRecord(t *testing.T) {
	s := core.Stamp{Epoch: core.Epoch{Version: 3, Number: 1 << 40, Member: "a"}, Seq: 300}
	page := func(name, data string, s core.Stamp) core.Page {
		return core.Page{Name: name, Stamp: s, Sum: core.PageSum(name, []byte(data)), Data: []byte(data)}
	}
	older := core.Stamp{Epoch: s.Epoch, Seq: 2}
	puts := []core.Put{
		{Key: core.Key{Type: "kv", Name: "a"}, Meta: core.CopyMeta{Promised: s.Epoch, Stamp: s}, Pages: []core.Page{page("v", "x", s)}},
		{Key: core.Key{Type: "kv", Name: "b"}, Meta: core.CopyMeta{Promised: core.Epoch{Version: 4}, Stamp: s},
			Full: true, Pages: []core.Page{page("v", "y", older), page("w", "", s)}},
		{Key: core.Key{Type: "kv", Name: "c"}, Meta: core.CopyMeta{Promised: s.Epoch, Stamp: s}, Removed: []string{"v", ""}},
		{Key: core.Key{Type: "kv"}, Drop: true},
	}
	raw := appendRecord(nil, puts, []byte("{}"))
	got, placement, err := decoded(raw)
	if err != nil || string(placement) != "{}" || len(got) != len(puts) {
		t.Fatalf("%+v %s %v", got, placement, err)
	}
	for i := range got {
		for j := range got[i].Pages {
			got[i].Pages[j].Data = slices.Clip(got[i].Pages[j].Data)
		}
		if !reflect.DeepEqual(got[i], puts[i]) {
			t.Errorf("%+v, want %+v", got[i], puts[i])
		}
	}
	if n := len(appendRecord(nil, puts[:1], nil)); n > 32 {
		t.Errorf("a change of 1 byte takes %d bytes", n)
	}
	for n := range raw {
		if all, _, err := decoded(raw[:n]); err == nil && len(all) == len(puts) {
			t.Errorf("a record cut to %d of %d bytes is whole", n, len(raw))
		}
	}
}

func FuzzRecord(f *testing.F) {
	f.Add(appendRecord(nil, []core.Put{put("k", 1, 3), {Drop: true}}, nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		puts, placement, err := decoded(b)
		if err != nil {
			return
		}
		again, _, err := decoded(appendRecord(nil, puts, placement))
		if err != nil || !reflect.DeepEqual(again, puts) {
			t.Errorf("%+v is read again as %+v, %v", puts, again, err)
		}
	})
}

// Close must not wait until all changes of a transaction are in the bbolt file. A checkpoint that
// is interrupted leaves nothing of the transaction, and can be repeated.
func TestInterruptedCheckpoint(t *testing.T) {
	path := filepath.Join(t.TempDir(), "copies.db")
	b := newBolt(path, owner)
	if _, err := b.open(); err != nil {
		t.Fatal(err)
	}
	defer b.closeFiles()
	var puts []core.Put
	for i := range 100 {
		puts = append(puts, put(fmt.Sprint("k", i), 1, 10))
	}
	if err := b.Apply(t.Context(), puts, nil); err != nil {
		t.Fatal(err)
	}
	<-b.free
	if err := b.turn(); err != nil {
		t.Fatal(err)
	}
	from := <-b.full
	copies := func() (n int) {
		b.db.View(func(tx *bbolt.Tx) error { n = tx.Bucket(bCopies).Stats().KeyN; return nil })
		return n
	}
	left := 50
	if err := b.checkpoint(fewParts{t.Context(), &left}, from); !errors.Is(err, context.Canceled) || copies() != 0 {
		t.Errorf("interrupted: %v, and the file has %d copies", err, copies())
	}
	if err := b.checkpoint(t.Context(), from); err != nil || copies() != len(puts) {
		t.Errorf("repeated: %v, and the file has %d of %d copies", err, copies(), len(puts))
	}
}

// The WAL has changed, dropped and added copies before, in, between and after the parts of the file.
func TestLoadInParts(t *testing.T) {
	path := filepath.Join(t.TempDir(), "copies.db")
	b, _ := open(t, path)
	want := map[string]uint64{}
	var file, wal []core.Put
	for i := range 5*partSize + 1 {
		key := fmt.Sprintf("%05d", i)
		if i%2 == 1 {
			file, want[key] = append(file, put(key, 1, i%1500)), 1
		}
		if i%5 == 1 {
			wal = append(wal, core.Put{Key: core.Key{Type: "kv", Name: key}, Drop: true})
			delete(want, key)
		} else if i%5 != 3 {
			wal, want[key] = append(wal, put(key, 2, 10)), 2
		}
	}
	if err := errors.Join(b.Apply(t.Context(), file, nil), b.settle(t.Context()), b.Apply(t.Context(), wal, nil), b.Close()); err != nil {
		t.Fatal(err)
	}
	_, start := open(t, path)
	if n := len(start.Saved.All()); n != len(want) || !maps.Equal(seqs(start.Saved), want) {
		t.Errorf("%d copies were loaded, want %d; or they differ", n, len(want))
	}
}

// Keys that are added in a run take less room than the same keys added in several sweeps.
func TestRunsFillPages(t *testing.T) {
	const keys = 8000
	pagesAfter := func(sweeps int) (pages int) {
		b, _ := open(t, filepath.Join(t.TempDir(), "copies.db"))
		for first := range sweeps {
			var puts []core.Put
			for i := first; i < keys; i += sweeps {
				puts = append(puts, put(fmt.Sprintf("%05d", i), 1, 64))
			}
			if err := errors.Join(b.Apply(t.Context(), puts, nil), b.settle(t.Context())); err != nil {
				t.Fatal(err)
			}
		}
		b.db.View(func(tx *bbolt.Tx) error {
			s := tx.Bucket(bPages).Stats()
			if pages = s.LeafPageN; 100*s.LeafInuse < 40*s.LeafAlloc || sweeps == 1 && 100*s.LeafInuse < 80*s.LeafAlloc {
				t.Errorf("%d sweeps: %d of %d bytes are used", sweeps, s.LeafInuse, s.LeafAlloc)
			}
			return nil
		})
		return pages
	}
	if run, mixed := pagesAfter(1), pagesAfter(4); run >= mixed {
		t.Errorf("a run takes %d pages, and mixed keys take %d", run, mixed)
	}
}
