package pebble

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"sync"
	"syscall"
	"time"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/bloom"
	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/hashicorp/go-hclog"

	"chainmail/engine/store"
	"chainmail/internal/disk"
)

// Config has the settings of a Backend.
type Config struct {
	Dir         string // created if it does not exist
	Member      string // for error messages
	MemoryBytes int64  // for the block cache and the memtables together
	OpenFiles   int    // how many files Pebble keeps open; 0: its default
	Logger      hclog.Logger
	FS          FS    // nil: the file system of the operating system
	Quota       Quota // nil: the store may use all space of the file system
	Clock       Clock // nil: time.Now
}

// Clock has the time of day, which may jump.
type Clock interface{ Wall() time.Time }

// FS is a file system.
type FS = vfs.FS

// Quota reports the free and the total bytes of the disk, in place of the file system.
type Quota interface {
	Space() (free, capacity uint64)
}

// Backend stores the records of one member in a Pebble database on the local disk, as a
// store.Backend. It runs these goroutines:
//
//	goroutine   started by  ended by                 waited for by
//	maintain    Open        Close, or a failure      Close
//	compact     maintain    its end, or like above   Close
//	purge       maintain    its end, or like above   Close
//	a write     BeginWrite  its end                  Close, for at most closeTimeout after a failure
type Backend struct {
	cfg   Config
	files failStopFS
	lock  *pebble.Lock
	mark  *highWater
	db    *pebble.DB

	reserve   uint64 // see store.Space.ReserveBytes
	reclaimer reclaimer
	flattener flattener
	purger    purger
	incoming  incoming

	isTruncated bool // Close reads it after the last write

	ctx  context.Context // ends with Close or with the first failure, which is its cause
	fail context.CancelCauseFunc

	mu         sync.Mutex     // orders users.Add before users.Wait
	users      sync.WaitGroup // operations that use db
	closed     bool
	operations int // since the last call of trimHeap
}

const (
	// maxMemTableBytes bounds the WAL that has to be replayed at a start.
	maxMemTableBytes = 32 << 20
	// The reserve of disk space is a quarter of the file system, but at most maxReserveBytes.
	maxReserveBytes = 1 << 30
	// stallSublevels is the depth of level 0 at which Pebble stalls writes until a compaction has ended.
	stallSublevels = 22
	// compactSublevels is the depth at which it is compacted. That rewrites the whole base level, however
	// small the memtables are. With Pebble's default of 2, a shrink writes 60% more (row change/baseline).
	compactSublevels = 5
	// closeTimeout is how long Close waits for Pebble after a failure, which may have blocked it.
	closeTimeout = 2 * time.Second
	// abandonDelay is how long a running operation may still take after its context has ended.
	abandonDelay = time.Second
)

// Open opens the database in cfg.Dir, or creates it. It returns store.ErrInUse if another process has
// it open, store.ErrForeign if the directory has other content, store.ErrFormat for a store that this
// version cannot read, and store.ErrDamaged if a write is missing or a file is corrupt. It changes no
// file in these cases, unless it is a compaction that finds a corrupt block.
func Open(cfg Config) (*Backend, error) {
	if cfg.FS == nil {
		cfg.FS = vfs.Default
	}
	b := &Backend{cfg: cfg}
	b.ctx, b.fail = context.WithCancelCause(context.Background())
	b.files.FS = cfg.FS
	b.files.fail = b.fail
	if err := b.open(); err != nil {
		b.Close()
		return nil, b.Explain("open", err)
	}
	b.users.Go(b.maintain)
	return b, nil
}

