package store

import (
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime/debug"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/bbolt"
	bolterrors "go.etcd.io/bbolt/errors"

	"chainmail/engine/core"
	"chainmail/internal/disk"
)

// format is the version of the file's layout. A file of another version is refused, except one of
// formatAlone, which has no WAL beside it. Each file begins with that.
//
// An older binary must be able to open the file until an upgrade is finalized. So write a new
// format only when the saved placement has a new cluster version.
const (
	format      = 4
	formatAlone = 2
)

var (
	bMeta   = []byte("meta")
	bCopies = []byte("copies")
	bPages  = []byte("pages")

	kFormat      = []byte("format")
	kMember      = []byte("member")
	kClusterName = []byte("cluster name")
	kCluster     = []byte("cluster")
	kIncarnation = []byte("incarnation")
	kBoot        = []byte("boot")
	kStarts      = []byte("starts")
	kPlacement   = []byte("view")
	kChecksum    = []byte("tally")
	kWAL         = []byte("wal")
)

// Bolt is a Store in a bbolt file and a WAL. Changes are durable as soon as they are in the
// WAL. Checkpoints move them to the file.
//
//	goroutine    started by  ended by  waited for by
//	checkpoints  start       Close     Close
//	scrub        start       Close     Close
type Bolt struct {
	db    *bbolt.DB
	path  string
	owner Owner
	file  os.FileInfo  // the file that is open, to notice when it is replaced
	size  atomic.Int64 // of the file after the last commit
	index index        // of the file when it was opened

	mu     sync.Mutex // guards the next fields, and the file of the WAL that takes records
	wal    *wal
	first  uint64   // the number of the first record in that file
	record []byte   // reused
	heads  [2]heads // of the copies changed in that file, and in the other one

	free     chan struct{} // holds a token while the other file of the WAL is free; see wait
	full     chan position // a file of the WAL that waits for its checkpoint
	throttle throttle

	part       int                // see checkpointPart
	scrubEvery time.Duration      // the pause between two checks of the whole file
	stop       context.CancelFunc // ends the goroutines
	running    sync.WaitGroup

	failOnce sync.Once
	failed   chan struct{} // closed when no more can be written
	failure  error         // why; set before failed is closed
}

// heads has what a put is compared with, see Admissible. It is zero for a copy that is not there.
type heads map[core.Key]*core.CopyMeta

// OpenBolt opens the store of a member in a file, or creates it. It checks everything in the file
// before it changes anything.
func OpenBolt(path string, o Owner) (*Bolt, Start, error) {
	b := newBolt(path, o)
	start, err := b.start()
	if err != nil {
		return nil, Start{}, err
	}
	return b, start, nil
}

func newBolt(path string, o Owner) *Bolt {
	return &Bolt{path: path, owner: o, part: checkpointPart, scrubEvery: scrubEvery, heads: [2]heads{{}, {}},
		free: make(chan struct{}, 1), full: make(chan position, 1),
		throttle: throttle{moved: make(chan struct{}, 1)}, failed: make(chan struct{})}
}

// start opens the files and starts the goroutines.
func (b *Bolt) start() (Start, error) {
	start, err := b.open()
	if err != nil {
		b.closeFiles()
		return Start{}, b.explain("open", err)
	}
	ctx, stop := context.WithCancel(context.Background())
	b.stop = stop
	b.running.Go(func() { b.checkpoints(ctx) })
	b.running.Go(func() { b.scrub(ctx) })
	return start, nil
}

func (b *Bolt) closeFiles() error {
	var errs []error
	if b.db != nil {
		errs = append(errs, b.db.Close())
	}
	if b.wal != nil {
		errs = append(errs, b.wal.Close())
		b.wal = nil
	}
	return errors.Join(errs...)
}

// fail makes all further writes return an error. Only the first error counts.
func (b *Bolt) fail(err error) {
	b.failOnce.Do(func() {
		b.failure = err
		close(b.failed)
	})
}

