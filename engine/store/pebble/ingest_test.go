package pebble

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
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

	"chainmail/engine/protocol"
	"chainmail/engine/store"
	"chainmail/engine/store/internal/storetest"
	"chainmail/internal/test/slowfs"
	"chainmail/internal/test/testenv"
)

// bulkPuts returns the writes of a bulk copy of n keys with 1 KiB each, in token order, and adds them
// to want.
func bulkPuts(want storetest.Model, n int) (puts []protocol.Put) {
	random := rand.NewChaCha8([32]byte{1})
	data := make([]byte, 1<<10)
	for i := range n {
		random.Read(data)
		puts = append(puts, want.Put(storetest.Copy(fmt.Sprint("bulk", i), string(data), 2)))
	}
	slices.SortFunc(puts, func(a, b protocol.Put) int { return cmp.Compare(a.Key.Token(), b.Key.Token()) })
	return puts
}

// keysForTables is a number of bulkPuts that is too large for an ordinary write.
const keysForTables = 250

func ingest(s *store.Store, puts []protocol.Put) error { return storetest.Ingest(s, puts, 100) }

// ingestion is the outcome of ingestWith.
type ingestion struct {
	before, after storetest.Model
	err           error
}

// ingestWith makes an ordinary write, and then ingests a spool. It calls inject before each change of a
// file during the work on that.
func ingestWith(t *testing.T, disk vfs.FS, inject func(errorfs.Op) error) ingestion {
	var isIngesting atomic.Bool
	p := &place{dir: "copies", files: errorfs.Wrap(disk, errorfs.InjectorFunc(func(op errorfs.Op) error {
		if isIngesting.Load() && op.Kind.ReadOrWrite() == errorfs.OpIsWrite {
			return inject(op)
		}
		return nil
	}))}
	s := p.must(t)
	x := ingestion{before: storetest.Model{}}
	check(t, write(t, s, x.before, 0, 10))
	x.after = maps.Clone(x.before)
	isIngesting.Store(true)
	x.err = ingest(s, bulkPuts(x.after, keysForTables))
	isIngesting.Store(false)
	check(t, s.Close())
	return x
}

// checkRecovery opens a disk, which must have one of the given contents and no unfinished table.
func checkRecovery(t *testing.T, disk vfs.FS, allowed ...storetest.Model) {
	t.Helper()
	s := (&place{dir: "copies", files: disk}).must(t)
	if !slices.ContainsFunc(allowed, func(m storetest.Model) bool { return m.Diff(s) == nil }) {
		t.Fatalf("the store has none of %d allowed contents: %v", len(allowed), allowed[0].Diff(s))
	}
	if hasIncoming(t, disk) {
		t.Fatal("an unfinished table was not removed")
	}
	check(t, s.Close())
}

func hasIncoming(t *testing.T, disk vfs.FS) bool {
	names, err := disk.List("copies")
	check(t, err)
	return slices.ContainsFunc(names, func(name string) bool { return strings.HasPrefix(name, incomingPrefix) })
}

// TestPowerFailureDuringIngestion takes what is on the disk before each change of a file, with none, some
// and all of what was not synced.
func TestPowerFailureDuringIngestion(t *testing.T) {
	disk := vfs.NewCrashableMem()
	r := rand.New(rand.NewPCG(testenv.Seed(t), 1))
	var mu sync.Mutex // guards r and the crashes
	var crashes []vfs.FS
	var acknowledged vfs.FS
	x := ingestWith(t, lockedReuse{disk, &mu}, func(op errorfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		for _, percent := range []int{0, 50, 100} {
			crashes = append(crashes, disk.CrashClone(vfs.CrashCloneCfg{UnsyncedDataPercent: percent, RNG: r}))
		}
		if op.Kind == errorfs.OpFileWriteAt && strings.HasSuffix(op.Path, highWaterFile) { // the last act of a write
			acknowledged = disk.CrashClone(vfs.CrashCloneCfg{})
		}
		return nil
	})
	check(t, x.err)
	if !slices.ContainsFunc(crashes, func(disk vfs.FS) bool { return hasIncoming(t, disk) }) {
		t.Fatal("no crash has left an unfinished table")
	}
	for _, crashed := range crashes {
		checkRecovery(t, crashed, x.before, x.after)
	}
	checkRecovery(t, acknowledged, x.after)
}

// TestFullDiskDuringIngestion lets the disk become full at each change of a file in turn. Then it restarts,
// with and without a power failure.
func TestFullDiskDuringIngestion(t *testing.T) {
	for allowed := int64(0); ; allowed++ {
		disk := vfs.NewCrashableMem()
		var changes atomic.Int64
		x := ingestWith(t, disk, func(errorfs.Op) error {
			if changes.Add(1) > allowed {
				return syscall.ENOSPC
			}
			return nil
		})
		crashed := disk.CrashClone(vfs.CrashCloneCfg{})
		if x.err == nil {
			checkRecovery(t, crashed, x.after)
			return
		}
		if !errors.Is(x.err, store.ErrNoSpace) {
			t.Fatalf("after %d changes: got %v, want %v", allowed, x.err, store.ErrNoSpace)
		}
		checkRecovery(t, crashed, x.before, x.after)
		checkRecovery(t, disk, x.before, x.after)
	}
}