func (b *Backend) open() (err error) {
	if err := dirOf(b.cfg.FS, b.cfg.Dir).Recover(); err != nil {
		return err
	}
	b.mark, err = openHighWater(b.cfg.FS, b.cfg.Dir)
	if err != nil {
		return err
	}
	b.lock, err = pebble.LockDirectory(b.cfg.Dir, b.cfg.FS)
	if err != nil {
		// The lock file could not be opened, which does not mean that another process holds it.
		if _, other := errors.AsType[*fs.PathError](err); other {
			return err
		}
		return fmt.Errorf("%w: %w", store.ErrInUse, err)
	}
	if err := b.mark.read(); err != nil {
		return err
	}
	// A Link sees only the file system of the operating system.
	if b.cfg.FS == vfs.Default {
		b.files.link, err = disk.NewLink(b.cfg.FS.PathJoin(b.cfg.Dir, highWaterFile))
		if err != nil {
			return err
		}
	}
	// Deletions and compactions need free space. A small disk reserves less, so that data still fits.
	b.reserve = maxReserveBytes
	if capacity := b.Space().CapacityBytes; capacity > 0 {
		b.reserve = min(capacity/4, maxReserveBytes)
	}
	// Opening a damaged database for writing could delete files, so it is first checked read-only.
	// Before the first write there may be no database to check.
	if b.mark.isSet() {
		if err := b.verify(); err != nil {
			return err
		}
	}
	b.mark.allowChanges()
	if err := b.removeIncoming(); err != nil {
		return err
	}
	if err := b.run(context.Background(), func() (err error) { b.db, err = pebble.Open(b.cfg.Dir, b.options()); return err }); err != nil {
		return err
	}
	return errors.Join(b.mark.catchUp(b.db), b.loadPurgeTime())
}

// verify checks that the database has all writes and a known format, without changing it.
func (b *Backend) verify() error {
	o := b.options()
	o.ReadOnly = true
	err := b.run(context.Background(), func() error {
		db, err := pebble.Open(b.cfg.Dir, o)
		if err != nil {
			return err
		}
		if err = b.mark.check(db); err == nil {
			err = store.CheckFormat(func(key []byte) ([]byte, error) { return readRecord(db, key) })
		}
		return errors.Join(err, db.Close())
	})
	_, system := errors.AsType[syscall.Errno](err)
	isClassified := errors.Is(err, store.ErrDamaged) || errors.Is(err, store.ErrFormat)
	if err == nil || isClassified || system && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return fmt.Errorf("%w: %w", store.ErrDamaged, err)
}

func (b *Backend) options() *pebble.Options {
	// A compaction needs space for its output before it deletes its input, so its size must be well below
	// the reserve. It reads either the base level and all of level 0, or up to 25 tables.
	memTable := min(uint64(b.cfg.MemoryBytes)/4, maxMemTableBytes, b.reserve/32) // Pebble subtracts it from CacheSize
	baseLevel, table := int64(b.reserve/16), int64(b.reserve/64)
	o := &pebble.Options{
		FS: &b.files, Lock: b.lock, Logger: logger{b}, Merger: writeCountMerger,
		FormatMajorVersion: pebble.FormatTableFormatV6, // older formats ignore damage in the middle of a WAL
		CacheSize:          b.cfg.MemoryBytes, MemTableSize: max(memTable, 256<<10), LBaseMaxBytes: baseLevel,
		L0CompactionThreshold: 2 * compactSublevels, // Pebble counts each sublevel twice
		L0StopWritesThreshold: stallSublevels, MaxOpenFiles: b.cfg.OpenFiles, MaxManifestFileSize: minManifestBytes,
		EventListener: &pebble.EventListener{
			ManifestCreated: b.purger.noteManifest,
			BackgroundError: b.backgroundError,
			DataCorruption:  func(info pebble.DataCorruptionInfo) { b.corrupt(info.Details) },
		},
	}
	o.Experimental.SpanPolicyFunc = splitAtSpans
	for level := range o.TargetFileSizes {
		o.TargetFileSizes[level] = min(2<<20<<level, table) // Pebble's default, up to the limit
	}
	o.Levels[0].FilterPolicy = bloom.FilterPolicy(10) // the other levels inherit it
	return o
}

// backgroundError fails the store after a failed flush or compaction, which Pebble would otherwise
// repeat forever.
func (b *Backend) backgroundError(err error) {
	if pebble.IsCorruptionError(err) {
		b.corrupt(err)
	} else if !errors.Is(err, pebble.ErrCancelledCompaction) {
		b.fail(err)
	}
}

// corrupt fails the store because Pebble has found a corrupt block or misses a table. It also records
// a corrupt block on disk, so that the directory is not opened again.
func (b *Backend) corrupt(err error) {
	if moved := b.files.link.Check(); moved != nil { // Pebble has looked for the table somewhere else
		b.fail(moved)
		return
	}
	// Each Open notices a missing table by itself, until that is put back.
	if !errors.Is(err, fs.ErrNotExist) {
		b.mark.setDamaged()
	}
	b.fail(fmt.Errorf("%w: %w", store.ErrDamaged, err))
}

