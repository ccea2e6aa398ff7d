package core

import (
	"math"
	"time"
)

// A copy travels whole, so all that a key may hold must fit into one message between members.
// Therefore the limits for states, for messages and for the transport depend on each other, and all
// are derived here. Package transport must carry MaxMessageBytes bytes. A key must not remember
// requests in more than MaxDedupBytes bytes. Both are checked when the module is built.
const (
	// DefaultState is the default of Limits.State.
	DefaultState = 4 << 20
	// DefaultName is the default of Limits.Name.
	DefaultName = 1 << 10
	// MaxMetadataBytes is the largest Request.Metadata. It has room for a trace and for what an
	// application adds.
	MaxMetadataBytes = 4 << 10
	// MaxStateBytes is the highest Limits.State. Callers' messages and answers are bounded by it too,
	// so that a whole state can be written or read in one call.
	MaxStateBytes = 8<<20 - 64<<10
	// MaxDedupBytes bounds the pages in which a key remembers requests. They do not count for
	// Limits.State, because a key must not refuse changes for remembering much.
	MaxDedupBytes = 3584 << 10
	// MaxHistoryBytes bounds the pages in which a watched key keeps its last changes.
	MaxHistoryBytes = 3 << 20
	// MaxOutboxBytes is the room that a key has beyond MaxHistoryBytes for the changes that feeds lack.
	MaxOutboxBytes = 768 << 10
	// MaxMessageBytes is the largest message between members: one whole copy, after small ones that
	// together are as large as an answer to a Pull.
	MaxMessageBytes = max(pullBytes, offerBytes) + MaxStateBytes + MaxDedupBytes + MaxHistoryBytes + MaxOutboxBytes + maxNamesBytes
	// maxNamesBytes bounds the rest of a message: keys that did not fit, names of removed pages, the
	// path of waiting callers, and metadata.
	maxNamesBytes = 512 << 10
	// maxRemovedBytes bounds the names of the pages that a delta removes. If there are more, the whole
	// copy is sent.
	maxRemovedBytes = maxNamesBytes / 2

	// pageOverhead is the size of a page in a message without its name and data: its stamp, its sum and
	// the lengths.
	pageOverhead = 24
	// entryOverhead is the size of a copy in a message without its pages and the name of its key.
	entryOverhead = 64
)

// PageSize returns the size of a page in a message. Pages count for Limits.State with the same
// size, except those that are kept beside the state.
func PageSize(name string, data []byte) int { return len(name) + len(data) + pageOverhead }

// stateSize returns what a page counts for Limits.State: 0 if it is kept beside the state.
func stateSize(name string, data []byte) int {
	if Beside(name) {
		return 0
	}
	return PageSize(name, data)
}

// Size returns the size of a copy in a message.
func (e *SentCopy) Size() int {
	n := entryOverhead + len(e.Key.Type) + len(e.Key.Name)
	for i := range e.Pages {
		n += PageSize(e.Pages[i].Name, e.Pages[i].Data)
	}
	return n
}

// MaxWait is the longest time that a caller may wait for an answer, and the greatest age of a
// request. Longer times are cut to it, so that sums of a few of them stay far from the ends of
// Time.
const MaxWait = 365 * 24 * time.Hour

// Add returns the instant d later. If that is beyond the range of Time, it returns the first or
// last instant.
func (t Time) Add(d time.Duration) Time {
	sum := t + Time(d)
	switch {
	case d > 0 && sum < t:
		return math.MaxInt64
	case d < 0 && sum > t:
		return math.MinInt64
	}
	return sum
}

// longer returns the sum of two waiting times, at most MaxWait.
func longer(a, b time.Duration) time.Duration {
	return min(min(max(a, 0), MaxWait)+min(max(b, 0), MaxWait), MaxWait)
}
