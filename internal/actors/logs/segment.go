package logs

import (
	"bytes"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/messages"
	"chainmail/internal/binenc"
	"chainmail/internal/upgrade"
)

// The pages of a segment. They are internal, so that only a read of the log shows them.
const (
	ownerPage     = "@owner"
	entriesPrefix = "@entries/"
)

// SegmentKey returns the key of segment n of a log.
func SegmentKey(owner protocol.Key, field string, n uint64) protocol.Key {
	if field == PartitionField {
		return protocol.Key{Type: owner.Type, Name: fmt.Sprintf("%s/%d", owner.Name, n)}
	}
	return protocol.Key{Type: owner.Type + protocol.SegmentSuffix, Name: fmt.Sprintf("%s%s/%d", SegmentPrefix(owner.Name), field, n)}
}

// SegmentPrefix returns how the names of the segments of a key's logs begin. It is a hash, because the name
// of the key may have the maximum length already.
func SegmentPrefix(key string) string {
	sum := sha256.Sum256([]byte(key))
	return base64.RawURLEncoding.EncodeToString(sum[:16]) + "/"
}

// ParseSegmentName returns the field and the number in the name of a SegmentKey.
func ParseSegmentName(name string) (field string, n uint64) {
	_, name, _ = strings.Cut(name, "/")
	field, number, hasField := strings.Cut(name, "/")
	if !hasField {
		field = PartitionField
		number = name
	}
	n, _ = strconv.ParseUint(number, 10, 64)
	return field, n
}

// Asker makes a query to another key during a turn.
type Asker interface {
	AskKey(q protocol.Request) ([]byte, error)
}

// segment is the state of a segment's key. Its generation is 0 if it has none.
type segment struct {
	pages      protocol.Pages
	prefix     string // of the pages with entries
	generation uint64
	owner      string // the name of the key that has the log; "" in a topic
}

func openSegment(pages protocol.Pages) segment {
	if _, isOfTopic := pages.Data(batchesPage); isOfTopic {
		return segment{pages: pages, prefix: batchesPage, generation: topicGeneration}
	}
	data, _ := pages.Data(ownerPage)
	r := binenc.NewReader(data)
	return segment{pages, entriesPrefix, r.Number(), string(r.Rest())}
}

// SegmentOwner returns the name of the key to whose log a saved segment belongs, or "".
func SegmentOwner(pages map[string][]byte) string {
	return openSegment(protocol.NewPages([]protocol.Page{{Name: ownerPage, Data: pages[ownerPage]}})).owner
}

// RunSegment runs a method of logs, or an operator's restore or delete, on a segment.
// m is the durable message that it runs, or nil.
func RunSegment(e *protocol.Execute, m *messages.Message, a Asker) (x *protocol.Executed, err error) {
	x, s := e.Outcome(), openSegment(e.State)
	switch e.Method {
	case protocol.ReadSegmentMethod, OwnReadMethod:
		x.Body, err = s.serveRead(e)
	case TopicReadMethod, TopicOwnReadMethod:
		x.Body, err = s.serveTopicRead(e)
	case storeMethod:
		x.Changes = s.store(m)
	case protocol.TopicStoreMethod:
		x.Changes = []protocol.Change{{Name: batchesPage, Data: encode(e.Body)}}
	case DropMethod, TopicDropMethod:
		x.Body = e.Body
		x.Changes = []protocol.Change{{Delete: true}}
		if e.Method == DropMethod || e.Cluster >= upgrade.ListedSegments {
			x.Changes, err = s.drop(e.Key, a)
		}
	case protocol.DeleteMethod: // for one that a declared loss has left behind
		x.Changes, err = s.drop(e.Key, a)
		if err == nil && len(x.Changes) == 0 {
			err = protocol.Errorf(protocol.AppInvalid, "it is a segment that its log or topic lists; "+
				"trim the log, delete the key that owns it, or lower the topic's retention")
		}
	case redactMethod:
		x.Body = e.Body
		var q sweep
		if err = decode(e.Body, &q); err == nil {
			x.Changes, err = s.redact(q.redactions()...)
		}
	case TopicRedactMethod:
		x.Body = e.Body
		var all Erasures
		if err = decode(e.Body, &all); err == nil {
			x.Changes, err = s.rewrite(all.Apply)
		}
	case protocol.RestoreMethod:
		var result kinds.Restored
		result, x.Changes, err = s.restore(e, a)
		x.Body = []byte{byte(result)}
	default:
		err = protocol.Errorf(protocol.AppInvalid, "%s is a segment of a log; read the log at its key", e.Key)
	}
	return x, err
}