// logger forwards Pebble's log messages to the member's logger, and turns its fatal errors into a
// failure of the store.
type logger struct{ b *Backend }

func (l logger) Infof(format string, args ...any) {
	l.b.cfg.Logger.Trace("pebble", "text", hclog.Fmt(format, args...))
}

func (l logger) Errorf(format string, args ...any) {
	l.b.cfg.Logger.Warn("pebble reports an error", "error", fmt.Sprintf(format, args...))
}

// Fatalf fails the store after a fatal error of Pebble, and blocks forever. If it returned, Pebble
// would continue as if the operation had succeeded.
func (l logger) Fatalf(format string, args ...any) {
	err := fmt.Errorf(format, args...)
	for _, arg := range args {
		if cause, ok := arg.(error); ok && errors.Is(cause, syscall.ENOSPC) {
			err = cause
		}
	}
	l.b.fail(err)
	select {}
}

// enter registers a use of the database, so that Close waits for it. It returns an error if the
// Backend is closed or has failed. Otherwise the caller must call b.users.Done.
func (b *Backend) enter() error {
	b.mu.Lock()
	defer b.mu.Unlock()
	err := context.Cause(b.ctx)
	if err == nil {
		b.users.Add(1)
		b.operations++
	}
	return err
}

// run calls f, a Pebble operation, on another goroutine. This protects the caller, because Pebble
// may block or panic after a failure. run returns when f does, soon after ctx ends, or when the
// Backend fails.
func (b *Backend) run(ctx context.Context, f func() error) error {
	done := make(chan error, 1)
	b.start(f, done)
	return b.await(ctx, done)
}

// start is the first half of run. It sends the result of f to done, which must have room for it.
func (b *Backend) start(f func() error, done chan<- error) {
	if err := b.enter(); err != nil {
		done <- err
		return
	}
	go func() {
		defer b.users.Done()
		err := recovered(f)
		done <- cmp.Or(b.files.Err(), err)
	}()
}

// await is the second half of run.
func (b *Backend) await(ctx context.Context, done <-chan error) error {
	select {
	case err := <-done:
		return err
	case <-b.ctx.Done():
		return context.Cause(b.ctx)
	case <-ctx.Done():
	}
	// An abandoned write fails the Backend. A member that is closed during one could not empty its store.
	select {
	case err := <-done:
		return err
	case <-time.After(abandonDelay):
		return ctx.Err()
	}
}

// recovered calls f, and turns a panic into an error.
func recovered(f func() error) (err error) {
	defer func() {
		switch p := recover().(type) {
		case nil:
		case error:
			err = p
		default:
			err = fmt.Errorf("pebble: %v", p)
		}
	}()
	return f()
}

// Get returns the value of a key, or nil if there is none.
func (b *Backend) Get(key []byte) (value []byte, err error) {
	// Unlike DB.Get, an iterator can use the Bloom filters of the last level. Misses must be fast,
	// because each write to a new key begins with one.
	err = b.iterate(&pebble.IterOptions{UseL6Filters: true}, func(it *pebble.Iterator) {
		if it.SeekPrefixGE(key) {
			value = append([]byte{}, it.Value()...)
		}
	})
	return value, err
}

// Scan calls visit for the records in the key range [from, to), in order, until visit returns
// false.
func (b *Backend) Scan(from, to []byte, visit func(key, value []byte) bool) error {
	return b.iterate(&pebble.IterOptions{LowerBound: from, UpperBound: to}, func(it *pebble.Iterator) {
		for it.First(); it.Valid(); it.Next() {
			if value, err := it.ValueAndErr(); err != nil || !visit(it.Key(), value) {
				return
			}
		}
	})
}

// ScanBackward is like Scan, but visits the records in descending order.
func (b *Backend) ScanBackward(from, to []byte, visit func(key, value []byte) bool) error {
	return b.iterate(&pebble.IterOptions{LowerBound: from, UpperBound: to}, func(it *pebble.Iterator) {
		for it.Last(); it.Valid(); it.Prev() {
			if value, err := it.ValueAndErr(); err != nil || !visit(it.Key(), value) {
				return
			}
		}
	})
}

