package core

import "time"

const (
	// scrubEvery is the minimum interval between the starts of two scrub passes.
	scrubEvery = time.Hour
	// scrubRate is how many bytes a member checks per second: a terabyte in three days.
	scrubRate = 4 << 20
	// scrubAhead is the burst size for scrubRate, in bytes.
	scrubAhead = 64 << 10
	// scrubBlocks is the maximum number of page blocks that a member checks per tick. That allows
	// 5 million copies in half an hour.
	scrubBlocks = 32
)

// scrub periodically verifies the page checksums of all copies. Pages are also verified when they
// are used, but an unused copy could otherwise become corrupt on one replica after another until
// no intact one is left. If a page is corrupt, the Core emits Corrupt and stops.
type scrub struct {
	env    *env
	copies *copies

	cursor
	again Time  // when the next pass begins
	of    *slot // the copy that is being checked, or nil
	block int   // its next block of pages
	ahead int64 // bytes checked in excess of what scrubRate has allowed so far
	last  Time  // when ahead was last reduced
	done  uint64
}

func newScrub(e *env, store *copies) *scrub {
	return &scrub{env: e, copies: store, cursor: cursor{ended: true}, again: e.now.Add(scrubEvery)}
}

// tick checks the next pages.
func (b *scrub) tick() {
	if b.of == nil && b.over() {
		if b.env.now < b.again {
			return
		}
		b.cursor, b.again = cursor{part: b.part[:0]}, b.env.now.Add(scrubEvery)
	}
	b.ahead = max(0, b.ahead-int64(min(b.env.now-b.last, 1000*ms))*scrubRate/int64(b.env.shards)/int64(time.Second))
	b.last = b.env.now
	for n := 0; n < b.env.each(scrubBlocks) && b.ahead < scrubAhead; n++ {
		if b.of == nil {
			x, ok := b.take(&b.copies.slots, func(xs []keyed) { readCopies(xs) })
			if !ok {
				return
			}
			b.of, b.block = x.slot, 0
		}
		ps, more := b.copies.look(b.of).blockAt(b.block)
		if !SoundPages(ps) {
			b.env.spoiled(b.of, "copy")
			return
		}
		for i := range ps {
			b.ahead += int64(len(ps[i].Data))
		}
		if b.block++; !more {
			b.of = nil
			b.done++
		}
	}
}
