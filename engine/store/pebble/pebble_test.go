package pebble

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/cockroachdb/pebble/v2/vfs/errorfs"
	"github.com/hashicorp/go-hclog"

	"chainmail/engine/protocol"
	"chainmail/engine/store"
	"chainmail/engine/store/internal/storetest"
	"chainmail/internal/test/testenv"
)

// place is a directory with a store. Its memtables are small, so that tests reach tables and compactions.
type place struct {
	files   vfs.FS
	dir     string
	memory  int64    // Config.MemoryBytes; 0: 1 MiB
	backend *Backend // the one that was opened last
}

func newPlace(t testing.TB) *place {
	return &place{files: vfs.Default, dir: filepath.Join(t.TempDir(), "copies")}
}

func (p *place) open(o store.Owner) (store.Backend, error) {
	b, err := Open(Config{Dir: p.dir, Member: o.Member, MemoryBytes: cmp.Or(p.memory, 1<<20), Logger: hclog.NewNullLogger(), FS: p.files})
	if err != nil {
		return nil, err
	}
	p.backend = b
	return b, nil
}

func (p *place) must(t testing.TB) *store.Store {
	t.Helper()
	s, _ := storetest.Open(p.open).Must(t)
	return s
}

func TestContract(t *testing.T) {
	storetest.Run(t, func(t *testing.T) storetest.Open { return newPlace(t).open })
}

func BenchmarkPebble(b *testing.B) { storetest.Bench(b, newPlace(b).open) }

// write stores n copies of 1 KiB that cannot be compressed, in batches of ten. It adds those that were
// acknowledged to want.
func write(t testing.TB, s *store.Store, want storetest.Model, first, n int) error {
	random, data := rand.NewChaCha8([32]byte{byte(first)}), make([]byte, 1<<10)
	for i := first; i < first+n; i += 10 {
		var puts []protocol.Put
		added := storetest.Model{}
		for j := range 10 {
			random.Read(data)
			puts = append(puts, added.Put(storetest.Copy(fmt.Sprint(i+j), string(data), 1)))
		}
		if err := s.Apply(t.Context(), puts, nil); err != nil {
			return err
		}
		maps.Copy(want, added)
	}
	return nil
}

func check(t testing.TB, errs ...error) {
	t.Helper()
	if err := errors.Join(errs...); err != nil {
		t.Fatal(err)
	}
}

// contents returns the files of a directory.
func contents(t *testing.T, dir string) map[string][]byte {
	entries, err := os.ReadDir(dir)
	check(t, err)
	files := map[string][]byte{}
	for _, e := range entries {
		if data, err := os.ReadFile(filepath.Join(dir, e.Name())); !errors.Is(err, os.ErrNotExist) { // Pebble removes obsolete files
			files[e.Name()] = data
			check(t, err)
		}
	}
	return files
}

// killed returns the files that kill -9 leaves of a store with tables and a WAL, and what it holds.
func killed(t *testing.T) (map[string][]byte, storetest.Model) {
	p, want := newPlace(t), storetest.Model{}
	s := p.must(t)
	for first := 0; first < 300; first += 100 {
		check(t, write(t, s, want, first, 100), p.backend.db.Flush())
	}
	check(t, s.Close())
	s = p.must(t) // with a new WAL, and nothing left to do in the background
	check(t, write(t, s, want, 300, 100))
	return contents(t, p.dir), want
}

// newest returns the name of the newest file that contains part.
func newest(files map[string][]byte, part string) string {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(files)), func(name string) bool { return !strings.Contains(name, part) })
	return names[len(names)-1]
}

