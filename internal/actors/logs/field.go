package logs

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"math"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/binenc"
	"chainmail/rpc"
)

const (
	// MaxBytes is the size of a full log. Its list of segments then takes about 1.2 MiB of the state.
	MaxBytes = 10 << 30
	// MaxEntryBytes is the maximum size of an encoded value.
	MaxEntryBytes = 1 << 20
	// MaxKeyBytes is the maximum length of an entry's key.
	MaxKeyBytes = protocol.DefaultName
	// maxPendingRedactions bounds the head, and the answers that redirect to a segment.
	maxPendingRedactions = 256
	// sealBytes is by how much sealing may enlarge the head.
	sealBytes = 40
)

// Pages has the pages of a key by their whole names.
type Pages interface {
	Page(name string) ([]byte, bool)
	SetPage(name string, data []byte) // nil removes it
}

// Field is an actor.Log, as the pages of its key store it. Its methods change the pages at once, except
// for the head, which Save writes.
type Field struct {
	Log
	name  string
	pages Pages
	head  fieldHead
	err   error // about the first page that cannot be decoded

	appended int64 // bytes ever appended
	// history is the generation in cursors. It differs from that of the segments after a declared loss.
	history uint64
}

// fieldHead is the part of a log's head that watchers do not see. As it is stored, it has no offsets, and
// its sizes are less Field.appended. So an append leaves it as it is, and writes only two pages.
type fieldHead struct {
	Head
	TailFirst     uint64      `json:"TailFirst"`
	SegmentsFirst uint64      `json:"SegmentsFirst"`
	SegmentsNext  uint64      `json:"SegmentsNext"`
	Redactions    uint64      `json:"Redactions"` // how many there have been
	Pending       []Redaction `json:"Pending"`    // those whose sweeps have not ended
	// Waiting is how many of the last in Pending wait for a sweep to begin.
	Waiting int `json:"Waiting,omitempty"`
	// LostAt is membership.Placement.LostAt at the last append.
	LostAt    uint64     `json:"LostAt,omitempty"`
	Ancestors []ancestor `json:"Ancestors,omitempty"` // oldest first
	// Awaited is the offset up to which an import will bring entries, or 0; see import.go.
	Awaited uint64 `json:"Awaited,omitempty"`
	// Reserved takes the room that Maintain needs to seal, and is never committed. The size of a handler's changes is
	// checked before that. If the core refused a write that has passed this check, its message would be tried for ever.
	Reserved []byte `json:"Reserved,omitempty"`
}

// ancestor is a generation that a declared loss has ended. Its entries before End have survived.
type ancestor struct {
	Generation uint64 `json:"Generation"`
	End        uint64 `json:"End"`
}

// HeadWithoutEntries returns a head with which Trim and Redact need no other page than the bounds.
func HeadWithoutEntries() []byte { return encode(&fieldHead{TailFirst: math.MaxUint64}) }

// Bounds is what everybody who sees a state knows about its log.
type Bounds struct {
	Generation  uint64 // 0 until the first append
	First, Next uint64
	appended    int64
}

// BoundsOf reads the bounds of the log in the named field.
func BoundsOf(pages Pages, field string) (Bounds, error) {
	generation, exists := pages.Page(field + protocol.LogGenerationSuffix)
	if !exists {
		return Bounds{}, nil
	}
	data, _ := pages.Page(field + "/")
	r := binenc.NewReader(data)
	b := Bounds{First: r.Number(), Next: r.Number(), appended: int64(r.Number())}
	if !r.Whole() || b.First > b.Next || len(generation) != 8 {
		return Bounds{}, kinds.Undecodable(field+"/", "the bounds of a log")
	}
	b.Generation = binary.BigEndian.Uint64(generation)
	return b, nil
}

// PagePrefix returns how the names of a log's internal pages begin. It is also the name of its head.
func PagePrefix(field string) string { return protocol.LogPrefix + field + "/" }

// Open returns the log in the named field. If a page cannot be decoded, now or later, Save fails.
func Open(pages Pages, field string) *Field {
	f := &Field{name: field, pages: pages}
	h, prefix := &f.head, PagePrefix(field)
	b, err := BoundsOf(pages, field)
	if data, _ := pages.Page(prefix); b.Generation != 0 && codec.CBOR.Unmarshal(data, h) != nil {
		b, *h, err = Bounds{}, fieldHead{}, kinds.Undecodable(prefix, "the head of a log")
	}
	f.err = err
	f.appended = b.appended
	f.history = b.Generation
	if len(h.Ancestors) > 0 {
		b.Generation = h.Ancestors[0].Generation
	}
	h.First, h.Next = b.First, b.Next
	f.Log = Log{Head: &h.Head, Generation: b.Generation,
		Segments: &pageList[Segment]{f, prefix + "s", &h.SegmentsFirst, &h.SegmentsNext, encodeSegment, parseSegment},
		Tail:     &pageList[Batch]{f, prefix + "t", &h.TailFirst, new(b.Next), encodeBatch, parseBatch}}
	f.resizeTail(int(b.appended))
	return f
}

