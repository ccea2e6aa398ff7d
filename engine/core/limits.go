package core

import (
	"math"
	"time"
)

// A copy is transferred in one piece, so everything that a key may hold must fit into one message
// between members. The limits for states, messages and the transport therefore depend on each
// other, and are all derived here. Package transport must carry MaxMessageBytes bytes, and a key's
// dedup table must not exceed MaxDedupBytes. Both are checked at compile time.
const (
	// DefaultState is the default of Limits.State.
	DefaultState = 4 << 20
	// DefaultName is the default of Limits.Name.
	DefaultName = 1 << 10
	// MaxMetadataBytes is the maximum size of Request.Metadata. It is enough for a trace context
	// plus the application's own entries.
	MaxMetadataBytes = 4 << 10
	// MaxStateBytes is the highest Limits.State. Callers' messages and answers are bounded by it too,
	// so that a whole state can be written or read in one call.
	MaxStateBytes = 8<<20 - 64<<10
	// MaxDedupBytes bounds the pages of a key's dedup table. They do not count against
	// Limits.State, so that a large dedup table never causes writes to be rejected.
	MaxDedupBytes = 1536 << 10
	// MaxKeyBytes bounds a key's state and its message pages together, see IsMessagePage.
	MaxKeyBytes = MaxStateBytes + 2<<20
	// MaxMessageBytes is the maximum size of a message between members. The worst case is a nearly
	// full Offer or answer to a Pull, followed by one copy of the maximum size.
	MaxMessageBytes = max(pullBytes, offerBytes) + MaxKeyBytes + MaxDedupBytes + maxNamesBytes
	// maxNamesBytes bounds the rest of a message: keys that did not fit, names of removed pages, the
	// path of waiting callers, and metadata.
	maxNamesBytes = 512 << 10
	// maxRemovedBytes bounds the names of the pages that a delta removes. If there are more, the whole
	// copy is sent.
	maxRemovedBytes = maxNamesBytes / 2

	// pageOverhead is the size of a page in a message, excluding its name and data. It covers the
	// stamp, the checksum and the length prefixes.
	pageOverhead = 24
	// entryOverhead is the size of a copy in a message without its pages and the name of its key.
	entryOverhead = 64
)

// PageSize returns the size of a page in a message, in bytes. A page of the state counts
// against Limits.State with the same size.
func PageSize(name string, data []byte) int { return len(name) + len(data) + pageOverhead }

// Size returns the size of a copy in a message.
func (e *SentCopy) Size() int {
	n := entryOverhead + len(e.Key.Type) + len(e.Key.Name)
	for i := range e.Pages {
		n += PageSize(e.Pages[i].Name, e.Pages[i].Data)
	}
	return n
}

// MaxWait is the maximum timeout of a call, and the maximum age of a request. Longer durations are
// clamped to it, so that adding a few of them cannot overflow Time.
const MaxWait = 365 * 24 * time.Hour

// Add returns t+d. On overflow it saturates at the minimum or maximum Time.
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

// addCapped returns a+b, capped at MaxWait. Negative arguments count as 0.
func addCapped(a, b time.Duration) time.Duration {
	return min(min(max(a, 0), MaxWait)+min(max(b, 0), MaxWait), MaxWait)
}