// TestDamage damages real files in the ways that Pebble does not always notice. The store must either
// refuse to open and leave the files as they are, or fail the reads and refuse the next start. It must
// never return other content.
func TestDamage(t *testing.T) {
	intact, want := killed(t)
	wal, table := newest(intact, ".log"), newest(intact, ".sst")
	manifest := "MANIFEST-" + strings.Split(newest(intact, "marker.manifest"), "MANIFEST-")[1]
	flip := func(at func(size int) int) func([]byte) []byte {
		return func(b []byte) []byte { b[at(len(b))] ^= 1; return b }
	}
	remove := func([]byte) []byte { return nil }
	cases := map[string]struct {
		file string
		harm func([]byte) []byte // nil removes the file
	}{
		"the WAL is cut":                   {wal, func(b []byte) []byte { return b[:len(b)-100] }},
		"the WAL is empty":                 {wal, func(b []byte) []byte { return b[:0] }},
		"the WAL is removed":               {wal, remove},
		"the end of the WAL is zeroed":     {wal, func(b []byte) []byte { clear(b[len(b)-4096:]); return b }},
		"a bit in the middle of the WAL":   {wal, flip(func(size int) int { return size / 2 })},
		"a bit at the start of a MANIFEST": {manifest, flip(func(int) int { return 20 })},
		"the MANIFEST is removed":          {manifest, remove},
		"its marker is removed":            {newest(intact, "marker.manifest"), remove},
		"the format's marker is removed":   {newest(intact, "marker.format"), remove},
		"a table is removed":               {table, remove},
		"a table is cut":                   {table, func(b []byte) []byte { return b[:len(b)/2] }},
		"a bit in a table":                 {table, flip(func(size int) int { return size / 2 })},
		"a bit in the footer of a table":   {table, flip(func(size int) int { return size - 3 })},
		"the high-water mark is removed":   {highWaterFile, remove},
		"a bit in the high-water mark":     {highWaterFile, flip(func(int) int { return 7 })},
	}
	for name, c := range cases {
		t.Run(name, func(t *testing.T) {
			files := maps.Clone(intact)
			files[c.file] = c.harm(bytes.Clone(files[c.file]))
			if files[c.file] == nil {
				delete(files, c.file)
			}
			if err := openDamaged(t, files, want); err == nil {
				t.Error("the damage was not found")
			}
		})
	}
	t.Run("no damage", func(t *testing.T) { check(t, openDamaged(t, intact, want)) })
	// Some bytes of a MANIFEST describe changes that its WAL can repeat, so not all damage loses data.
	for at := 0; at < len(intact[manifest]); at += 37 {
		files := maps.Clone(intact)
		files[manifest] = flip(func(int) int { return at })(bytes.Clone(files[manifest]))
		openDamaged(t, files, want)
	}
}

// placeWith returns a directory with the given files.
func placeWith(t *testing.T, files map[string][]byte) *place {
	p := newPlace(t)
	check(t, os.Mkdir(p.dir, 0o700))
	for name, data := range files {
		check(t, os.WriteFile(filepath.Join(p.dir, name), data, 0o600))
	}
	return p
}

// openDamaged opens and reads a store with the given files. It returns the ErrDamaged that it got, if any.
func openDamaged(t *testing.T, files map[string][]byte, want storetest.Model) error {
	p := placeWith(t, files)
	b, err := p.open(storetest.Owner)
	if err != nil {
		// The first compaction may find a corrupt block before Open returns.
		if now := contents(t, p.dir); !maps.EqualFunc(now, files, bytes.Equal) && now[highWaterFile][8] == 0 {
			t.Error("the files of a refused store have changed")
		}
	} else if s, _, opening := store.Open(t.Context(), b, storetest.Owner, 1); opening != nil {
		err = opening
	} else {
		err = want.Diff(s)
		check(t, s.Close())
	}
	if err == nil {
		return nil
	}
	if !errors.Is(err, store.ErrDamaged) || !strings.Contains(err.Error(), "move the directory away") {
		t.Errorf("got %v, want ErrDamaged and its remedy", err)
	}
	files = contents(t, p.dir)
	if b, again := p.open(storetest.Owner); again == nil {
		t.Errorf("the next start: got no error, want ErrDamaged (close: %v)", b.Close())
	} else if !errors.Is(again, store.ErrDamaged) || !maps.EqualFunc(contents(t, p.dir), files, bytes.Equal) {
		t.Errorf("the next start: got %v, want ErrDamaged and unchanged files", again)
	}
	return err
}

func TestForeignDirectoryIsRefused(t *testing.T) {
	p := newPlace(t)
	check(t, os.Mkdir(p.dir, 0o700), os.WriteFile(filepath.Join(p.dir, "notes.txt"), nil, 0o600))
	if _, err := p.open(storetest.Owner); !errors.Is(err, store.ErrForeign) || len(contents(t, p.dir)) != 1 {
		t.Errorf("got %v and %d files, want ErrForeign and 1", err, len(contents(t, p.dir)))
	}
}