// iterate opens a Pebble iterator, passes it to the given function, and returns any read error. An
// iterator that fails just appears to end, and only its Close returns the error.
func (b *Backend) iterate(o *pebble.IterOptions, use func(*pebble.Iterator)) error {
	if err := b.enter(); err != nil {
		return err
	}
	defer b.users.Done()
	it, err := b.db.NewIter(o)
	if err != nil {
		return err
	}
	use(it)
	if err = it.Close(); pebble.IsCorruptionError(err) {
		b.corrupt(err)
		return context.Cause(b.ctx)
	}
	return err
}

// Write applies a batch atomically, and waits until it is synced to disk. After a failed write,
// all later reads and writes fail too.
func (b *Backend) Write(ctx context.Context, changes *store.Batch) error {
	awaitSync, err := b.BeginWrite(ctx, changes)
	if err != nil {
		return err
	}
	return awaitSync()
}

// BeginWrite implements store.Overlapper. Pebble appends batches to its WAL in order, so a synced one implies
// all earlier ones.
func (b *Backend) BeginWrite(ctx context.Context, changes *store.Batch) (awaitSync func() error, err error) {
	// The caller reuses changes as soon as BeginWrite returns, while the write may go on.
	ops, tables, liveBytes, hasErasure := changes.Ops, changes.Tables, changes.LiveBytes, changes.HasErasure
	count := b.mark.next()
	results := make(chan error, 2) // nil once the batch has its place, and then the result of the write
	b.start(func() (err error) {
		if len(tables) > 0 {
			err = b.ingest(ops, tables, count)
			// An ingestion has its place in the order of writes only once it is complete.
			results <- err
		} else {
			err = b.commit(ops, count, results)
		}
		// Pebble may not know that the write has failed, and the mark must never be ahead of the disk.
		if err := cmp.Or(err, b.files.Err()); err != nil {
			return err
		}
		b.reclaimer.live.Store(liveBytes) // only now can a compaction see the deletions
		b.purger.noteWrite(hasErasure)
		return errors.Join(b.mark.raise(count.latest), b.files.link.Check())
	}, results)
	awaitNext := func() error {
		err := b.await(ctx, results)
		if err != nil {
			b.fail(err) // the next write must not follow one that may be missing
		}
		return err
	}
	err = awaitNext() // the first result; the caller waits for the second
	return awaitNext, err
}

// commit applies ops and adds count to the count of writes, atomically. It then sends nil to applied, and waits
// for the sync of the WAL.
func (b *Backend) commit(ops []store.Op, count writeCount, applied chan<- error) error {
	const overheadBytes = 64 // more than the header of the batch and its count take, or the lengths of one op
	size := overheadBytes
	for _, op := range ops {
		size += len(op.Key) + len(op.Value) + overheadBytes
	}
	batch := b.db.NewBatchWithSize(size) // by doubling, a large one would take up to three times its size
	for _, op := range ops {             // these fail only for an indexed batch
		if op.Value == nil {
			batch.Delete(op.Key, nil)
		} else {
			batch.Set(op.Key, op.Value, nil)
		}
	}
	batch.Merge(writeCountKey, count.encode(), nil)
	// DB.Apply would call Fatalf if the sync of the WAL fails.
	if err := b.db.ApplyNoSyncWait(batch, pebble.Sync); err != nil {
		return err
	}
	applied <- nil
	if err := batch.SyncWait(); err != nil {
		return err
	}
	return batch.Close()
}

// maintain syncs the high-water mark, checks that the directory is in place, frees memory and
// disk space, and purges old values, until the Backend is closed or fails.
func (b *Backend) maintain() {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
		case <-b.ctx.Done():
			return
		}
		if err := cmp.Or(b.mark.sync(), b.files.link.Check()); err != nil {
			b.fail(err)
		}
		if b.isTrimDue() {
			trimHeap()
		}
		if b.reclaimer.start(b.db, b.Space()) {
			b.users.Go(func() { b.reclaimer.compact(b.ctx, b.db, b.reserve/4) })
		}
		b.purgeIfDue()
		if b.flattener.start(b.db) {
			b.users.Go(func() { b.flattener.compact(b.ctx, b.db) })
		}
	}
}

// isTrimDue reports whether it is time to return the free memory of the C heap to the operating
// system. That is due after every few hundred database operations.
func (b *Backend) isTrimDue() bool {
	const operationsPerTrim = 256
	b.mu.Lock()
	defer b.mu.Unlock()
	due := b.operations >= operationsPerTrim
	if due {
		b.operations = 0
	}
	return due
}

