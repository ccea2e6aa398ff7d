package protocol

import (
	"cmp"
	"strings"
)

// Storage reads the copies that earlier Persist effects have written. A Core reads it during Step, as
// etcd-io/raft reads its Storage. It may lag behind the Persists, see Written. It must be safe for
// concurrent use by the Cores of a member.
//
// Any error stops the Core with a ReadFailed effect. So a failed read is never taken for a missing
// key, and a failed scan never for a complete one.
type Storage interface {
	// Get returns the copy of a key. If there is none, or if the read fails, only its Key is set.
	Get(k Key) (StoredCopy, error)
	// Scan calls visit for the entries of a shard's index, in order, until visit returns false. It
	// begins at from, and ends with the last entry whose At is at most to. The Entry is valid only
	// during the call of visit, which may call Get.
	Scan(shard int, x Index, from Position, to uint64, visit func(*Entry) bool) error
	// ScanBackward is like Scan, but visits the positions in [from, before), in descending order.
	ScanBackward(shard int, x Index, from, before Position, visit func(Position) bool) error
	// Written returns the highest Put.Seq of a shard that Get and Scan reflect. In a durable store, it
	// must also be synced, because the answer to a Probe waits for nothing else.
	Written(shard int) uint64
	// Unindexed returns the number of copies of a type, in all shards, whose IndexSet lacks a mark.
	// It reflects at least the Puts that Written does.
	Unindexed(typ, mark string) int
}

// Saved is what a member reads from its store at startup.
type Saved struct {
	Placement *Placement // the newest saved placement, nil if there is none
	Uptime    Uptime     // at least the Changed of every copy that was ever stored
	HasCopies bool
}

// Uptime is the total time in nanoseconds for which a store has been in use, and dates the changes
// of its copies. Unlike Time, it continues across restarts. It never advances faster than real
// time.
type Uptime uint64

// CopyMeta is the metadata of a copy: the highest epoch promised, and the stamp of its state.
type CopyMeta struct {
	Promised Epoch
	Stamp    Stamp
}

// StoredCopy is one copy as a store keeps it.
type StoredCopy struct {
	Key     Key
	Meta    CopyMeta
	Changed Uptime // when the copy last changed, including its promise
	Pages   []Page // sorted by name; a tombstone has only dedup pages
}

// Put updates one stored copy. The store must update the indexes in the same atomic write.
type Put struct {
	Key   Key
	Shard int
	Seq   uint64 // counts the Puts of a shard in this process, from 1; 0 in a spool
	Meta  CopyMeta

	// If Full is set, Pages are all pages of the copy. Otherwise they are the changed ones. Full is
	// always set unless the copy is Large both before and after.
	Full    bool
	Pages   []Page
	Removed []string // for a copy that was Large: pages to delete before Pages are written

	AddedTerms, RemovedTerms []string // the changes of its entries in ByTerm

	Before, After Summary // the copy is removed if After.Exists is false
}

// NewCopy returns the Put of a copy of which the store has nothing. The pages are sorted.
func NewCopy(k Key, shard int, meta CopyMeta, changed Uptime, pages []Page) Put {
	all := NewPages(pages)
	put := Put{Key: k, Shard: shard, Meta: meta, Full: true, Pages: pages, After: Summarize(meta, changed, all)}
	if !all.IsPlain() {
		put.AddedTerms = Terms(all)
	}
	return put
}

// IsRewrite reports whether p changes nothing in the Summary of the copy but the time.
func (p *Put) IsRewrite() bool {
	after := p.After
	after.Changed = p.Before.Changed
	return after == p.Before
}

// SpoolSize describes the copies of a bulk copy that a store has been given, but has not ingested yet.
type SpoolSize struct {
	MemoryBytes int
	IsFull      bool // they should be ingested now
}

// Summary has the properties of a copy that determine its index entries and its stored form. So a
// store need not read a copy before it overwrites it.
type Summary struct {
	Exists      bool  // there is a copy: a promise, and possibly pages
	HasState    bool  // it has a state, messages or outcomes; any other existing copy is a tombstone
	IsListed    bool  // it has a state or messages
	Pending     bool  // it has pages under PendingPrefix
	DeadLetters int32 // number of its pages under DeadLetterPrefix
	Background  bool  // it has an ActivePage
	WasErased   bool  // it has an ErasedPage
	Large       bool  // its pages are stored separately, so that a small change writes little
	Pages       int   // number of pages
	Bytes       int   // size of their names and data
	Changed     Uptime
	Due         uint64 // time in its DuePage, or 0
	OnlyExpires bool   // nothing but its expiry, or that of outcomes, is due then
	IndexSet    IndexSet
}

// MaxInlineBytes is the size up to which a copy is stored as one record. Each change of such a copy
// writes all its pages, which is cheaper than one record for each page.
const MaxInlineBytes = 4 << 10