// TestPowerFailure takes what is on the disk at random moments of writes, flushes and compactions, with a
// random part of what was not synced. Each such disk must open with all acknowledged writes.
func TestPowerFailure(t *testing.T) {
	disk, r := vfs.NewCrashableMem(), rand.New(rand.NewPCG(testenv.Seed(t), 1))
	type crash struct {
		disk  *vfs.MemFS
		acked int64
	}
	var acked atomic.Int64
	crashes := make(chan crash, 1000)
	var mu sync.Mutex // guards r
	p := &place{dir: "copies", files: errorfs.Wrap(lockedReuse{disk, &mu}, errorfs.InjectorFunc(func(op errorfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if op.Kind.ReadOrWrite() == errorfs.OpIsWrite && r.IntN(16) == 0 && len(crashes) < cap(crashes) {
			n := acked.Load()
			crashes <- crash{disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: r.IntN(101), RNG: r}), n}
		}
		return nil
	}))}
	s, states := p.must(t), []storetest.Model{{}}
	for i := range 80 {
		next := maps.Clone(states[i])
		check(t, write(t, s, next, 10*i, 10))
		states = append(states, next)
		acked.Add(1)
	}
	check(t, s.Close())
	if close(crashes); len(crashes) < 10 {
		t.Fatalf("got %d crashes, want at least 10", len(crashes))
	}
	for c := range crashes {
		s := (&place{dir: "copies", files: c.disk}).must(t)
		if n := int64(s.Totals().Copies / 10); n < c.acked {
			t.Fatalf("got %d writes, want at least the %d that were acknowledged", n, c.acked)
		} else {
			check(t, states[n].Diff(s), s.Close())
		}
	}
}

// Each start writes a new manifest, and then a marker that names it. A power failure may keep any of the
// directory's entries that are not synced.
func TestPowerFailureAfterNewMarker(t *testing.T) {
	disk, r := vfs.NewCrashableMem(), rand.New(rand.NewPCG(testenv.Seed(t), 1))
	var crashes []*vfs.MemFS
	var mu sync.Mutex // guards r, crashes and isAfterMarker
	isAfterMarker := false
	p := &place{dir: "copies", files: errorfs.Wrap(lockedReuse{disk, &mu}, errorfs.InjectorFunc(func(op errorfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		for i := 0; isAfterMarker && i < 16; i++ {
			crashes = append(crashes, disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: 50, RNG: r}))
		}
		isAfterMarker = op.Kind == errorfs.OpCreate && strings.Contains(op.Path, "marker.manifest")
		return nil
	}))}
	for range 2 {
		check(t, p.must(t).Close())
	}
	if len(crashes) == 0 {
		t.Fatal("got no new marker")
	}
	for _, crashed := range crashes {
		check(t, (&place{dir: "copies", files: crashed}).must(t).Close())
	}
}

// lockedReuse holds mu during ReuseForWrite. In a MemFS, that takes a read lock twice, so it deadlocks if
// CrashClone is called in between.
type lockedReuse struct {
	vfs.FS
	mu *sync.Mutex
}

func (f lockedReuse) ReuseForWrite(old, name string, c vfs.DiskWriteCategory) (vfs.File, error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.FS.ReuseForWrite(old, name, c)
}

// TestFailingDisk lets the writes or the syncs of each kind of file fail. The store must fail with the
// cause instead of blocking or ending the process, and must keep what it has acknowledged: after a power
// failure of a simulated disk, and after the end of the process on real files.
func TestFailingDisk(t *testing.T) {
	testenv.SkipIfShort(t)
	for _, file := range []string{".log", ".sst", "MANIFEST", highWaterFile} {
		for _, cause := range []error{syscall.EIO, syscall.ENOSPC} {
			t.Run(fmt.Sprint(file, "/", cause), func(t *testing.T) {
				t.Parallel()
				disk := vfs.NewCrashableMem()
				want := writeUntilFailure(t, &place{dir: "copies", files: disk}, file, cause)
				checkAcknowledged(t, &place{dir: "copies", files: disk.CrashClone(vfs.CrashCloneCfg{})}, want)

				p := newPlace(t)
				want = writeUntilFailure(t, p, file, cause)
				checkAcknowledged(t, placeWith(t, contents(t, p.dir)), want)
			})
		}
	}
}

// TestFailingRotation lets each operation fail in turn with which Pebble replaces a full WAL.
func TestFailingRotation(t *testing.T) {
	for _, kind := range []errorfs.OpKind{errorfs.OpCreate, errorfs.OpReuseForWrite, errorfs.OpFileSync} {
		disk := vfs.NewCrashableMem()
		var failing atomic.Bool
		p := &place{dir: "copies", files: errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
			if failing.Load() && op.Kind == kind && (strings.HasSuffix(op.Path, ".log") || op.Path == "copies") {
				return syscall.ENOSPC
			}
			return nil
		}))}
		s, want := p.must(t), storetest.Model{}
		failing.Store(true)
		var err error
		for first := 0; err == nil; first += 10 {
			err = write(t, s, want, first, 10)
		}
		if !errors.Is(err, store.ErrNoSpace) {
			t.Errorf("operation %v: got %v, want %v", kind, err, store.ErrNoSpace)
		}
		check(t, s.Close())
		checkAcknowledged(t, &place{dir: "copies", files: disk.CrashClone(vfs.CrashCloneCfg{})}, want)
		checkAcknowledged(t, &place{dir: "copies", files: disk}, want) // Close has released the directory
	}
}

