package logs

import (
	"bytes"
	"cmp"
	"slices"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/messages"
	"chainmail/internal/binenc"
	"chainmail/internal/upgrade"
)

// The internal methods of logs, besides those of package protocol. All begin with protocol.ReadLogMethod. The
// reply to a durable message has the method of that message.
const (
	storeMethod  = "@log.store"                // body: the generation, the first offset, 1 for a new segment, and the batches
	DropMethod   = "@log.drop"                 // body and answer: a sweep
	redactMethod = "@log.redact"               // body and answer: a sweep
	listsMethod  = protocol.ListsSegmentMethod // body: the name of a segment; answer: a listing
	// OwnReadMethod is protocol.ReadSegmentMethod for the key's own handlers. It bypasses interceptors.
	OwnReadMethod = "@log.own"
)

// IsMethod reports whether RunKey or RunSegment runs a method.
func IsMethod(method string) bool { return strings.HasPrefix(method, protocol.ReadLogMethod) }

// listing is what a key expects of one of its segments. Its Generation is 0 if the key does not need it.
type listing struct {
	Generation uint64      `json:"Generation"`
	End        uint64      `json:"End"`
	Pending    []Redaction `json:"Pending"`
}

// write collects what logs add to one write of their key. It implements Pages.
type write struct {
	e        *protocol.Execute
	base     protocol.Pages
	changed  map[string][]byte // nil: removed
	changes  []protocol.Change // those that SetPage has made
	messages []messages.Message
}

// newWrite returns the pages of e's key as they are after some changes.
func newWrite(e *protocol.Execute, changes []protocol.Change) *write {
	w := &write{e: e, base: e.State, changed: map[string][]byte{}}
	for _, ch := range changes {
		if ch.Name == "" {
			w.base = protocol.Pages{}
			clear(w.changed)
		}
		w.changed[ch.Name] = ch.Data
	}
	return w
}

func (w *write) Page(name string) ([]byte, bool) {
	if data, isChanged := w.changed[name]; isChanged {
		return data, data != nil
	}
	return w.base.Data(name)
}

func (w *write) SetPage(name string, data []byte) {
	// Writing the same bounds again would wake watchers, and publish to change feeds.
	if old, _ := w.Page(name); !bytes.Equal(old, data) {
		w.changed[name] = data
		w.changes = append(w.changes, protocol.Change{Name: name, Data: data, Delete: data == nil})
	}
}

// Maintain completes the changes of a write for the logs that it changes or removes, and returns the messages
// that must be committed with them. It needs no definition of the type, because the owner's program may lack a log.
func Maintain(e *protocol.Execute, changes []protocol.Change, now func() due.Wall) ([]protocol.Change, []messages.Message) {
	var sent []messages.Message
	if e.Method == protocol.FetchMethod {
		changes, sent = handleReplies(e, changes)
	}
	fields := changedFields(e, changes)
	isRestored := e.Method == protocol.RestoreMethod && due.Deletes(changes)
	if len(fields) == 0 && !isRestored {
		return changes, sent
	}
	w := newWrite(e, changes)
	if isRestored {
		w.keepOnlyDrops(changes)
	}
	if isRestored && e.Cluster >= upgrade.ListedSegments {
		w.restorePartition(now())
	}
	for _, name := range fields {
		before, after := Open(newWrite(e, nil), name), Open(w, name)
		if isRestored && after.Generation != 0 {
			after.BeginGeneration(e, int64(now()))
			after.head.Waiting = len(after.head.Pending)
		}
		w.seal(after)
		w.startRedactions(after)
		// The calls of the key report a page that cannot be decoded. It must not fail a delete or a restore.
		if after.Save() == nil {
			w.dropUnlisted(before, after)
		}
	}
	return append(changes, w.changes...), append(sent, w.messages...)
}

// handleReplies replaces the replies of segments, which a write would queue for its own key, with their effects. In
// that queue, a reply could be behind a message whose Append waits for it.
func handleReplies(e *protocol.Execute, changes []protocol.Change) (_ []protocol.Change, sent []messages.Message) {
	var replies []messages.Message
	changes = slices.DeleteFunc(changes, func(ch protocol.Change) bool {
		if ch.Delete {
			return false
		}
		m, _, _ := messages.Parse(ch.Name, ch.Data)
		isReply := m.To == e.Key && IsMethod(m.Method)
		if isReply {
			replies = append(replies, m)
		}
		return isReply
	})
	for _, m := range replies {
		if w := newWrite(e, changes); w.handleReply(&m) == nil { // the calls of the key report the error
			changes = append(changes, w.changes...)
			sent = append(sent, w.messages...)
		}
	}
	return changes, sent
}