// Err returns why the Backend has failed or that it is closed, or nil.
func (b *Backend) Err() error { return context.Cause(b.ctx) }

// Usage returns the database's size on disk, its compaction backlog and the hits and misses of its
// block cache.
func (b *Backend) Usage() store.Usage {
	if b.enter() != nil {
		return store.Usage{WrittenBytes: b.files.writtenBytes.Load()} // a counter must not decrease
	}
	defer b.users.Done()
	m := b.db.Metrics()
	return store.Usage{
		DiskBytes: m.DiskSpaceUsage(), CompactionDebtBytes: m.Compact.EstimatedDebt,
		BlockCacheHits: uint64(m.BlockCache.Hits), BlockCacheMisses: uint64(m.BlockCache.Misses),
		MemTableBytes: m.MemTable.Size + m.MemTable.ZombieSize,
		WrittenBytes:  b.files.writtenBytes.Load(),
		Ingestions:    m.Ingest.Count,
		IsBehind:      m.Levels[0].Sublevels >= stallSublevels/2,
	}
}

// Space returns the free, total and reserved bytes of the database's file system, or zeros if they
// cannot be measured.
func (b *Backend) Space() store.Space {
	if b.cfg.Quota != nil {
		free, capacity := b.cfg.Quota.Space()
		return store.Space{FreeBytes: free, CapacityBytes: capacity, ReserveBytes: b.reserve}
	}
	space, err := b.cfg.FS.GetDiskUsage(b.cfg.Dir)
	if err != nil {
		return store.Space{}
	}
	return store.Space{FreeBytes: space.AvailBytes, CapacityBytes: space.TotalBytes, ReserveBytes: b.reserve}
}

// Explain adds to an error the operation that has failed, the directory and member that it is
// about, and what the operator should do next.
func (b *Backend) Explain(verb string, err error) error {
	next := ""
	switch {
	case errors.Is(err, store.ErrInUse):
		next = "; stop the process that has it open, then start the member again"
	case errors.Is(err, syscall.ENOSPC), errors.Is(err, syscall.EDQUOT), errors.Is(err, syscall.EFBIG):
		err = fmt.Errorf("%w: %w", store.ErrNoSpace, err)
		next = "; make room and start the member again: nothing that was acknowledged is lost"
	case errors.Is(err, store.ErrDamaged):
		next = "; move the directory away and start the member again: it then begins a new incarnation and fills from the " +
			"others. Do this on one member at a time. Keep the directory until `cluster status` is healthy: " +
			"it may hold the only copy of some keys. Never restore it from a backup. " +
			"If it is a mount point or a link, move its files to a new subdirectory archive.damaged instead"
	case errors.Is(err, disk.ErrUnlinked):
		next = "; if the directory was moved or unmounted, put it back. Then start the member again"
	case errors.Is(err, store.ErrForeign):
		next = "; name another data directory, or move this one away"
	case errors.Is(err, store.ErrIdentity):
		next = "; start the member with its own data directory"
	case errors.Is(err, fs.ErrPermission):
		next = "; let the member's user read and write the directory and its files"
	}
	return fmt.Errorf("%s store %s of member %s: %w%s", verb, b.cfg.Dir, b.cfg.Member, err, next)
}

// Close waits for running operations and closes the database. After a failure it returns no error,
// because that was reported before.
func (b *Backend) Close() error {
	b.mu.Lock()
	again := b.closed
	b.closed = true
	b.fail(store.ErrClosed)
	b.mu.Unlock()
	if again {
		return nil
	}
	done := make(chan error, 1)
	go func() { done <- recovered(b.release) }()
	if context.Cause(b.ctx) == store.ErrClosed {
		return <-done
	}
	select {
	case <-done:
	case <-time.After(closeTimeout):
	}
	return nil
}

func (b *Backend) release() (err error) {
	b.users.Wait()
	if b.incoming.closeAll() {
		b.removeIncoming() // otherwise the next Open does it
	}
	if b.db != nil {
		err = cmp.Or(b.db.Close(), b.files.Err())
	}
	if err == nil && b.isTruncated {
		err = b.removeRecycledWALs()
	}
	if b.mark != nil {
		err = errors.Join(err, b.mark.close())
	}
	if b.lock != nil {
		err = errors.Join(err, b.lock.Close())
	}
	return err
}
