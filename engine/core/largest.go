package core

import (
	"cmp"
	"slices"

	"chainmail/engine/protocol"
)

// LargeKey is a key with a large copy.
type LargeKey struct {
	Key   protocol.Key
	Bytes int // of its pages
}

// maxLargest is how many large copies a shard lists. More than a report shows, so that others can
// take the place of one that is deleted.
const maxLargest = 16

// largest lists the largest copies of a shard, the largest first. It is only in memory. It knows the
// copies that were written since the start, and those that the scrub has read.
type largest []LargeKey

func compareSizes(a, b LargeKey) int { return cmp.Compare(b.Bytes, a.Bytes) }

// note records the present size of a copy.
func (l *largest) note(k protocol.Key, bytes int) {
	*l = slices.DeleteFunc(*l, func(x LargeKey) bool { return x.Key == k })
	if bytes <= protocol.MaxInlineBytes || protocol.IsInternal(k.Type) {
		return
	}
	x := LargeKey{k, bytes}
	if i, _ := slices.BinarySearchFunc(*l, x, compareSizes); i < maxLargest {
		*l = slices.Insert((*l)[:min(len(*l), maxLargest-1)], i, x)
	}
}

// FindLargest begins the first pass of the scrub, unless that has happened, so that Usage also lists
// the large copies that were written before the start.
func (c *Core) FindLargest() {
	if c.scrub.checked == 0 {
		c.scrub.pass.again = c.env.now
	}
}
