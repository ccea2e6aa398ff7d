package core

import (
	"time"

	"chainmail/engine/protocol"
)

const (
	// scrubEvery is the pause between two passes of the scrub, and before the first one.
	scrubEvery = time.Hour
	// scrubBytesPerSecond is how much a member checks: 600 GB in a week.
	scrubBytesPerSecond = 1 << 20
	// scrubBatchBytes is how much a shard checks in one tick, unless a single copy is larger.
	scrubBatchBytes = 32 << 10
)

// scrub periodically reads all copies and verifies their checksums. Pages are also verified when
// they are used, but an unused copy could otherwise become corrupt on one replica after another
// until no intact one is left. If a page is corrupt, the Core stops.
type scrub struct {
	env    *env
	copies *copies

	pass    pass
	resume  protocol.Time // the rate limit allows no reads before this time
	checked uint64        // copies
}

func newScrub(e *env, store *copies) *scrub {
	return &scrub{env: e, copies: store, pass: pass{done: true, again: e.now.Add(scrubEvery)}}
}

// tick verifies the checksums of the next few copies, within the rate limit.
func (b *scrub) tick() {
	if b.env.now < b.resume || !b.pass.isDue(b.env.now) {
		return
	}
	bytes := 0
	b.pass.advance(b.copies, protocol.ByToken, lastAt, protocol.Time(scrubEvery), func(e *protocol.Entry) bool {
		if bytes >= scrubBatchBytes {
			return false
		}
		stored, err := e.Copy.ReadPages()
		b.env.checkRead(e.Key, err)
		pages := stored
		if s := b.copies.cached(e.Key); s != nil && s.loaded {
			pages = b.copies.give(s) // these can become corrupt too
		}
		if e.Large {
			b.copies.largest.note(e.Key, protocol.NewPages(pages).Bytes())
		}
		bytes += (&protocol.SentCopy{Key: e.Key, Pages: stored}).Size()
		b.checked++
		return true
	})
	b.resume = b.env.now.Add(time.Duration(bytes) * time.Second / time.Duration(b.env.perShard(scrubBytesPerSecond)))
}
