package protocol

import (
	"cmp"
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
	// maxMessagePageName bounds the name of a message page, which may contain the name of a key. A
	// restore may bring any name, but messages between members and stores take only bounded ones.
	maxMessagePageName = DefaultName + 256
	// MaxPath is the maximum length of Request.Path, and so the depth of nested calls between actors.
	MaxPath = 32
	// MaxMetadataBytes is the maximum size of Request.Metadata. It is enough for a trace context
	// plus the application's own entries.
	MaxMetadataBytes = 4 << 10
	// MaxStateBytes is the highest Limits.State. Callers' messages and answers are bounded by it too,
	// so that a whole state can be written or read in one call.
	MaxStateBytes = 8<<20 - 64<<10
	// MaxDedupBytes bounds the pages of a key's dedup table. They do not count against
	// Limits.State, so that a large dedup table never causes writes to be rejected.
	MaxDedupBytes = 1536 << 10
	// MaxKeyBytes bounds all pages of a key together, except those of its dedup table.
	MaxKeyBytes = MaxStateBytes + 2<<20
	// MaxTransferBytes is the size at which an Offer or an answer to a pull takes no more copies.
	MaxTransferBytes = 256 << 10
	// MaxMessageBytes is the maximum size of a message between members. The worst case is a nearly
	// full Offer or answer to a pull, followed by one copy of the maximum size.
	MaxMessageBytes = MaxTransferBytes + MaxKeyBytes + MaxDedupBytes + maxNamesBytes
	// maxNamesBytes bounds the rest of a message: keys that did not fit, names of removed pages, the
	// path of waiting callers, and metadata.
	maxNamesBytes = 512 << 10
	// MaxRemovedBytes bounds the names of the pages that a delta removes. If there are more, the whole
	// copy is sent.
	MaxRemovedBytes = maxNamesBytes / 2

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

// AddCapped returns a+b, capped at MaxWait. Negative arguments count as 0.
func AddCapped(a, b time.Duration) time.Duration {
	return min(min(max(a, 0), MaxWait)+min(max(b, 0), MaxWait), MaxWait)
}

// TypeConfig is what the engine needs to know about an actor type.
type TypeConfig struct {
	Idle      time.Duration // an activation ends after this time without messages; 0: never
	Large     bool          // the limit for a state is MaxStateBytes, whatever Limits.State is
	Mailbox   int           // maximum number of messages queued for one key; 0: Limits.Mailbox
	Queries   []string      // the methods that may run without an epoch; see Execute.IsReadOnly
	LongPolls []string      // the methods that wait for a change; see Executed.Waits
	// HasPlainExpiry reports that the delete of an expired key sends no message, so that it needs
	// no runner.
	HasPlainExpiry bool
}

// Limits bound the memory that a Core uses. Zero fields take the values of DefaultLimits.
type Limits struct {
	Queued      int // messages queued for all keys together
	QueuedBytes int // bytes of those messages
	Mailbox     int // messages queued for one key
	CacheBytes  int // estimated memory of cached copies and activations; pinned ones may exceed it
	LargeBytes  int // further copies of large states, while they are loaded, run and committed
	// State bounds the bytes of one key's pages, including their names and pageOverhead for each page.
	// It is at most MaxStateBytes.
	State int
	Name  int // bytes of a key's name
}

// DefaultLimits holds the default value of each field of Limits.
var DefaultLimits = Limits{Queued: 65536, QueuedBytes: 64 << 20, Mailbox: 1024, CacheBytes: 256 << 20, LargeBytes: 64 << 20,
	State: DefaultState, Name: DefaultName}

// WithDefaults returns the limits with DefaultLimits in place of zeros.
func (l Limits) WithDefaults() Limits {
	d := DefaultLimits
	l.Queued = cmp.Or(l.Queued, d.Queued)
	l.QueuedBytes = cmp.Or(l.QueuedBytes, d.QueuedBytes)
	l.Mailbox = cmp.Or(l.Mailbox, d.Mailbox)
	l.CacheBytes = cmp.Or(l.CacheBytes, d.CacheBytes)
	l.LargeBytes = cmp.Or(l.LargeBytes, d.LargeBytes)
	l.State = cmp.Or(l.State, d.State)
	l.State = min(l.State, MaxStateBytes)
	l.Name = cmp.Or(l.Name, d.Name)
	return l
}
