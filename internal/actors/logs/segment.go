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
)

// The pages of a segment. They are internal, so that only a read of the log shows them.
const (
	ownerPage     = "@owner"
	entriesPrefix = "@entries/"
)

// SegmentKey returns the key of segment n of a log.
func SegmentKey(owner protocol.Key, field string, n uint64) protocol.Key {
	return protocol.Key{Type: owner.Type + protocol.SegmentSuffix, Name: fmt.Sprintf("%s%s/%d", SegmentPrefix(owner.Name), field, n)}
}

// SegmentPrefix returns how the names of the segments of a key's logs begin. It is a hash, because the name
// of the key may have the maximum length already.
func SegmentPrefix(key string) string {
	sum := sha256.Sum256([]byte(key))
	return base64.RawURLEncoding.EncodeToString(sum[:16]) + "/"
}

func parseSegmentName(name string) (field string, n uint64) {
	_, name, _ = strings.Cut(name, "/")
	field, number, _ := strings.Cut(name, "/")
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
	generation uint64
	owner      string // the name of the key that has the log
}

func openSegment(pages protocol.Pages) segment {
	data, _ := pages.Data(ownerPage)
	r := binenc.NewReader(data)
	return segment{pages, r.Number(), string(r.Rest())}
}

// RunSegment runs a method of logs, or an operator's restore or delete, on a segment.
// m is the durable message that it runs, or nil.
func RunSegment(e *protocol.Execute, m *messages.Message, a Asker) (x *protocol.Executed, err error) {
	x, s := e.Outcome(), openSegment(e.State)
	switch e.Method {
	case protocol.ReadSegmentMethod, OwnReadMethod:
		x.Body, err = s.serveRead(e)
	case storeMethod:
		x.Changes = s.store(m)
	case dropMethod:
		x.Body = e.Body
		x.Changes, err = s.drop(e.Key, a)
	case protocol.DeleteMethod: // for one that a declared loss has left behind
		x.Changes, err = s.drop(e.Key, a)
		if err == nil && len(x.Changes) == 0 {
			err = protocol.Errorf(protocol.AppInvalid, "it is a segment of a log; trim the log, or delete the key that has it")
		}
	case redactMethod:
		x.Body = e.Body
		var q sweep
		if err = decode(e.Body, &q); err == nil {
			x.Changes, err = s.redact(q.Redaction)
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

func (s segment) redact(all ...Redaction) (changes []protocol.Change, _ error) {
	for p := range s.pages.Under(entriesPrefix, "") {
		batches, err := parsePage(p)
		if err != nil {
			return nil, err
		}
		if redactAll(batches, all) {
			changes = append(changes, protocol.Change{Name: p.Name, Data: encode(batches)})
		}
	}
	return changes, nil
}

// redactAll applies redactions, and reports whether a batch has changed.
func redactAll(batches []Batch, all []Redaction) (hasChanged bool) {
	for _, r := range all {
		for i := range batches {
			hasChanged = r.apply(&batches[i]) || hasChanged
		}
	}
	return hasChanged
}

func parsePage(p *protocol.Page) (batches []Batch, _ error) {
	if decode(p.Data, &batches) != nil {
		return nil, kinds.Undecodable(entriesPrefix, "the entries of a log")
	}
	return batches, nil
}

// restore gives the segment its saved entries if its key lists them. It keeps its own cursors of durable
// messages, because the key sends none of the saved messages.
func (s segment) restore(e *protocol.Execute, a Asker) (kinds.Restored, []protocol.Change, error) {
	pages, o, ok := kinds.ParseRestore(e.Body)
	if !ok {
		return 0, nil, protocol.Errorf(protocol.AppInvalid, "the message does not have the pages of a snapshot")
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
	maps.DeleteFunc(want, func(page string, _ []byte) bool { return page != ownerPage && page >= numbered(entriesPrefix, l.End) })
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
	_, exists := (&segmentReader{segment: s}).at(l.End - 1)
	return exists && s.generation == l.Generation
}

// segmentReader decodes the pages of a segment as they are needed.
type segmentReader struct {
	segment
	batches []Batch // of one page
	err     error
}

func (r *segmentReader) at(offset uint64) (Batch, bool) {
	isDecoded := func() bool { return len(r.batches) > 0 && offset-r.batches[0].Offset < uint64(len(r.batches)) }
	if !isDecoded() {
		var last *protocol.Page
		for p := range r.pages.Under(entriesPrefix, "") {
			if p.Name <= numbered(entriesPrefix, offset) {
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
	return r.batches[offset-r.batches[0].Offset], true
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
		return nil, protocol.Errorf(protocol.AppUnavailable, "the segment of a log lacks offset %d while durable messages "+
			"are paused; finish the restore, or run: cluster messages resume", q.Offset)
	}
	redactAll(batches, q.Pending)
	return encode(batches), r.err
}