// changedFields returns the names of the logs whose heads a write changes. Other writes need no message: an append
// changes the head when it must seal, through fieldHead.Reserved.
func changedFields(e *protocol.Execute, changes []protocol.Change) (fields []string) {
	add := func(page string) {
		rest, isOfLog := strings.CutPrefix(page, protocol.LogPrefix)
		if !isOfLog {
			return
		}
		if field, element, _ := strings.Cut(rest, "/"); element == "" && !slices.Contains(fields, field) {
			fields = append(fields, field)
		}
	}
	for _, ch := range changes {
		add(ch.Name)
	}
	if due.Deletes(changes) {
		for p := range e.State.Under(protocol.LogPrefix, "") {
			add(p.Name)
		}
	}
	return fields
}

// keepOnlyDrops removes the messages of logs from a restored key. Its own would damage the restored segments,
// and the saved ones are of another generation. Only the drops that it had pending are sent again.
func (w *write) keepOnlyDrops(restored []protocol.Change) {
	isOfLog := func(method string) bool { // a partition notices that they are gone, and sends them again
		return IsMethod(method) || isTopicMessage(method) && w.e.Cluster >= upgrade.ListedSegments
	}
	for _, ch := range restored {
		if m, _, _ := messages.Parse(ch.Name, ch.Data); isOfLog(m.Method) {
			w.changes = append(w.changes, protocol.Change{Name: ch.Name, Delete: true})
		}
	}
	for p := range w.e.State.Under(protocol.MessagePrefix, "") {
		m, _, _ := messages.Parse(p.Name, p.Data)
		if _, isReplaced := w.changed[p.Name]; !isReplaced && isOfLog(m.Method) {
			w.changes = append(w.changes, protocol.Change{Name: p.Name, Delete: true})
		}
		if isOfLog(m.Method) && (m.Method == DropMethod || m.Method == TopicDropMethod) {
			w.messages = append(w.messages, m)
		}
	}
}

// seal sends the tail to a segment if it is large enough. A store cannot fail and cannot be discarded, so it is sent once.
func (w *write) seal(f *Field) {
	f.head.Reserved = nil
	if !f.mustSeal(w.e) {
		return
	}
	n, batches := f.Seal(Cursor(f.Generation, f.Tail.First()))
	body := binenc.AppendNumber(binenc.AppendNumber(nil, f.Generation), f.Tail.First())
	body = append(binenc.AppendBool(body, n == f.Segments.Next()), batches...)
	if f.err == nil {
		w.messages = append(w.messages, messages.Message{To: SegmentKey(w.e.Key, f.name, n), Method: storeMethod, Body: body,
			ReplyTo: storeMethod, Tag: f.SealTag})
	}
}

// RunKey runs a query or an import for the logs of a key. It needs only the pages, and does not load the actor.
func RunKey(e *protocol.Execute) (x *protocol.Executed, err error) {
	x, w := e.Outcome(), newWrite(e, nil)
	switch e.Method {
	case protocol.ReadLogMethod:
		x.Body, x.Waits, err = serveRead(w, e)
	case listsMethod:
		field, n := ParseSegmentName(string(e.Body))
		f := Open(w, field)
		if field == PartitionField {
			f = openPartition(w)
		}
		x.Body = encode(f.listing(n))
		err = f.err
	case protocol.ImportLogMethod:
		x.Body, err = w.runImport()
		x.Changes = w.changes
	default:
		err = protocol.Errorf(protocol.AppInvalid, "%s is not a log segment", e.Key)
	}
	return x, err
}

func (f *Field) listing(segment uint64) listing {
	s, isNeeded := f.Segments.At(segment)
	if target, _ := f.target(); f.SealTag != "" && segment == target {
		last, _ := f.Tail.At(f.Tail.First() + uint64(f.SealCount) - 1)
		s = Segment{End: last.End(), Generation: f.Generation}
		isNeeded = true
	}
	if !isNeeded {
		return listing{}
	}
	return listing{cmp.Or(s.Generation, topicGeneration), s.End, f.head.Pending}
}

// handleReply handles a segment's reply to a store, a drop or a redaction.
func (w *write) handleReply(m *messages.Message) error {
	field, n := ParseSegmentName(m.Origin.Name)
	f := Open(w, field)
	if m.Method == storeMethod {
		if f.Stored(m.Tag) {
			f.Trim(f.First)
		}
		return f.Save()
	}
	var s sweep
	if err := decode(m.Body, &s); err != nil {
		return err
	}
	switch {
	case m.Method == DropMethod && n > s.Last:
		w.sendSweep(DropMethod, field, n-1, s)
	case m.Method == DropMethod || s.Generation != f.Generation:
		// The drop has ended, or the segments that follow are those of another log.
	case !w.continueRedactions(f, s.redactions(), n):
		// Maintain finds the changed head, and starts the next sweep.
		f.head.Pending = slices.DeleteFunc(f.head.Pending, func(r Redaction) bool { return slices.Contains(s.redactions(), r) })
		return f.Save()
	}
	return f.err
}

func decode(body []byte, v any) error {
	if err := codec.CBOR.Unmarshal(body, v); err != nil {
		return protocol.Errorf(protocol.AppBadBody, "cannot decode %d bytes as a message about a log: %v", len(body), err)
	}
	return nil
}