// TestIngestionStopsWritesForFewSyncs also begins with several small memtables, as after a start.
func TestIngestionStopsWritesForFewSyncs(t *testing.T) {
	for copies, memTables := range map[int]int64{10: 1, 1000: 3} {
		testenv.VirtualTime(t, func(t *testing.T) {
			want := storetest.Model{}
			disk := &slowfs.FS{FS: vfs.NewMem()}
			p := &place{dir: "copies", files: disk, memory: 64 << 20}
			s := p.must(t)
			check(t, write(t, s, want, 0, copies))
			disk.SetDelay(time.Millisecond)
			if got := p.backend.db.Metrics().MemTable.Count; got != memTables {
				t.Fatalf("got %d memtables, want %d", got, memTables)
			}
			puts := bulkPuts(want, 2*keysForTables)
			done := make(chan error, 1)
			go func() { done <- errors.Join(ingest(s, puts[:keysForTables]), ingest(s, puts[keysForTables:])) }()
			var longest time.Duration
			for len(done) == 0 {
				began := time.Now()
				finish, err := s.Begin(t.Context(), nil, &protocol.Placement{})
				longest = max(longest, time.Since(began))
				check(t, err)
				check(t, finish())
			}
			// An ingestion takes 8 syncs. It also reads Pebble's metrics twice, and each read may wait for
			// a compaction that is syncing the MANIFEST.
			if longest == 0 || longest > 10*time.Millisecond {
				t.Errorf("with %d memtables, a write has waited %s for the lock, want at most 10 syncs", memTables, longest)
			}
			check(t, <-done, want.Diff(s))
		})
	}
}

// TestFailedFlushEndsIngestion fills the disk when an ingestion needs a flush, which Pebble repeats forever.
func TestFailedFlushEndsIngestion(t *testing.T) {
	want := storetest.Model{}
	disk := vfs.NewMem()
	failFlush := errorfs.InjectorFunc(func(op errorfs.Op) error {
		if op.Kind == errorfs.OpCreate && strings.HasSuffix(op.Path, ".sst") && !strings.Contains(op.Path, incomingPrefix) {
			return syscall.ENOSPC
		}
		return nil
	})
	s := (&place{dir: "copies", files: errorfs.Wrap(disk, failFlush), memory: 64 << 20}).must(t)
	check(t, write(t, s, want, 0, 1000))
	if err := ingest(s, bulkPuts(storetest.Model{}, keysForTables)); !errors.Is(err, store.ErrNoSpace) {
		t.Fatalf("got %v, want %v", err, store.ErrNoSpace)
	}
	check(t, s.Close())
	checkRecovery(t, disk, want) // a blocked ingestion would have kept the directory locked
}

func TestIngestionNeedsNoHardLinks(t *testing.T) {
	disk := vfs.NewCrashableMem()
	x := ingestWith(t, disk, func(op errorfs.Op) error {
		if op.Kind == errorfs.OpLink {
			return syscall.EPERM
		}
		return nil
	})
	check(t, x.err)
	checkRecovery(t, disk.CrashClone(vfs.CrashCloneCfg{}), x.after)
}

// TestVanishedIngestionIsDetected cuts an ingestion off the MANIFEST, which Pebble does not notice. A later
// write in the WAL must not hide that.
func TestVanishedIngestionIsDetected(t *testing.T) {
	for laterKeys, symptom := range map[int]string{0: "ends with write 1", 10: "only 2 of its 3 writes"} {
		testenv.VirtualTime(t, func(t *testing.T) {
			p := newPlace(t)
			s := p.must(t)
			check(t, p.backend.db.Flush())
			synctest.Wait()
			before := contents(t, p.dir)
			want := storetest.Model{}
			check(t, ingest(s, bulkPuts(want, keysForTables)), write(t, s, want, 20, laterKeys))
			synctest.Wait()
			files := maps.Clone(before) // with the tables that a compaction has removed since
			maps.Copy(files, contents(t, p.dir))
			for name := range files {
				if strings.HasPrefix(name, "MANIFEST") {
					files[name] = before[name]
				}
			}
			if err := openDamaged(t, files, want); err == nil || !strings.Contains(err.Error(), symptom) {
				t.Errorf("got %v, want an error with %q", err, symptom)
			}
		})
	}
}

// TestBulkCopyIsWrittenOnce also saves placements between the batches, as a joining member does.
func TestBulkCopyIsWrittenOnce(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		p := &place{dir: "copies", files: vfs.NewMem()}
		s := p.must(t)
		want := storetest.Model{}
		for puts := range slices.Chunk(bulkPuts(want, 4000), 500) {
			check(t, ingest(s, puts), s.Apply(t.Context(), nil, &protocol.Placement{}))
			synctest.Wait()
		}
		total := p.backend.db.Metrics().Total() // counts the WAL and ingestions as flushed
		if got, live := int64(total.TableBytesFlushed+total.TableBytesCompacted), s.Totals().Bytes; got > live*5/4 {
			t.Errorf("got %d bytes written for %d bytes of data", got, live)
		}
		check(t, want.Diff(s))
	})
}

// TestReclaimWaitsForDeletes deletes most copies over some seconds. Only the rest may be rewritten.
func TestReclaimWaitsForDeletes(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		p := &place{dir: "copies", files: vfs.NewMem(), memory: 16 << 20}
		s := p.must(t)
		held := storetest.Model{}
		check(t, ingest(s, bulkPuts(held, 2000)))
		time.Sleep(time.Minute)
		for i := range 1500 {
			key := protocol.Key{Type: "kv", Name: fmt.Sprint("bulk", i)}
			check(t, s.Apply(t.Context(), []protocol.Put{held.Put(protocol.StoredCopy{Key: key})}, nil))
			time.Sleep(10 * time.Millisecond)
		}
		time.Sleep(time.Minute)
		total := p.backend.db.Metrics().Total()
		if limit := s.Totals().Bytes * 3 / 2; int64(total.TableBytesCompacted) > limit || total.TablesSize > limit {
			t.Errorf("got %d bytes compacted and %d left, want at most %d", total.TableBytesCompacted, total.TablesSize, limit)
		}
	})
}
