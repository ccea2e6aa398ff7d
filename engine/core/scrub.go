package core

import "time"

const (
	// scrubEvery is the shortest time between the beginnings of two walks.
	scrubEvery = time.Hour
	// scrubRate is how many bytes are checked in a second: a terabyte in three days.
	scrubRate = 4 << 20
	// scrubAhead is how many bytes may be checked at once.
	scrubAhead = 64 << 10
	// scrubBlocks is the most blocks of pages that are checked in one tick. That is 5 million
	// copies in half an hour.
	scrubBlocks = 32
)

// scrub checks the pages of all copies against their checksums, again and again. Pages are also
// checked when they are used. But a copy that nobody uses could become damaged at one replica after
// the other, until none is left. If a page is damaged, this Core ends.
type scrub struct {
	*copies
	cursor
	again Time  // when the next walk begins
	of    *slot // the copy that is being checked, or nil
	block int   // its next block of pages
	ahead int64 // bytes that were checked before scrubRate allows it
	last  Time  // when ahead was last reduced
	done  uint64
}

func newScrub(c *copies) *scrub {
	return &scrub{copies: c, cursor: cursor{ended: true}, again: c.now.Add(scrubEvery)}
}

// tick checks the next pages.
func (b *scrub) tick() {
	if b.of == nil && b.over() {
		if b.now < b.again {
			return
		}
		b.cursor, b.again = cursor{part: b.part[:0]}, b.now.Add(scrubEvery)
	}
	b.ahead = max(0, b.ahead-int64(min(b.now-b.last, 1000*ms))*scrubRate/int64(b.shards)/int64(time.Second))
	b.last = b.now
	for n := 0; n < b.each(scrubBlocks) && b.ahead < scrubAhead; n++ {
		if b.of == nil {
			x, ok := b.take(&b.slots, func(xs []keyed) { readCopies(xs) })
			if !ok {
				return
			}
			b.of, b.block = x.slot, 0
		}
		ps, more := b.look(b.of).blockAt(b.block)
		if !SoundPages(ps) {
			b.spoiled(b.of, "copy")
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