// maxInlineOutcomes is the number of outcomes up to which a copy is stored as one record. Outcomes never
// change, so writing more of them again with each change would cost more than separate records.
const maxInlineOutcomes = 8

func hasManyOutcomes(pages Pages) bool {
	if pages.Len() <= maxInlineOutcomes {
		return false
	}
	n := 0
	for range pages.Under(OutcomePrefix, "") {
		n++
	}
	return n > maxInlineOutcomes
}

// Summarize returns the Summary of a copy.
func Summarize(meta CopyMeta, changed Uptime, pages Pages) Summary {
	if meta == (CopyMeta{}) {
		return Summary{}
	}
	s := Summary{Exists: true, Pages: pages.Len(), Bytes: pages.Bytes(), Changed: changed}
	s.HasState = pages.has(func(page string) bool { return !IsDedupPage(page) })
	s.Large = s.Pages > MaxBlockPages || s.Bytes > MaxInlineBytes || hasManyOutcomes(pages)
	if s.HasState && pages.IsPlain() { // it has none of the pages that are searched for below
		s.IsListed = true
		s.IndexSet = IndexSetPrefix
		return s
	}
	s.IsListed = pages.has(IsStatePage) || pages.HasPrefix(MessagePrefix)
	for range pages.Under(DeadLetterPrefix, "") {
		s.DeadLetters++
	}
	s.Pending = pages.HasPrefix(PendingPrefix)
	s.Background = IsActive(pages)
	_, s.WasErased = pages.Data(ErasedPage)
	s.IndexSet = IndexSetOf(pages)
	s.Due, s.OnlyExpires = DueTime(pages)
	return s
}

// Index is an ordered view of some copies of a shard. Background work reads an index, so that its
// cost does not depend on the number of other copies.
type Index uint8

// The indexes. Their numbers are part of the format of stores.
const (
	ByToken     Index = iota // all copies, by token
	ByName                   // copies with a state or messages; At is 0
	Background               // copies with background work, by token
	Tombstones               // copies without a state, by Changed
	ByDueTime                // copies with a DuePage, by its time, except those in ByExpiry
	Pending                  // copies with pages under PendingPrefix; At is 0
	DeadLetters              // copies with dead letters; At is 0
	ByExpiry                 // copies whose DuePage has Summary.OnlyExpires, by its time
	ByTerm                   // one entry for each of the Terms of a copy; see TermPosition
	Erased                   // copies with an ErasedPage; At is 0
	Indexes                  // the number of indexes
)

// At returns the number by which index x sorts the copy, such as its token or its due time, and
// whether the index contains the copy at all. It does not cover ByTerm.
func (s *Summary) At(x Index, token uint64) (at uint64, ok bool) {
	switch x {
	case ByName:
		return 0, s.IsListed
	case Background:
		return token, s.Background
	case Tombstones:
		return uint64(s.Changed), s.Exists && !s.HasState
	case ByDueTime, ByExpiry:
		return s.Due, s.Due != 0 && s.OnlyExpires == (x == ByExpiry)
	case Pending:
		return 0, s.Pending
	case DeadLetters:
		return 0, s.DeadLetters > 0
	case Erased:
		return 0, s.WasErased
	case ByTerm:
		return 0, false
	}
	return token, s.Exists
}

// Position is a place in an index. Positions are ordered by At, then by type, then by name.
type Position struct {
	At  uint64
	Key Key
}

// Compare returns -1, 0 or 1 if p is before, equal to or after o.
func (p Position) Compare(o Position) int {
	if p.At != o.At { // cmp.Or would compare the names in any case
		return cmp.Compare(p.At, o.At)
	}
	return cmp.Or(strings.Compare(p.Key.Type, o.Key.Type), strings.Compare(p.Key.Name, o.Key.Name))
}

// Direction is the order in which a listing reads an index.
type Direction uint8

// The directions. Their numbers are sent to other members.
const (
	Forward  Direction = iota // ascending
	Backward                  // descending
)

// Compare returns -1, 0 or 1 if the name a comes before, with or after b in direction d.
func (d Direction) Compare(a, b string) int {
	if d == Backward {
		return strings.Compare(b, a)
	}
	return strings.Compare(a, b)
}

// Entry is what a scan of a store's index yields for one copy. Only the entries of ByToken, the
// index of all copies, have more than a Position.
type Entry struct {
	Position
	Meta    CopyMeta
	Changed Uptime
	Large   bool // see Summary
	Copy    PageReader
}

// PageReader reads the pages of a copy on demand, because most scans do not need them.
type PageReader interface {
	// ReadPages returns the pages in name order. The caller may retain them.
	ReadPages() ([]Page, error)
}

// MarkType is the reserved actor type under which a Core stores its own bookkeeping records
// (marks), such as the last step that it has filled. A mark is only a CopyMeta, and is in no
// index. Each shard has its own, see MarkOf.
const MarkType = "@core"