// writeUntilFailure lets the syncs (for EIO) or the writes (for ENOSPC) of some files fail, and returns what
// the store has acknowledged. From then on no file changes any more.
func writeUntilFailure(t *testing.T, p *place, file string, cause error) storetest.Model {
	var failing, frozen atomic.Bool
	p.files = errorfs.Wrap(p.files, errorfs.InjectorFunc(func(op errorfs.Op) error {
		syncs := op.Kind == errorfs.OpFileSync || op.Kind == errorfs.OpFileSyncData
		writes := op.Kind == errorfs.OpFileWrite || op.Kind == errorfs.OpFileWriteAt
		fails := cause == syscall.EIO && syncs || cause == syscall.ENOSPC && writes
		if fails && failing.Load() && strings.Contains(op.Path, file) || frozen.Load() && op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			return cause
		}
		return nil
	}))
	s, want := p.must(t), storetest.Model{}
	failing.Store(true)
	var err error
	for first := 0; err == nil; first += 10 {
		err = write(t, s, want, first, 10)
	}
	frozen.Store(true)
	if !strings.Contains(err.Error(), cause.Error()) || cause == syscall.ENOSPC && !errors.Is(err, store.ErrNoSpace) {
		t.Errorf("got %v, want %v", err, cause)
	}
	if _, err := s.Get(protocol.Key{Type: "kv", Name: "0"}); err == nil {
		t.Error("a store that has failed is still read")
	}
	return want
}

func checkAcknowledged(t *testing.T, p *place, want storetest.Model) {
	s := p.must(t)
	for k, c := range want {
		if got, err := s.Get(k); err != nil || got.Meta != c.Meta {
			t.Fatalf("%s was acknowledged: got %v, %v", k, got.Meta, err)
		}
	}
}

// smallDisk is a file system in memory with one directory and a capacity in bytes. Its writes do not fail,
// because Pebble would repeat them forever, and virtual time would stand still.
type smallDisk struct {
	vfs.FS
	dir      string
	capacity int64
	ranOut   atomic.Bool // a write has found no free space
}

func newSmallDisk(dir string, capacity int64) *smallDisk {
	d := &smallDisk{dir: dir, capacity: capacity}
	d.FS = errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpFileWrite && d.free() == 0 {
			d.ranOut.Store(true)
		}
		return nil
	}))
	return d
}

func (d *smallDisk) free() uint64 {
	free := d.capacity
	names, _ := d.List(d.dir)
	for _, name := range names {
		if info, err := d.Stat(d.PathJoin(d.dir, name)); err == nil { // it may have been removed
			free -= info.Size()
		}
	}
	return uint64(max(free, 0))
}

func (d *smallDisk) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{AvailBytes: d.free(), TotalBytes: uint64(d.capacity)}, nil
}

// TestReserveIsEnough adds copies until the disk stays full. Then it overwrites them, restarts, and
// deletes them. The flushes and compactions for all that must fit into the reserve.
func TestReserveIsEnough(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	capacities := []int64{24 << 20}
	if testenv.Soak {
		capacities = append(capacities, 64<<20, 512<<20)
	}
	for _, capacity := range capacities {
		testenv.VirtualTime(t, func(t *testing.T) {
			disk := newSmallDisk("copies", capacity)
			p, held := &place{dir: "copies", files: disk, memory: 256 << 20}, storetest.Model{}
			s, random, data := p.must(t), rand.NewChaCha8([32]byte{}), make([]byte, capacity>>10)
			put := func(k int, seq uint64) {
				random.Read(data)
				check(t, s.Apply(t.Context(), []protocol.Put{held.Put(storetest.Copy(fmt.Sprint(k), string(data), seq))}, nil))
			}
			for ; !p.backend.Space().IsFull(); time.Sleep(time.Second) { // until compactions have ended
				for !p.backend.Space().IsFull() {
					put(len(held), 1)
				}
			}
			keys := len(held)
			for k := range keys / 16 {
				put(k, 2)
			}
			check(t, s.Close())
			s = p.must(t)
			for k := range keys / 2 {
				check(t, s.Apply(t.Context(), []protocol.Put{held.Put(protocol.StoredCopy{Key: protocol.Key{Type: "kv",
					Name: fmt.Sprint(k)}})}, nil))
			}
			time.Sleep(time.Minute)
			if space := p.backend.Space(); space.IsFull() {
				t.Errorf("half of the copies were deleted, and the disk is still full: %+v", space)
			}
			if disk.ranOut.Load() {
				t.Errorf("a disk of %d bytes has run out of space", capacity)
			}
			check(t, held.Diff(s))
		})
	}
}