// store adds a page, in place of all that the key does not list. The segment may have those from
// another generation, or because a declared loss has set the key back.
func (s segment) store(m *messages.Message) (changes []protocol.Change) {
	r := binenc.NewReader(m.Body)
	generation, page, isNew := r.Number(), numbered(entriesPrefix, r.Number()), r.Byte() == 1
	for p := range s.pages.Under(entriesPrefix, "") {
		if p.Name > page {
			changes = append(changes, protocol.Change{Name: p.Name, Delete: true})
		}
	}
	if isNew || generation != s.generation {
		changes = []protocol.Change{{Delete: true},
			{Name: ownerPage, Data: append(binenc.AppendNumber(nil, generation), m.Origin.Name...)}}
	}
	return append(changes, protocol.Change{Name: page, Data: bytes.Clone(r.Rest())})
}

// askOwner asks the key of the log what it expects of the segment k.
func (s segment) askOwner(k protocol.Key, a Asker) (l listing, _ error) {
	if s.generation == 0 {
		return l, nil
	}
	owner := protocol.Key{Type: strings.TrimSuffix(k.Type, protocol.SegmentSuffix), Name: s.owner}
	if s.prefix == batchesPage {
		owner.Name, _, _ = strings.Cut(k.Name, "/")
	}
	answer, err := a.AskKey(protocol.Request{Key: owner, Method: listsMethod, Body: []byte(k.Name)})
	if err == nil {
		err = decode(answer, &l)
	}
	return l, err
}

// drop deletes the segment unless its key needs it. If the key comes to need it after its answer, the
// store or the restore that fills it runs after this turn.
func (s segment) drop(k protocol.Key, a Asker) ([]protocol.Change, error) {
	if l, err := s.askOwner(k, a); err != nil || l.Generation != 0 {
		return nil, err
	}
	return []protocol.Change{{Delete: true}}, nil
}

func (s segment) redact(all ...Redaction) ([]protocol.Change, error) {
	return s.rewrite(func(b *Batch) (bool, error) { return applyAll(all, b), nil })
}

// rewrite passes each batch to f, which reports whether it has changed it. It returns the pages that differ.
func (s segment) rewrite(f func(*Batch) (bool, error)) (changes []protocol.Change, _ error) {
	for p := range s.pages.Under(s.prefix, "") {
		batches, err := parsePage(p)
		if err != nil {
			return nil, err
		}
		hasChanged := false
		for i := range batches {
			isChanged, err := f(&batches[i])
			if err != nil {
				return nil, err
			}
			hasChanged = hasChanged || isChanged
		}
		if hasChanged {
			changes = append(changes, protocol.Change{Name: p.Name, Data: encodePage(p.Name, batches)})
		}
	}
	return changes, nil
}

// applyAll applies redactions, and reports whether b has changed.
func applyAll(all []Redaction, b *Batch) bool {
	return slices.ContainsFunc(all, func(r Redaction) bool { return r.apply(b) })
}

func encodePage(name string, batches []Batch) []byte {
	if name == batchesPage {
		return encode(encode(batches))
	}
	return encode(batches)
}

func parsePage(p *protocol.Page) (batches []Batch, err error) {
	data := p.Data
	if p.Name == batchesPage {
		data = nil // or it would be decoded into the page
		err = decode(p.Data, &data)
	}
	if err != nil || decode(data, &batches) != nil {
		return nil, kinds.Undecodable(p.Name, "the entries of a log")
	}
	return batches, nil
}