// explain adds to an error which store failed and what to do next.
func (b *Bolt) explain(verb string, err error) error {
	next := ""
	switch {
	case errors.Is(err, bolterrors.ErrTimeout):
		err, next = ErrInUse, "stop the process that has it open, then start the member again"
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT), errors.Is(err, syscall.EFBIG),
		errors.Is(err, bolterrors.ErrMaxSizeReached):
		err, next = fmt.Errorf("%w: %w", ErrNoSpace, err), "make room and start the member again: nothing that was acknowledged is lost"
	case errors.Is(err, bolterrors.ErrDatabaseNotOpen):
		err = ErrClosed
	case errors.Is(err, ErrDamaged):
		next = fmt.Sprintf("move the file away (%s) and start the member again: it then begins a new incarnation "+
			"and fills from the others. Do this on one member at a time. Keep the file until `cluster status` is healthy: "+
			"it may have the only copy of some keys. Never restore the file from a backup", b.path)
	case errors.Is(err, ErrForeign):
		next = "name another data directory, or move the file away"
	case errors.Is(err, ErrIdentity):
		next = "start the member with its own data directory"
	case errors.Is(err, ErrFormat):
		next = "use the version of this program that wrote it"
	case errors.Is(err, fs.ErrPermission):
		next = "let the member's user read and write the file and its directory"
	}
	err = fmt.Errorf("%s store %s of member %s: %w", verb, b.path, b.owner.Member, err)
	if next != "" {
		err = fmt.Errorf("%w; %s", err, next)
	}
	return err
}

func (b *Bolt) open() (start Start, err error) {
	if _, err := os.Stat(b.path); errors.Is(err, fs.ErrNotExist) {
		if err := errors.Join(b.archiveWAL(), b.create()); err != nil {
			return start, err
		}
	}
	if err := b.inspect(); err != nil {
		return start, err
	}
	err = contain(func() error {
		var torn []int64
		load := func(tx *bbolt.Tx) (err error) { start, torn, err = b.load(tx); return err }
		if b.db, err = disk.OpenBolt(b.path, func(db *bbolt.DB) error { return view(db, load) }); err != nil {
			return err
		}
		if b.wal == nil {
			if err := b.beginWAL(start.Incarnation); err != nil {
				return err
			}
		}
		if err := b.wal.cut(torn); err != nil {
			return err
		}
		start.Boot++
		start.Starts = NextStarts(start.Starts, NewStart(), b.owner.Member, start.Incarnation, start.Saved.Placement)
		return b.update(func(w *writer) error { return b.begun(w, start) })
	})
	return start, err
}

// begun notes a start.
func (b *Bolt) begun(w *writer, start Start) error {
	return errors.Join(b.noteEnd(w), w.putMeta([]entry{{kFormat, []byte{format}},
		{kStarts, AppendStarts(nil, start.Starts)}, {kBoot, binary.BigEndian.AppendUint64(nil, start.Boot)}}))
}

// noteEnd records where the WAL ends now. If a later start finds fewer records, it is damaged.
func (b *Bolt) noteEnd(w *writer) error {
	from := position{next: 1}
	if v := w.buckets[0].Get(kWAL); v != nil {
		var err error
		if from, err = parsePosition(v); err != nil {
			return err
		}
	}
	from.reached = b.wal.next
	return w.putPosition(from)
}

// contain turns a panic over a damaged page into an error, for damage that inspect does not find.
// It does not help for pages that bbolt reads in its own goroutines, which it starts when it opens
// a file for writing or rolls back.
func contain(f func() error) (err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("%w: %v", ErrDamaged, p)
		}
	}()
	return f()
}

// view is like [bbolt.DB.View], but returns an error instead of panicking on a damaged page.
func view(db *bbolt.DB, f func(*bbolt.Tx) error) error {
	return contain(func() error { return db.View(f) })
}

func openFile(path string) (*bbolt.DB, error) {
	return bbolt.Open(path, 0o600, disk.BoltOptions())
}

// create writes the new file under another name and renames it when it is complete. So an empty
// file at the path has lost its content and is damaged.
func (b *Bolt) create() error {
	return disk.Create(b.path, func(path string) (err error) {
		fresh := newBolt(path, b.owner)
		if fresh.db, err = openFile(path); err != nil {
			return err
		}
		return errors.Join(fresh.begin(), fresh.db.Close())
	})
}

