package store

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"sync/atomic"

	"chainmail/engine/protocol"
	"chainmail/internal/disk"
	"chainmail/internal/syncx"
)

// Errors that a store or its backend can fail with. They are wrapped in a text that tells the
// operator what to do next.
var (
	ErrInUse       = errors.New("store is in use")
	ErrIdentity    = errors.New("store belongs to another member")
	ErrForeign     = disk.ErrForeign
	ErrFormat      = errors.New("store has an unknown format")
	ErrDamaged     = disk.ErrDamaged
	ErrNoSpace     = errors.New("no space left for the store")
	ErrUnreachable = errors.New("store cannot be reached")
	ErrClosed      = errors.New("store is closed")
)

// Store persists the state of one member. It implements protocol.Storage, and is safe for concurrent use.
//
// After any error except ErrIdentity the member must stop, because it may have told others more than
// the store holds. When the store is opened again, it has all changes of the failed call or none.
type Store struct {
	backend *countingBackend
	shards  int
	written [protocol.Shards]atomic.Uint64 // see Written
	totals  atomic.Pointer[Totals]         // as of the last durable write
	spools  [protocol.Shards]spool

	mu       syncx.Mutex // held while a write begins, which may take syncs; it guards the next fields
	begun    *Totals     // as of the last write that has begun
	identity Identity
	batch    Batch
}

// Start is what a member reads from its store when it starts.
type Start struct {
	Identity
	Saved protocol.Saved
}

// Open opens the store of a member in a backend, or creates it if the backend is empty. It counts the
// start durably. shards is the number of the member's cores, which is protocol.Shards outside of tests.
//
// The Store owns the backend, which is closed if Open fails. Open returns ErrIdentity for the store of
// another member, ErrFormat for one that it cannot migrate, and ErrDamaged if it cannot be decoded.
func Open(ctx context.Context, backend Backend, owner Owner, shards int) (*Store, Start, error) {
	s := &Store{backend: &countingBackend{Backend: backend}, shards: shards}
	start, err := s.begin(ctx, owner)
	if err != nil {
		backend.Close()
		return nil, Start{}, s.explain("open", err)
	}
	return s, start, nil
}

func (s *Store) begin(ctx context.Context, owner Owner) (start Start, err error) {
	start.Identity, err = s.readIdentity(owner)
	if err != nil {
		return start, err
	}
	if b, ok := s.backend.Backend.(Resumer); ok {
		if err := b.Resume(ctx, start.Incarnation); err != nil {
			return start, err
		}
	}
	if err := s.migrate(ctx, &start.Identity); err != nil {
		return start, err
	}
	if _, err := s.readJSON(placementKey, &start.Saved.Placement); err != nil {
		return start, err
	}
	totals, err := s.readTotals()
	if err != nil {
		return start, err
	}
	s.totals.Store(totals)
	s.begun = totals
	start.Saved.Uptime = totals.Uptime
	start.Saved.HasCopies = totals.Copies > 0
	start.Boot++
	start.Starts = NextStarts(start.Starts, NewStart(), owner.Member, start.Incarnation, start.Saved.Placement)
	return start, s.writeIdentity(ctx, start.Identity)
}

func (s *Store) readJSON(key []byte, into any) (found bool, err error) {
	value, err := s.backend.Get(key)
	if err != nil || value == nil {
		return false, err
	}
	if err := json.Unmarshal(value, into); err != nil {
		return true, fmt.Errorf("record %q: %w: %w", key[1:], ErrDamaged, err)
	}
	return true, nil
}

// Apply makes puts durable, together with their index entries and with placement unless that is nil.
// It writes all of them or none. If ctx ends first, the outcome is unknown. It does not retain puts.
func (s *Store) Apply(ctx context.Context, puts []protocol.Put, placement *protocol.Placement) error {
	finish, err := s.Begin(ctx, puts, placement)
	if err != nil {
		return err
	}
	return finish()
}

// Begin is the first half of Apply, and finish is the second: it returns when the write is durable. The next
// write may begin before that, but writes must finish in the order in which they have begun.
func (s *Store) Begin(ctx context.Context, puts []protocol.Put, placement *protocol.Placement) (finish func() error, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.batch.reset()
	// s.totals would lack the earlier writes that are not durable yet.
	totals := s.begun.clone()
	var lastSeq [protocol.Shards]uint64
	for i := range puts {
		p := &puts[i]
		s.encode(&s.batch, p)
		totals.add(p)
		lastSeq[p.Shard] = max(lastSeq[p.Shard], p.Seq)
	}
	if placement != nil {
		value, err := json.Marshal(placement)
		if err != nil {
			return nil, s.explain("write", err)
		}
		s.batch.set(placementKey, value)
	}
	awaitSync, err := s.beginBatch(ctx, totals)
	if err != nil {
		return nil, s.explain("write", err)
	}
	return func() error {
		if err := awaitSync(); err != nil {
			return s.explain("write", err)
		}
		// These are published only after the sync, because a core may evict what Written covers.
		s.publish(totals)
		for shard, seq := range lastSeq {
			// A shard without a numbered put in this write keeps its number.
			if seq != 0 {
				s.written[shard].Store(seq)
			}
		}
		return nil
	}, nil
}

