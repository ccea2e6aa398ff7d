package pebble

import (
	"context"
	"encoding/binary"
	"errors"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cockroachdb/pebble/v2"

	"chainmail/internal/syncx"
)

// A purge removes from all files whatever was replaced or deleted before it began. Pebble would keep that until
// further writes happen to compact it.
//
// Each store that is written to purges once a day. It cannot know which old values were erased: a former replica
// never hears of the erasure, and a segment or a claim sees only a delete.

const (
	// A purge begins at most purgeInterval after the last one began, which leaves four hours of a day for it.
	// The jitter keeps the members of a cluster from purging together.
	purgeInterval = 20 * time.Hour
	purgeJitter   = 2 * time.Hour
	// After an erasure, a purge begins in minPurgeDelay, which lets the erasure reach other keys, and in the time
	// that the store's size takes at purgeBytesPerSecond. So that rate bounds what these early purges write.
	minPurgeDelay       = time.Minute
	purgeBytesPerSecond = 128 << 10

	// minManifestBytes is the size from which Pebble replaces its MANIFEST, once that has more changes than there
	// are tables. Nothing else makes it do so while it is open.
	minManifestBytes = 16 << 10
	// maxWALs is the number of WAL files that Pebble writes in turn: the current one, and those that it recycles.
	maxWALs = 4
)

// purger decides when a purge begins.
type purger struct {
	isWritten  atomic.Bool // since the last purge began
	hasErasure atomic.Bool // since the last call of purgeIfDue
	isRunning  atomic.Bool
	manifest   atomic.Pointer[string] // the path of the current one

	// due is when the next purge begins. HIGH-WATER has it too, as Unix nanoseconds, so that no restart postpones it.
	// It belongs to the purge while that is running, and otherwise to purgeIfDue.
	due time.Time
}

func (p *purger) noteWrite(hasErasure bool) {
	p.isWritten.Store(true)
	if hasErasure {
		p.hasErasure.Store(true)
	}
}

func (p *purger) noteManifest(info pebble.ManifestCreateInfo) {
	if info.Err == nil {
		p.manifest.Store(&info.Path)
	}
}

func (b *Backend) now() time.Time {
	if b.cfg.Clock == nil {
		return time.Now().Round(0)
	}
	return b.cfg.Clock.Wall().Round(0)
}

func nextPurge(last time.Time) time.Time { return last.Add(purgeInterval - rand.N(purgeJitter)) }

func (b *Backend) loadPurgeTime() error {
	var data [8]byte
	n, err := b.mark.file.ReadAt(data[:], highWaterBytes)
	if n == len(data) {
		b.purger.due = time.Unix(0, int64(binary.BigEndian.Uint64(data[:])))
		return nil
	}
	if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
		return err
	}
	return b.setPurgeTime(nextPurge(b.now()))
}

func (b *Backend) setPurgeTime(due time.Time) error {
	b.purger.due = due
	if _, err := b.mark.file.WriteAt(binary.BigEndian.AppendUint64(nil, uint64(due.UnixNano())), highWaterBytes); err != nil {
		return err
	}
	return b.mark.file.SyncData()
}

// purgeIfDue starts a purge, or brings the next one forward.
func (b *Backend) purgeIfDue() {
	p, now := &b.purger, b.now()
	if p.isRunning.Load() || b.ctx.Err() != nil {
		return
	}
	latest := now.Add(purgeInterval) // the clock may have been set back
	if p.hasErasure.Swap(false) {
		delay := minPurgeDelay + time.Duration(b.reclaimer.live.Load()/purgeBytesPerSecond)*time.Second
		latest = now.Add(min(delay, purgeInterval))
	}
	if latest.Before(p.due) {
		if err := b.setPurgeTime(latest); err != nil {
			b.fail(err)
		}
	}
	if now.Before(p.due) || !p.isWritten.Swap(false) {
		return
	}
	p.isRunning.Store(true)
	b.users.Go(func() {
		defer p.isRunning.Store(false)
		err := recovered(b.purge)
		if err == nil && b.ctx.Err() == nil {
			err = b.setPurgeTime(nextPurge(now))
		}
		if err != nil {
			b.fail(err)
		}
	})
}

// purge rewrites the files that may have old values. Where keys are written at random, that is all of them.
func (b *Backend) purge() error {
	if err := b.flush(); err != nil {
		return err
	}
	levels, err := b.db.SSTables()
	if err != nil {
		return err
	}
	var lastWrite pebble.SeqNum
	for _, table := range slices.Concat(levels...) {
		lastWrite = max(lastWrite, table.LargestSeqNum)
	}
	// This may skip a table of the last level that no other overlaps. But an old value has its replacement above it.
	if err := compactAll(b.ctx, b.db, b.reserve/4); err != nil {
		return err
	}
	if err := b.dropTombstones(lastWrite); err != nil {
		return err
	}
	return b.renewFiles()
}

// dropTombstones rewrites the tables that have tombstones up to a sequence number. A compaction only moves a
// table that overlaps no other, and the key of a tombstone may have a unique or an indexed value.
func (b *Backend) dropTombstones(lastWrite pebble.SeqNum) error {
	levels, err := b.db.SSTables(pebble.WithProperties())
	if err != nil {
		return err
	}
	tables := slices.DeleteFunc(slices.Concat(levels...), func(t pebble.SSTableInfo) bool {
		return t.Properties.NumDeletions == 0 || t.SmallestSeqNum > lastWrite
	})
	end := func(t pebble.SSTableInfo) []byte { return append(slices.Clone(t.Largest.UserKey), 0) }
	for _, t := range tables {
		// The store has no range keys, so this changes nothing. But it makes a table that overlaps t.
		if err := b.db.RangeKeyDelete(t.Smallest.UserKey, end(t), pebble.NoSync); err != nil {
			return err
		}
	}
	for _, t := range tables {
		if err := b.db.Compact(b.ctx, t.Smallest.UserKey, end(t), false); err != nil {
			return err
		}
	}
	return nil
}

// renewFiles replaces the WAL files, which keep old writes when they are recycled, and the MANIFEST, which has the
// first and the last key of each former table. Each flush begins another WAL, and adds to the MANIFEST.
func (b *Backend) renewFiles() error {
	const tablesPerFlush = 16
	b.files.avoidsReuse.Store(true)
	defer b.files.avoidsReuse.Store(false)
	old := b.purger.manifest.Load()
	for flushes := 0; flushes <= maxWALs || b.purger.manifest.Load() == old; flushes++ {
		for span := range byte(tablesPerFlush) {
			if err := b.db.Delete([]byte{0xfe, span}, pebble.NoSync); err != nil { // no record begins with 254
				return err
			}
		}
		if err := b.flush(); err != nil {
			return err
		}
		syncx.Sleep(b.ctx, time.Second) // faster flushes would fill level 0 of a busy store
	}
	// Pebble keeps the previous MANIFEST. It may be creating the next one, which has a higher number.
	current := b.files.PathBase(*b.purger.manifest.Load())
	names, err := b.files.List(b.cfg.Dir)
	for _, name := range names {
		isOlder := len(name) < len(current) || len(name) == len(current) && name < current
		if strings.HasPrefix(name, "MANIFEST-") && isOlder {
			b.files.Remove(b.files.PathJoin(b.cfg.Dir, name)) // Pebble may have come first
		}
	}
	return err
}

// flush is like DB.Flush, which would wait forever after a failure.
func (b *Backend) flush() error {
	flushed, err := b.db.AsyncFlush()
	if err != nil {
		return err
	}
	select {
	case <-flushed:
	case <-b.ctx.Done():
	}
	return context.Cause(b.ctx)
}
