package store

import (
	"context"
	"iter"

	"github.com/hashicorp/go-hclog"
)

// Backend is an ordered key-value store. It must be safe for concurrent use, but there is only one
// Write at a time. A read must reflect every Write that has returned. It may also reflect any part of a
// Write in progress.
type Backend interface {
	// Get returns the value of a key, or nil if there is none. An empty value is not nil. The caller may
	// retain the value, but must not modify it.
	Get(key []byte) ([]byte, error)
	// Scan calls visit for the keys from from up to but excluding to, in order, until visit returns
	// false. The arguments of visit are valid only during the call. visit may call Get and Scan.
	Scan(from, to []byte, visit func(key, value []byte) bool) error
	// ScanBackward is like Scan, but visits the same keys in descending order.
	ScanBackward(from, to []byte, visit func(key, value []byte) bool) error
	// Write applies a batch atomically and durably. If ctx ends first, the outcome is unknown. Write
	// must not retain the batch, but may go on reading its Ops after it has returned an error.
	Write(ctx context.Context, b *Batch) error
	// Truncate deletes all keys that are not less than from, and frees their space. It is fast if
	// few keys remain. It counts as a Write, and is atomic.
	Truncate(ctx context.Context, from []byte) error

	Usage() Usage
	// Space is called several times per second.
	Space() Space
	// Explain adds to an error which store it is about, and what to do next. verb is the operation
	// that has failed.
	Explain(verb string, err error) error
	// Archive sets the records aside under a name, replacing what has that name, and closes the backend.
	Archive(ctx context.Context, name string) error
	// ArchiveBytes and DeleteArchive implement the methods of Store, for ArchiveName.
	ArchiveBytes(ctx context.Context) (int64, error)
	DeleteArchive(ctx context.Context) error
	// Close may be called more than once. Reads and writes return ErrClosed afterwards.
	Close() error
}

// Overlapper is a Backend that can begin a write while the previous ones are being synced.
type Overlapper interface {
	// BeginWrite is like Write, but returns as soon as the batch has its place in the order of writes. The
	// next write may then begin. awaitSync returns when this batch and all earlier ones are durable.
	BeginWrite(ctx context.Context, b *Batch) (awaitSync func() error, err error)
}

// Resumer is a Backend that can go back to an older state as a whole. It notes its latest write
// elsewhere, for each incarnation.
type Resumer interface {
	// Resume returns ErrDamaged if a write of the incarnation is missing. Open calls it before the first Write.
	Resume(ctx context.Context, incarnation uint64) error
}

// Ingester is a Backend that can write sorted records to files in advance, without delaying other writes.
type Ingester interface {
	NewTables() Tables
	// PrepareIngestion reports whether a Batch with Tables could be written without a long wait. If not,
	// it starts the background work that this needs. No write may begin during the call.
	PrepareIngestion(ctx context.Context) (isReady bool, err error)
}

// Tables holds records that are not part of a backend until it has written a Batch with them. Its methods
// are not safe for concurrent use. The backend removes unused Tables when it is closed or opened.
type Tables interface {
	// Add adds records. The keys of each Span must ascend, also from call to call. If ctx ends first,
	// it may go on reading the records after it has returned an error.
	Add(ctx context.Context, records iter.Seq[Op]) error
	// Finish makes the files durable.
	Finish(ctx context.Context) error
}

// Usage describes the resources that a backend uses. What it does not know is 0.
type Usage struct {
	MemTableBytes       uint64 // memory of the memtables; without cgo, it is on the Go heap
	DiskBytes           uint64 // size of its files
	WrittenBytes        uint64 // written to its files since it was opened
	CompactionDebtBytes uint64 // estimate of what compactions have to rewrite to catch up
	BlockCacheHits      uint64
	BlockCacheMisses    uint64
	Ingestions          uint64 // batches that it has written as tables
	IsBehind            bool   // it will soon stall writes, unless they slow down
	Retries             uint64 // attempts to reach a database that were followed by another
}

// Space describes the free and total disk space of a backend's file system. It is zero if the
// backend has none or cannot measure it.
type Space struct {
	FreeBytes, CapacityBytes uint64
	// ReserveBytes is the free space that the backend needs for deletions and compactions.
	ReserveBytes uint64
}

// IsFull reports whether the disk has only the space left that is reserved for deletions and
// compactions, so that the stored data must not grow.
func (s Space) IsFull() bool { return s.FreeBytes < s.ReserveBytes }

// Postgres opens backends in a PostgreSQL database. It is nil in a binary that does not import package
// engine/store/postgres, which sets it.
var Postgres interface {
	// Check returns an error if Open would refuse the DSN without asking the database.
	Check(dsn string) error
	// Open waits for the database until ctx ends. Later reads wait for it until lifetime ends.
	// dir is a directory of the backend's own, on the member's disk.
	Open(ctx, lifetime context.Context, dsn, dir string, owner Owner, log hclog.Logger) (Backend, error)
}

// Batch is a list of sets and deletes that a backend applies atomically, in order.
type Batch struct {
	Ops []Op
	// LiveBytes estimates the size of all records after the batch. It tells a backend when deletions
	// have left much garbage.
	LiveBytes int64
	// HasErasure asks the backend to remove old values from its files soon, if that is cheap.
	HasErasure bool
	// Tables are further records, which an Ingester has written in advance. They are finished, and
	// have no span in common with each other or with Ops.
	Tables []Tables

	buf []byte // holds the latest keys and values of Ops
}

// Op sets or deletes one key.
type Op struct {
	Key   []byte
	Value []byte // nil deletes the key
}

// Limits on the memory that a Batch keeps for the next write.
const (
	maxReusedBytes = 1 << 20
	maxReusedOps   = 1 << 14
)

func (b *Batch) reset() {
	if cap(b.buf) > maxReusedBytes || cap(b.Ops) > maxReusedOps {
		*b = Batch{}
	}
	clear(b.Ops)
	b.Ops = b.Ops[:0]
	b.buf = b.buf[:0]
	b.Tables = nil
	b.HasErasure = false
}

func (b *Batch) set(key, value []byte) { b.Ops = append(b.Ops, Op{key, value}) }

// keep adopts grown, which is b.buf with one key or value appended, as the batch's buffer, and
// returns that key or value. So the keys and values of a batch need no allocations of their own.
func (b *Batch) keep(grown []byte) []byte {
	added := grown[len(b.buf):len(grown):len(grown)]
	b.buf = grown
	if isNearlyFull := len(grown) > maxReusedBytes*15/16; isNearlyFull {
		// Ops keep each outgrown buffer alive, so further growth would take five times the memory.
		b.buf = make([]byte, 0, maxReusedBytes)
	}
	return added
}