// begin writes the content of an empty store.
func (b *Bolt) begin() error {
	err := b.db.Update(func(tx *bbolt.Tx) error {
		for _, name := range [][]byte{bMeta, bCopies, bPages} {
			if _, err := tx.CreateBucket(name); err != nil {
				return err
			}
		}
		return tx.Bucket(bMeta).Put(kChecksum, checksum{}.append(nil))
	})
	if err != nil {
		return err
	}
	return b.update(func(w *writer) error {
		return w.putMeta([]entry{{kFormat, []byte{formatAlone}}, {kMember, []byte(b.owner.Member)},
			{kClusterName, []byte(b.owner.ClusterName)},
			{kIncarnation, binary.BigEndian.AppendUint64(nil, NewIncarnation())}, {kBoot, make([]byte, 8)}})
	})
}

// beginWAL begins the WAL of a file that has none.
func (b *Bolt) beginWAL(incarnation uint64) (err error) {
	if err := errors.Join(b.archiveWAL(), createWAL(b.path, incarnation)); err != nil {
		return err
	}
	if b.wal, err = openWAL(b.path, incarnation); err != nil {
		return err
	}
	_, err = b.replay(position{next: 1})
	return err
}

// archiveWAL renames the files of a WAL whose bbolt file is gone or never knew it.
func (b *Bolt) archiveWAL() error {
	for which := range 2 {
		path := walPath(b.path, which)
		if err := os.Rename(path, path+".old"); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}
	}
	return nil
}

// inspect checks the file before bbolt maps it.
func (b *Bolt) inspect() error {
	b.index = index{}
	info, buckets, err := disk.CheckBolt(b.path, b.index.visit, string(bCopies))
	if err == nil && !slices.Contains(buckets, string(bMeta)) {
		err = fmt.Errorf("the file has the buckets %q: %w", buckets, ErrForeign)
	}
	b.file = info
	return err
}

// Archive renames the files to .old, where a person can look at the copies, and closes the store.
// When the store is opened again, it is empty and begins a new incarnation. Older .old files are
// replaced. If the process ends in between, opening the store puts the WAL away.
func (b *Bolt) Archive(context.Context) error {
	if err := b.Close(); err != nil {
		return b.explain("put away", err)
	}
	if err := os.Rename(b.path, b.path+".old"); err != nil {
		return b.explain("put away", err)
	}
	if err := b.archiveWAL(); err != nil {
		return b.explain("put away", err)
	}
	return nil
}

// Close closes the files. The next start reads the WAL.
func (b *Bolt) Close() error {
	b.fail(ErrClosed)
	b.stop()
	b.running.Wait()
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.wal != nil && errors.Is(b.failure, ErrClosed) && same(b.path, b.file, b.size.Load()) == nil {
		b.commit(b.noteEnd) // if this fails, the next start is as after a crash
	}
	return b.closeFiles()
}

// Bind notes the cluster that the copies belong to, see [Store].
func (b *Bolt) Bind(_ context.Context, cluster string) error {
	err := b.update(func(w *writer) error {
		switch old := w.buckets[0].Get(kCluster); {
		case old == nil:
			return w.put(kindMeta, kCluster, []byte(cluster))
		case string(old) != cluster:
			return fmt.Errorf("its copies belong to the cluster with id %s, not %s: %w", old, cluster, ErrIdentity)
		}
		return nil
	})
	if err != nil {
		return b.explain("bind", err)
	}
	return nil
}

// Apply makes changes durable in one record of the WAL, see [Store].
func (b *Bolt) Apply(ctx context.Context, puts []core.Put, placement *core.Placement) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if err := b.append(ctx, puts, placement); err != nil {
		b.fail(err)
		return b.explain("write", err)
	}
	return nil
}

func (b *Bolt) append(ctx context.Context, puts []core.Put, placement *core.Placement) error {
	if err := b.there(); err != nil {
		return err
	}
	if err := b.wal.there(); err != nil {
		return err
	}
	record, err := b.encode(puts, placement)
	if err != nil {
		return err
	}
	b.throttle.wait(b.wal.pos, b.wal.maximum)
	if b.wal.full(len(record)) {
		if err := b.wait(ctx); err != nil {
			return err
		}
		if err := b.turn(); err != nil {
			return err
		}
	}
	if err := b.admit(puts); err != nil { // after the rotation, because heads are kept per WAL file
		return err
	}
	return b.wal.append(record)
}

