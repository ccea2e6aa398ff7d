package pebble

import (
	"bytes"
	"context"
	"slices"
	"sync/atomic"

	"github.com/cockroachdb/pebble/v2"
)

// A staircase is a series of tables in level 0 in which each overlaps only the one before it:
//
//	sublevel 2            [------]
//	sublevel 1      [------]
//	sublevel 0 [------]
//
// Almost sorted keys make one, such as the names of an import or times of expiry. Pebble leaves it alone,
// because few tables lie above any key. But each read opens all sublevels, and the store counts as behind.

// minStaircaseSublevels is the height from which a staircase is compacted. Pebble itself compacts other
// tables before they reach it.
const minStaircaseSublevels = compactSublevels + 1

// flattener moves staircases out of level 0.
type flattener struct{ running atomic.Bool }

// start reports whether level 0 is high enough for a staircase. The caller must then call compact.
func (f *flattener) start(db *pebble.DB) bool {
	return db.Metrics().Levels[0].Sublevels >= minStaircaseSublevels && f.running.CompareAndSwap(false, true)
}

// compact compacts all staircases. Pebble reports a failure to the event listener.
func (f *flattener) compact(ctx context.Context, db *pebble.DB) {
	defer f.running.Store(false)
	levels, err := db.SSTables()
	if err != nil {
		return
	}
	for _, bottom := range findStaircases(levels[0]) {
		// One key is enough, because Pebble adds the steps above. It compacts the range in all lower levels too,
		// so that of a wide table could take more than the reserve of disk space.
		key := bottom.Smallest.UserKey
		if ctx.Err() != nil || db.Compact(ctx, key, append(slices.Clone(key), 0), false) != nil {
			return
		}
	}
}

// findStaircases returns the lowest table of each staircase. tables has level 0, oldest first.
func findStaircases(tables []pebble.SSTableInfo) (bottoms []pebble.SSTableInfo) {
	type step struct{ height, bottom int }
	steps, isFound := make([]step, len(tables)), make([]bool, len(tables))
	for i, table := range tables {
		top, below := step{1, i}, 0
		for j, older := range tables[:i] {
			if !overlap(table, older) {
				continue
			}
			below++
			if steps[j].height >= top.height {
				top = step{steps[j].height + 1, steps[j].bottom}
			}
		}
		steps[i] = top
		// Pebble itself compacts a pile of tables, in which many lie above one key.
		isStaircase := top.height >= minStaircaseSublevels && below < top.height/2
		if isStaircase && !isFound[top.bottom] {
			isFound[top.bottom] = true
			bottoms = append(bottoms, tables[top.bottom])
		}
	}
	return bottoms
}

func overlap(a, b pebble.SSTableInfo) bool {
	return bytes.Compare(a.Smallest.UserKey, b.Largest.UserKey) <= 0 && bytes.Compare(b.Smallest.UserKey, a.Largest.UserKey) <= 0
}