// publish sets the totals of a write that has become durable, unless a later one has done so. An
// ingestion may finish before an earlier write.
func (s *Store) publish(totals *Totals) {
	for last := s.totals.Load(); last.writes < totals.writes; last = s.totals.Load() {
		s.totals.CompareAndSwap(last, totals)
	}
}

// beginBatch passes s.batch to the backend, together with the store's updated counts of keys and bytes.
// The caller holds mu.
func (s *Store) beginBatch(ctx context.Context, totals *Totals) (awaitSync func() error, err error) {
	s.batch.set(totalsKey, totals.append(nil))
	s.batch.LiveBytes = totals.Bytes
	if b, ok := s.backend.Backend.(Overlapper); ok {
		awaitSync, err = b.BeginWrite(ctx, &s.batch)
	} else {
		awaitSync = func() error { return nil }
		err = s.backend.Write(ctx, &s.batch)
	}
	if err != nil {
		s.batch = Batch{} // the backend may still be reading its memory
		return nil, err
	}
	s.batch.reset() // frees the memory of a large batch
	s.begun = totals
	return awaitSync, nil
}

// Written returns the sequence number (protocol.Put.Seq) of a shard's latest stored write, so that its
// core knows which writes Get and Scan reflect.
func (s *Store) Written(shard int) uint64 { return s.written[shard].Load() }

// Unindexed returns the number of stored keys of a type that are not yet in the named secondary
// index.
func (s *Store) Unindexed(typ, index string) int {
	_, n := s.Indexed(typ, index)
	return n
}

// Indexed returns Totals.Indexed of the current totals.
func (s *Store) Indexed(typ, mark string) (with, without int) { return s.Totals().Indexed(typ, mark) }

// Totals returns the counts of the stored keys and bytes, as of the last write. The caller must
// not modify them.
func (s *Store) Totals() *Totals { return s.totals.Load() }

// Err returns the error with which the backend has failed in the background, or nil. An idle member
// would not learn of it from a read or write.
func (s *Store) Err() error {
	b, ok := s.backend.Backend.(interface{ Err() error })
	if !ok {
		return nil
	}
	if err := b.Err(); !errors.Is(err, ErrClosed) {
		return s.explain("use", err)
	}
	return nil
}

// RecordsRead returns the number of records that were read since Open: copies, pages of large
// copies, and index entries. A lookup that finds nothing does not count.
func (s *Store) RecordsRead() uint64 { return s.backend.records.Load() }

// Usage returns the resources that the backend uses.
func (s *Store) Usage() Usage { return s.backend.Usage() }

// Space returns the free space of the backend's file system.
func (s *Store) Space() Space { return s.backend.Space() }

// ArchiveName is the name of the archive that DeleteArchive deletes. It is not "old", because
// operators give that name to what they want to keep.
const ArchiveName = "retired"

// LostName returns the name under which Archive keeps a store that was declared lost. Nothing replaces
// or deletes it.
func LostName(incarnation uint64) string { return fmt.Sprintf("lost_%x", incarnation) }

// Archive moves the records to where a person can look at them, and closes the store. When the store
// is opened again, it is empty and begins a new incarnation. A store without copies is only emptied,
// because the previous archive may still be needed.
func (s *Store) Archive(ctx context.Context) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch id := s.identity; {
	case s.Totals().Copies == 0 || id.Retired == Drained:
		return s.explain("empty", errors.Join(s.backend.Truncate(ctx, []byte{0}), s.backend.Close()))
	case id.IsLost:
		return s.explain("archive", s.backend.Archive(ctx, LostName(id.Incarnation)))
	}
	return s.explain("archive", s.backend.Archive(ctx, ArchiveName))
}

// ArchiveBytes returns the size of the last archive, or 0 if there is none.
func (s *Store) ArchiveBytes(ctx context.Context) (int64, error) {
	bytes, err := s.backend.ArchiveBytes(ctx)
	return bytes, s.explain("measure the archive of", err)
}

// DeleteArchive deletes the last archive, if there is one.
func (s *Store) DeleteArchive(ctx context.Context) error {
	return s.explain("delete the archive of", s.backend.DeleteArchive(ctx))
}

// Close closes the backend. Later reads and writes return ErrClosed.
func (s *Store) Close() error { return s.explain("close", s.backend.Close()) }

func (s *Store) explain(verb string, err error) error {
	if err == nil {
		return nil
	}
	return s.backend.Explain(verb, err)
}