// restore gives the segment its saved entries if its key lists them. It keeps its own cursors of durable
// messages, because the key sends none of the saved messages.
func (s segment) restore(e *protocol.Execute, a Asker) (kinds.Restored, []protocol.Change, error) {
	pages, o, ok := kinds.ParseRestore(e.Body)
	if !ok {
		return 0, nil, protocol.Errorf(protocol.AppInvalid, "the message does not contain the pages of a snapshot")
	}
	saved := openSegment(protocol.NewPages(pages))
	l, err := saved.askOwner(e.Key, a)
	if err != nil || !saved.has(l) {
		return kinds.Skipped, nil, err
	}
	// If the key has kept its state, a sweep may have passed this segment since it was saved.
	redacted, err := saved.redact(l.Pending...)
	if err != nil {
		return 0, nil, err
	}
	want := kinds.PagesAfter(saved.pages.Each(), redacted)
	// The key's tail has the entries after the listed end too. No redaction would look for them here.
	maps.DeleteFunc(want, func(page string, _ []byte) bool {
		return strings.HasPrefix(page, entriesPrefix) && page >= numbered(entriesPrefix, l.End)
	})
	have := kinds.PagesAfter(s.pages.Each(), nil)
	differsOnlyInRedactions := s.has(l) && len(have) == len(want)
	if maps.EqualFunc(have, want, bytes.Equal) || differsOnlyInRedactions && !o.Overwrite {
		return kinds.Same, nil, nil
	}
	if o.DryRun {
		return kinds.Written, nil, nil
	}
	changes := []protocol.Change{{Delete: true}}
	for _, name := range slices.Sorted(maps.Keys(want)) {
		changes = append(changes, protocol.Change{Name: name, Data: want[name]})
	}
	return kinds.Written, changes, nil
}

// has reports whether the segment has the last entry that its key expects of it.
func (s segment) has(l listing) bool {
	b, exists := (&segmentReader{segment: s}).at(l.End - 1)
	return exists && b.End() == l.End && s.generation == l.Generation
}

// segmentReader decodes the pages of a segment as they are needed.
type segmentReader struct {
	segment
	batches []Batch // of one page
	err     error
}

// at returns the batch that has an offset.
func (r *segmentReader) at(offset uint64) (Batch, bool) {
	isDecoded := func() bool {
		return len(r.batches) > 0 && r.batches[0].Offset <= offset && offset < r.batches[len(r.batches)-1].End()
	}
	if !isDecoded() {
		var last *protocol.Page
		for p := range r.pages.Under(r.prefix, "") {
			if p.Name == batchesPage || p.Name <= numbered(entriesPrefix, offset) {
				last = p
			}
		}
		if last != nil {
			r.batches, r.err = parsePage(last)
		}
	}
	if !isDecoded() {
		return Batch{}, false
	}
	return cut(r.batches, offset)[0], true
}

// serveRead answers a redirect. The answer has no batches if the segment lacks the offset.
func (s segment) serveRead(e *protocol.Execute) ([]byte, error) {
	in := binenc.NewReader(e.Body)
	owner := in.Text() // permissions and interceptors have seen this name; see calls.Called
	var q redirect
	if err := decode(in.Rest(), &q); err != nil {
		return nil, err
	}
	var batches []Batch
	r := segmentReader{segment: s}
	if s.owner == owner && s.generation == q.Generation {
		batches = collect(r.at, q.Offset, q.Backward, maxReadBytes)
		batches = slices.DeleteFunc(batches, func(b Batch) bool { return b.Offset >= q.End })
	}
	isPaused := e.Delivery.IsPaused(strings.TrimSuffix(e.Key.Type, protocol.SegmentSuffix), owner)
	// This member may not know yet of a pause that the key's owner knows of.
	if len(batches) == 0 && (isPaused || e.Version < q.Version) {
		return nil, errNotRestored(q.Offset)
	}
	for i := range batches {
		applyAll(q.Pending, &batches[i])
	}
	return encode(batches), r.err
}

func errNotRestored(offset uint64) error {
	return protocol.Errorf(protocol.AppUnavailable, "the segment lacks offset %d while durable messages are paused; "+
		"finish the restore, or run: cluster messages resume", offset)
}