// encode returns the record for some changes. It is valid until the next call.
func (b *Bolt) encode(puts []core.Put, placement *core.Placement) (record []byte, err error) {
	var v []byte
	if placement != nil {
		if v, err = json.Marshal(placement); err != nil {
			return nil, err
		}
	}
	record = appendRecord(b.record[:0], puts, v)
	if b.record = record; cap(record) > maxKeptBuffer {
		b.record = nil
	}
	return record, nil
}

// admit checks that no put lowers a promise or a stamp, and notes what the copies hold after them.
func (b *Bolt) admit(puts []core.Put) error {
	held := make([]*core.CopyMeta, len(puts))
	var missing []core.Key
	for i := range puts {
		k := puts[i].Key
		if held[i] = b.heads[0][k]; held[i] != nil {
			continue
		}
		if held[i] = b.heads[1][k]; held[i] == nil {
			held[i], missing = new(core.CopyMeta), append(missing, k)
		}
		b.heads[0][k] = held[i]
	}
	if err := b.fetchHeads(missing); err != nil {
		return err
	}
	for i, head := range held {
		if err := Admissible(*head, &puts[i]); err != nil {
			return err
		}
		*head = headAfter(&puts[i])
	}
	return nil
}

func headAfter(p *core.Put) core.CopyMeta {
	if p.Drop {
		return core.CopyMeta{}
	}
	return p.Meta
}

// fetchHeads reads the heads of copies that have not changed for long.
func (b *Bolt) fetchHeads(missing []core.Key) error {
	if len(missing) == 0 {
		return nil
	}
	return view(b.db, func(tx *bbolt.Tx) error {
		copies := tx.Bucket(bCopies)
		for _, key := range missing {
			k := appendKey(nil, key)
			v := copies.Get(k)
			if v == nil {
				continue
			}
			r, err := readCopy(k, v, nil)
			if err != nil {
				return err
			}
			*b.heads[0][key] = r.Meta
		}
		return nil
	})
}

// update changes the bbolt file in one transaction.
func (b *Bolt) update(f func(*writer) error) error {
	if err := b.there(); err != nil {
		return err
	}
	return b.commit(f)
}

// commit is update without the check that the store is still usable.
func (b *Bolt) commit(f func(*writer) error) error {
	err := b.db.Update(func(tx *bbolt.Tx) error {
		w := writer{buckets: [...]*bbolt.Bucket{tx.Bucket(bMeta), tx.Bucket(bCopies), tx.Bucket(bPages)}}
		w.checksum, _ = parseChecksum(w.buckets[0].Get(kChecksum))
		if err := f(&w); err != nil {
			return err
		}
		return w.buckets[0].Put(kChecksum, w.checksum.append(nil))
	})
	if err != nil {
		return err
	}
	info, err := os.Stat(b.path)
	if err == nil {
		b.size.Store(info.Size())
	}
	return err
}

// there checks that the store has not failed, and that its files are still the ones that were
// opened, and not shorter than before. Writes to a file that was moved away are lost, and reading
// beyond the end of a mapped file ends the process.
func (b *Bolt) there() error {
	select {
	case <-b.failed:
		return b.failure
	default:
	}
	return same(b.path, b.file, b.size.Load())
}

// same checks that a path still leads to an open file that has at least a given size.
func same(path string, file os.FileInfo, size int64) error {
	if file != nil && surelySame(path, file, size) {
		return nil
	}
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist), err == nil && file != nil && !os.SameFile(info, file):
		return fmt.Errorf("%s was moved or replaced while it was open: %w", filepath.Base(path), ErrDamaged)
	case err == nil && info.Size() < size:
		return fmt.Errorf("%s was cut off while it was open, from %d bytes to %d: %w", filepath.Base(path), size, info.Size(), ErrDamaged)
	}
	return err
}