// Save writes the head of a log that exists.
func (f *Field) Save() error {
	if f.err != nil || f.Generation == 0 {
		return f.err
	}
	bounds := binenc.AppendNumber(binenc.AppendNumber(nil, f.First), f.Next)
	f.pages.SetPage(f.name+"/", binenc.AppendNumber(bounds, uint64(f.appended)))
	h := f.head
	h.First, h.Next = 0, 0
	h.Bytes -= f.appended
	h.TailBytes -= int(f.appended)
	f.pages.SetPage(PagePrefix(f.name), encode(&h))
	return nil
}

// BeginGeneration makes all cursors invalid, as part of the write of e.
func (f *Field) BeginGeneration(e *protocol.Execute, now int64) {
	f.setGeneration(f.newGeneration(e, now))
}

func (f *Field) newGeneration(e *protocol.Execute, now int64) uint64 {
	// Nothing outlives a delete to count generations. Milliseconds sort them, and a hash tells those of one
	// millisecond apart. Other keys and fields may have the same stamp, and their cursors must not fit.
	const hashBits = 20
	hash := crc32.ChecksumIEEE(fmt.Appendln(nil, e.Key.Type, e.Key.Name, f.name, e.Next))
	return uint64(now/1e6)<<hashBits | uint64(hash)>>(32-hashBits)
}

func (f *Field) setGeneration(generation uint64) {
	f.Generation = generation
	f.SealTag = "" // the tail still has these entries, and sends them to a new segment
	f.head.Ancestors = nil
	f.setHistory(generation)
}

func (f *Field) setHistory(generation uint64) {
	f.history = generation
	f.pages.SetPage(f.name+protocol.LogGenerationSuffix, binary.BigEndian.AppendUint64(nil, generation))
}

// NoteLoss gives cursors a new generation if copies were declared lost since the last append. The log may have
// gone back then, so the entry that e has appended at offset may not be the first to get it. Segments keep their
// generation, so that the next store replaces the lost entries in the open one.
func (f *Field) NoteLoss(e *protocol.Execute, lostAt, offset uint64, now int64) {
	if f.head.LostAt != lostAt && f.Generation != 0 {
		f.head.Ancestors = append(f.head.Ancestors, ancestor{f.history, offset})
		f.setHistory(f.newGeneration(e, now))
	}
	f.head.LostAt = lostAt
}

// Refuse returns an error of the given class for a handler, which may pass it on to its caller.
func Refuse(class rpc.Class, format string, args ...any) error {
	return fmt.Errorf("%w: %s", class, fmt.Sprintf(format, args...))
}

// CheckBacklog returns an error if the tail was too large when the turn of e began. What the handler has appended
// does not count, or it might never succeed.
func (f *Field) CheckBacklog(e *protocol.Execute) error {
	if f.SealTag == "" { // the limit may have been lowered, and only an append begins to seal
		return nil
	}
	limit := e.MaxStateBytes / 4
	if f.TailBytes < limit || Open(newWrite(e, nil), f.name).TailBytes < limit {
		return nil
	}
	return Refuse(rpc.ErrOverloaded, "%d bytes of log %s wait for a segment; see: cluster messages list %s %q",
		f.TailBytes, f.name, e.Key.Type, e.Key.Name)
}

// AppendEntry adds an entry with an encoded value, in the turn of e.
func (f *Field) AppendEntry(e *protocol.Execute, key string, value []byte, now int64) error {
	if err := cmp.Or(f.checkImported(), checkEntry(f.name, key, value)); err != nil {
		return err
	}
	return f.appendBatch(e, Batch{Time: now, Records: append(binenc.Append(nil, key), value...)})
}

func checkEntry(field, key string, value []byte) error {
	if len(key) > MaxKeyBytes || len(value) > MaxEntryBytes {
		return Refuse(rpc.ErrRejected, "an entry of log %s has a key of %d bytes and a value of %d; "+
			"at most %d and %d are allowed", field, len(key), len(value), MaxKeyBytes, MaxEntryBytes)
	}
	return nil
}

func (f *Field) appendBatch(e *protocol.Execute, b Batch) error {
	if f.Bytes+int64(b.Size()) > MaxBytes {
		return Refuse(rpc.ErrRejected, "log %s is full with %d GiB; call Trim, or continue in another key",
			f.name, MaxBytes>>30)
	}
	f.Append(b.Records, 1, b.Time)
	f.appended += int64(b.Size())
	if f.mustSeal(e) {
		f.head.Reserved = make([]byte, sealBytes)
	}
	return nil
}

// mustSeal reports whether the tail must move to a segment. Under a low limit for states, that is well before
// CheckBacklog refuses appends, or the tail would fill the state for good. So would the entries of an import that the
// state has no room for.
func (f *Field) mustSeal(e *protocol.Execute) bool {
	lacksRoom := e.Method == protocol.ImportLogMethod && f.TailBytes > e.FreeBytes()
	return f.SealTag == "" && (f.TailBytes >= min(flushBytes, e.MaxStateBytes/8) || lacksRoom)
}