// TestSpaceIsFreed deletes half of the copies. Their space must be freed without further writes.
func TestSpaceIsFreed(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		p, held := &place{dir: "copies", files: vfs.NewMem()}, storetest.Model{}
		s := p.must(t)
		check(t, write(t, s, held, 0, 4000))
		time.Sleep(time.Minute)
		var puts []protocol.Put
		for i := 0; i < 4000; i += 2 {
			puts = append(puts, held.Put(protocol.StoredCopy{Key: protocol.Key{Type: "kv", Name: fmt.Sprint(i)}}))
		}
		check(t, s.Apply(t.Context(), puts, nil))
		time.Sleep(time.Minute)
		if got, live := p.backend.db.Metrics().Total().TablesSize, int64(len(held)<<10); got > live*5/4 {
			t.Errorf("got tables of %d bytes for %d bytes of data", got, live)
		}
		check(t, held.Diff(s))
	})
}

// TestBacklogIsReportedBeforeStall blocks compactions. The store must report that it is behind while writes
// still succeed, and no longer once it has caught up.
func TestBacklogIsReportedBeforeStall(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		resume := make(chan struct{})
		p := &place{dir: "copies", files: errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpOpen && strings.HasSuffix(op.Path, ".sst") { // a flush only creates tables
				<-resume
			}
			return nil
		}))}
		s := p.must(t)
		for flushes := 0; !s.Usage().IsBehind && flushes < stallSublevels-1; flushes++ {
			check(t, write(t, s, storetest.Model{}, 0, 10), p.backend.db.Flush())
		}
		behind := s.Usage().IsBehind
		close(resume)
		synctest.Wait()
		if !behind || s.Usage().IsBehind {
			t.Errorf("got IsBehind %t without compactions and %t after them, want true and false", behind, s.Usage().IsBehind)
		}
		check(t, s.Close())
	})
}

// A member that has left is closed while its engine writes. Then it empties its store.
func TestWriteThatOutlivesItsContextLeavesTheStoreUsable(t *testing.T) {
	b, err := newPlace(t).open(store.Owner{Member: "a"})
	check(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	b.Write(ctx, &store.Batch{}) // its outcome may be unknown
	check(t, b.Truncate(t.Context(), []byte{0}), b.Close())
}

// A write begins while the previous one waits for its sync. Neither counts before its own sync, and the store
// opens with both afterwards.
func TestWriteBeginsDuringSync(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		var isSlow atomic.Bool
		p := &place{dir: "copies", files: errorfs.Wrap(vfs.NewMem(), errorfs.InjectorFunc(func(op errorfs.Op) error {
			if op.Kind == errorfs.OpFileSyncData && strings.HasSuffix(op.Path, ".log") && isSlow.Swap(false) {
				time.Sleep(time.Second)
			}
			return nil
		}))}
		s, want := p.must(t), storetest.Model{}
		isSlow.Store(true)
		var finishes []func() error
		for i := range 2 {
			finish, err := s.Begin(t.Context(), []protocol.Put{want.Put(storetest.Copy(fmt.Sprint(i), "value", 1))}, nil)
			check(t, err)
			finishes = append(finishes, finish)
			synctest.Wait()
		}
		if durable := p.backend.mark.latest; s.Totals().Copies != 0 || durable != 1 {
			t.Errorf("got %d copies and the mark %d during the sync, want 0 and that of Open", s.Totals().Copies, durable)
		}
		check(t, finishes[0](), finishes[1](), s.Close())
		s = p.must(t)
		check(t, want.Diff(s), s.Close())
	})
}

// The write finishes last, and must not take the ingested copies out of the totals.
func TestIngestionOvertakesAWrite(t *testing.T) {
	p := &place{dir: "copies", files: vfs.NewMem()}
	s, want := p.must(t), storetest.Model{}
	finish, err := s.Begin(t.Context(), []protocol.Put{want.Put(storetest.Copy("a", "value", 1))}, nil)
	check(t, err, ingest(s, bulkPuts(want, keysForTables)), finish(), want.Diff(s), s.Close())
	s = p.must(t)
	check(t, want.Diff(s), s.Close())
}
