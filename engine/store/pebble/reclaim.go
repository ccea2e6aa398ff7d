package pebble

import (
	"bytes"
	"context"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"

	"chainmail/engine/store"
)

// reclaimer frees the disk space of deleted records. Pebble compacts when levels grow, so without further
// writes the old versions would stay on disk forever.
type reclaimer struct {
	live    atomic.Int64 // store.Batch.LiveBytes of the latest write
	running atomic.Bool

	// These are used only by start.
	peak     int64 // highest value of live since the last compaction began
	previous int64 // value of live at the last call
	quiet    int   // calls since live has last shrunk
}

// minQuietChecks is for how many calls of start, a second apart, the data must not have shrunk.
const minQuietChecks = 3

// minGarbageBytes is the minimum amount of deleted data for which a compaction is started to free
// disk space.
const minGarbageBytes = 256 << 10

// start reports whether enough data was deleted that the caller should now compact the database to
// free disk space. That is the case once the live data has shrunk by a sixth since its peak, so
// each deleted byte causes the rewriting of at most five others. It waits until the deletes have
// ended, because it would rewrite records that are about to be deleted. On a full disk it does not
// wait, and an eighth of the reserved space is enough.
func (r *reclaimer) start(db *pebble.DB, space store.Space) bool {
	if r.peak == 0 {
		// The peak before this start is unknown. Estimate it as 80% of the tables, so that old garbage is reclaimed.
		r.peak = max(db.Metrics().Total().TablesSize*4/5, 1)
	}
	live := r.live.Load()
	enough := live / 5
	if space.IsFull() {
		enough = min(enough, int64(space.ReserveBytes/8))
	}
	r.peak = max(r.peak, live)
	r.quiet++
	if live < r.previous {
		r.quiet = 0
	}
	r.previous = live
	if r.quiet < minQuietChecks && !space.IsFull() {
		return false
	}
	if r.peak-live < max(enough, minGarbageBytes) || !r.running.CompareAndSwap(false, true) {
		return false
	}
	r.peak = max(live, 1)
	return true
}

// compact ends what start has begun. Pebble reports a failure to the event listener.
func (r *reclaimer) compact(ctx context.Context, db *pebble.DB, partBytes uint64) {
	defer r.running.Store(false)
	compactAll(ctx, db, partBytes)
}

// compactAll moves all records into the last level, which frees the disk space of deleted ones. It works
// in parts of about partBytes, because each part needs that much free space.
func compactAll(ctx context.Context, db *pebble.DB, partBytes uint64) error {
	levels, err := db.SSTables()
	if err != nil {
		return err
	}
	from := []byte{0}
	size := uint64(0)
	for _, table := range levels[len(levels)-1] {
		if bytes.Compare(table.Largest.UserKey, from) <= 0 {
			continue
		}
		size += table.Size
		if size >= partBytes {
			to := table.Largest.UserKey
			if err := db.Compact(ctx, from, to, false); err != nil {
				return err
			}
			from = to
			size = 0
		}
	}
	return db.Compact(ctx, from, []byte{0xff, 0xff}, false)
}