// Trim removes the entries before an offset.
func (f *Field) Trim(before uint64) {
	f.First = max(f.First, min(before, f.Next))
	isSealing := f.SealTag != ""
	for n := f.Segments.First(); n < f.Segments.Next(); n++ {
		// The reply to a store in flight calls Trim again.
		s, _ := f.Segments.At(n)
		if target, _ := f.target(); s.End > f.First || isSealing && n == target {
			return
		}
		f.DropSegment()
	}
	for !isSealing && f.Tail.First() < f.First {
		b, _ := f.Tail.PopFront()
		f.resizeTail(-b.Size())
	}
}

// Redaction selects the entries whose keys and values are erased.
type Redaction struct {
	From    uint64 `json:"From"` // the offsets From to To-1
	To      uint64 `json:"To"`
	IsByKey bool   `json:"IsByKey"` // only those with Key
	Key     string `json:"Key"`
}

// apply erases b if r selects it, and reports whether b has changed.
func (r Redaction) apply(b *Batch) bool {
	in := binenc.NewReader(b.Records)
	if b.Offset < r.From || b.Offset >= r.To || !in.More() || r.IsByKey && string(in.Bytes()) != r.Key {
		return false
	}
	b.Records = nil
	return true
}

// Redact erases the selected entries of the tail. For those in segments, r becomes pending.
func (f *Field) Redact(r Redaction) error {
	if err := f.checkImported(); err != nil { // it would miss the entries that are still to come
		return err
	}
	inSegments := r
	inSegments.To = min(r.To, f.sentEnd())
	if first, next := f.SegmentNumbers(); first < next && r.From < inSegments.To && !slices.Contains(f.head.Pending, inSegments) {
		if len(f.head.Pending) >= maxPendingRedactions {
			return Refuse(rpc.ErrOverloaded, "%d redactions of log %s have not reached its segments yet; "+
				"make the others in a later call", maxPendingRedactions, f.name)
		}
		f.head.Pending = append(f.head.Pending, inSegments)
		f.head.Waiting++
	}
	for n := max(r.From, f.Tail.First()); n < min(r.To, f.Next); n++ {
		if b, _ := f.Tail.At(n); r.apply(&b) {
			f.ReplaceInTail(n, b)
		}
	}
	f.head.Redactions++
	return nil
}

// sentEnd returns the offset that follows the entries which were sent to segments.
func (f *Field) sentEnd() uint64 {
	if f.SealTag == "" {
		return f.Tail.First()
	}
	return f.Tail.First() + uint64(f.SealCount)
}

// pageList is a List with a page for each element. Unlike an actor.List, it has its bounds in the head of
// its log, and an encoding without names: each append replicates an entry, and a full log lists 21,000 segments.
type pageList[T any] struct {
	f           *Field
	prefix      string
	first, next *uint64
	encode      func(T) []byte
	decode      func(n uint64, data []byte) (T, bool)
}

func numbered(prefix string, n uint64) string {
	return string(binary.BigEndian.AppendUint64([]byte(prefix), n))
}

func (l *pageList[T]) First() uint64 { return *l.first }

func (l *pageList[T]) Next() uint64 { return *l.next }

func (l *pageList[T]) has(n uint64) bool { return *l.first <= n && n < *l.next }

func (l *pageList[T]) At(n uint64) (v T, exists bool) {
	if !l.has(n) {
		return v, false
	}
	data, _ := l.f.pages.Page(numbered(l.prefix, n))
	v, isValid := l.decode(n, data)
	if !isValid {
		l.f.err = cmp.Or(l.f.err, kinds.Undecodable(l.prefix, "an element of a log"))
	}
	return v, true
}

func (l *pageList[T]) Set(n uint64, v T) bool {
	if l.has(n) {
		l.f.pages.SetPage(numbered(l.prefix, n), l.encode(v))
	}
	return l.has(n)
}

func (l *pageList[T]) Append(all ...T) {
	for _, v := range all {
		*l.next++
		l.Set(*l.next-1, v)
	}
}

func (l *pageList[T]) PopFront() (T, bool) {
	v, exists := l.At(*l.first)
	if exists {
		l.f.pages.SetPage(numbered(l.prefix, *l.first), nil)
		*l.first++
	}
	return v, exists
}

func encodeBatch(b Batch) []byte {
	return append(binenc.AppendNumber(nil, uint64(b.Time)), b.Records...)
}

func parseBatch(offset uint64, data []byte) (Batch, bool) {
	r := binenc.NewReader(data)
	return Batch{Offset: offset, Count: 1, Time: int64(r.Number()), Records: r.Rest()}, !r.Bad()
}

func encodeSegment(s Segment) []byte {
	return binenc.AppendNumber(binenc.AppendNumber(binenc.AppendNumber(nil, s.End), uint64(s.Bytes)), s.Generation)
}

func parseSegment(_ uint64, data []byte) (Segment, bool) {
	r := binenc.NewReader(data)
	return Segment{End: r.Number(), Bytes: int(r.Number()), Generation: r.Number()}, r.Whole()
}
