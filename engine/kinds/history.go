package kinds

import (
	"encoding/binary"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strconv"

	"chainmail/engine/core"
	"chainmail/internal/binenc"
)

// All types have core.WatchMethod, which returns the changes of a key since a stamp. The first
// such message starts the key's history, and Record adds each later change to it. The history is
// an undo log. It is stored in pages of the key, so it is committed with the changes and moves
// with the key:
//
//	page     content
//	@past    the header, see type history
//	@past/N  one change: the previous content of the pages that it replaced
//
// Earlier states are rebuilt by undoing changes, starting from the current state. The oldest
// changes are dropped when a limit is reached. The history is deleted once it has dropped changes
// made after the last watch request, because no watcher could resume from it any more. The engine
// also deletes it after an hour without a watcher.

const (
	// maxHistoryChanges and historyBytes bound the changes that a key keeps.
	maxHistoryChanges = 1024
	historyBytes      = core.MaxHistoryBytes - 4<<10
	changeBytes       = historyBytes - 1<<10
	// eventsBytes is a soft limit on the size of the events in one answer. Once it is exceeded,
	// the remaining events are left for the next request.
	eventsBytes = 256 << 10
)

// history is the header of a key's undo log, from which watchers get the changes that they have
// missed. It tells which changes the log still holds.
type history struct {
	since core.Stamp // every change after this one is kept
	alias core.Stamp // a later stamp for the same state as since; also valid as a resume token
	first uint64     // number of the oldest change that is kept
	next  uint64     // number of the next change
	asked uint64     // upper bound of next at the time of the last watch request
	bytes uint64     // total size of the pages that hold the changes
}

func (h *history) page() core.Change {
	b := appendStamp(appendStamp(nil, h.since), h.alias)
	for _, n := range [...]uint64{h.first, h.next, h.asked, h.bytes} {
		b = binary.AppendUvarint(b, n)
	}
	return core.Change{Name: core.HistoryPrefix, Data: b}
}

// historyOf decodes the header of the undo log that a key keeps for its watchers. ok is false if
// the key has no such log.
func historyOf(state core.Pages) (h history, ok bool) {
	data, ok := state.Data(core.HistoryPrefix)
	if !ok {
		return h, false
	}
	r := newReader(data)
	h = history{r.stamp(), r.stamp(), r.Number(), r.Number(), r.Number(), r.Number()}
	return h, !r.Bad()
}

func changeName(n uint64) string { return fmt.Sprintf("%s/%012x", core.HistoryPrefix, n) }

// changes returns the pages of the undo log for all writes after the given stamp, newest first.
func (h *history) changes(state core.Pages, from core.Stamp) (out []core.Page) {
	for n := h.next; n > h.first; n-- {
		p, _ := state.Get(changeName(n - 1))
		if !from.Less(p.Stamp) {
			break
		}
		out = append(out, p)
	}
	return out
}

// SchemaPage is the page that holds the schema version of a state. Watchers need it to decode the
// other pages. With schema version 0, it is stored only if the state has no other page, so that
// the key exists whatever its value is.
const SchemaPage = "@schema"

// SchemaVersion returns the schema version in which a state is stored.
func SchemaVersion(state core.Pages) int {
	data, _ := state.Data(SchemaPage)
	n, _ := strconv.Atoi(string(data))
	return n
}

// IsWatchedPage reports whether watchers of a key see the named page. They see the actor's own
// pages and its schema version, but no other internal page.
func IsWatchedPage(page string) bool { return !core.IsInternal(page) || page == SchemaPage }

// Record logs the changes that a message has made to a key, so that watchers can get them later.
// It adds an undo record to x.Changes, if the key keeps an undo log.
func Record(e *core.Execute, x *core.Executed) {
	if len(x.Changes) == 0 {
		return
	}
	if h, kept := historyOf(e.State); kept {
		if names := changedPages(e, x); len(names) > 0 {
			h.record(e, x, names)
		}
	}
}

// WatchedAfter returns the pages of a key that are visible to watchers, as they are after the
// changes in x. It returns nil and false if x changes none of them.
func WatchedAfter(e *core.Execute, x *core.Executed) (pages map[string][]byte, hasChanged bool) {
	if len(changedPages(e, x)) == 0 {
		return nil, false
	}
	pages = PagesAfter(e.State.Each(), x.Changes)
	maps.DeleteFunc(pages, func(name string, _ []byte) bool { return !IsWatchedPage(name) })
	return pages, true
}

// PagesAfter returns the pages of the actor's state that result from applying changes to some pages.
func PagesAfter(before iter.Seq[*core.Page], changes []core.Change) map[string][]byte {
	pages := map[string][]byte{}
	for p := range before {
		if core.IsStatePage(p.Name) {
			pages[p.Name] = p.Data
		}
	}
	for _, ch := range changes {
		switch {
		case ch.Name == "":
			clear(pages)
		case ch.Delete:
			delete(pages, ch.Name)
		case core.IsStatePage(ch.Name):
			pages[ch.Name] = ch.Data
		}
	}
	return pages
}

// changedPages returns the sorted names of the watcher-visible pages that a message has changed.
func changedPages(e *core.Execute, x *core.Executed) (names []string) {
	for _, ch := range x.Changes {
		switch {
		case ch.Name == "":
			for p := range e.State.Each() {
				if IsWatchedPage(p.Name) {
					names = append(names, p.Name)
				}
			}
		case IsWatchedPage(ch.Name):
			names = append(names, ch.Name)
		}
	}
	slices.Sort(names)
	return slices.Compact(names)
}

func (h *history) record(e *core.Execute, x *core.Executed, names []string) {
	name, data := changeName(h.next), undoRecord(e.State, names)
	drop := func() { x.Changes = append(x.Changes, h.drop(e.State)) }
	size := uint64(core.PageSize(name, data))
	for h.first < h.next && (h.next-h.first == maxHistoryChanges || h.bytes+size > historyBytes) {
		drop()
	}
	if h.first > h.asked { // no watcher could resume from this history, so delete it
		for h.first < h.next {
			drop()
		}
		x.Changes = append(x.Changes, core.Change{Name: core.HistoryPrefix, Delete: true})
		return
	}
	h.next++
	h.bytes += size
	x.Changes = append(x.Changes, core.Change{Name: name, Data: data}, h.page())
}

// drop evicts the oldest change from the undo log, and returns the page change that deletes its
// record.
func (h *history) drop(state core.Pages) core.Change {
	name := changeName(h.first)
	p, _ := state.Get(name)
	h.since = p.Stamp
	h.bytes -= uint64(core.PageSize(name, p.Data))
	h.first++
	return core.Change{Name: name, Delete: true}
}

// undoRecord encodes the undo record of a change: the named pages as they are in state. The result is
// empty if it would exceed changeBytes.
func undoRecord(state core.Pages, names []string) []byte {
	var b []byte
	for _, name := range names {
		p, had := state.Get(name)
		b = appendPage(b, name, p.Data, had)
		if len(b) > changeBytes {
			return nil
		}
	}
	return b
}

// appendPage encodes a page's name and data, for an undo record or a watch event. If its last
// argument is false, it encodes that the page does not exist.
func appendPage(b []byte, name string, data []byte, there bool) []byte {
	b = binenc.Append(b, name)
	if !there {
		return append(b, 0)
	}
	return append(binary.AppendUvarint(b, uint64(len(data))+1), data...)
}

func (r *reader) page() (name string, data []byte, there bool) {
	name = r.Text()
	if n := r.Number(); n > 0 {
		return name, r.Take(n - 1), !r.Bad()
	}
	return name, nil, false
}

// Event tells a watcher of one change of a key. It holds either the whole state after the change,
// or the difference from the previous event.
type Event struct {
	Stamp core.Stamp
	Whole bool              // Pages are the whole state
	Pages map[string][]byte // a nil value means that the page was removed
}

// Apply returns the state after the event, given the state before it. It does not modify state.
func (x *Event) Apply(state map[string][]byte) map[string][]byte {
	out := map[string][]byte{}
	if !x.Whole {
		maps.Copy(out, state)
	}
	maps.Copy(out, x.Pages)
	maps.DeleteFunc(out, func(_ string, data []byte) bool { return data == nil })
	return out
}

// AppendWatch encodes a watcher's request for the changes of a key after the given stamp. A zero
// stamp starts a watch and asks for the current state. If the argument have is true, the watcher
// has the state at that stamp, so the first event may be a difference.
func AppendWatch(b []byte, from core.Stamp, have bool) []byte {
	return appendStamp(appendBool(b, have), from)
}

// ParseEvents decodes the changes of a key from the answer to a watch request. It returns no
// events if the request timed out without a change.
func ParseEvents(b []byte) (out []Event, err error) {
	r := newReader(b)
	for r.More() {
		x := Event{Stamp: r.stamp(), Whole: r.Byte() == 1, Pages: map[string][]byte{}}
		for n := r.Number(); n > 0 && !r.Bad(); n-- {
			name, data, there := r.page()
			if there {
				data = nonNil(data)
			}
			x.Pages[name] = data
		}
		out = append(out, x)
	}
	if r.Bad() {
		return nil, core.Errorf(core.AppInvalid, "cannot decode %d bytes as events", len(b))
	}
	return out, nil
}

func (x *Event) append(b []byte) []byte {
	b = binary.AppendUvarint(appendBool(appendStamp(b, x.Stamp), x.Whole), uint64(len(x.Pages)))
	for _, name := range slices.Sorted(maps.Keys(x.Pages)) {
		b = appendPage(b, name, x.Pages[name], x.Pages[name] != nil)
	}
	return b
}

// pastState is an earlier state of a key: the current state with some changes undone.
type pastState struct {
	state core.Pages
	undo  map[string][]byte // earlier content of the pages that differ; nil value: did not exist
}

func (p *pastState) get(name string) []byte {
	if data, ok := p.undo[name]; ok {
		return data
	}
	if page, ok := p.state.Get(name); ok {
		return nonNil(page.Data)
	}
	return nil
}

// nonNil turns nil into an empty slice, because nil stands for a page that does not exist.
func nonNil(data []byte) []byte {
	if data == nil {
		return []byte{}
	}
	return data
}

// whole returns all pages of the earlier state that watchers see.
func (p *pastState) whole() map[string][]byte {
	out := map[string][]byte{}
	for page := range p.state.Each() {
		if IsWatchedPage(page.Name) {
			out[page.Name] = nonNil(page.Data)
		}
	}
	maps.Copy(out, p.undo)
	maps.DeleteFunc(out, func(_ string, data []byte) bool { return data == nil })
	return out
}

// RunWatch answers a watcher of one key: with the current state, or with the changes after the
// watcher's stamp.
func RunWatch(e *core.Execute) *core.Executed {
	x := &core.Executed{Activation: e.Activation, Seq: e.Seq}
	r := newReader(e.Body)
	have, from := r.Byte() == 1, r.stamp()
	h, kept := historyOf(e.State)
	switch {
	case r.Bad() || r.More():
		x.AppCode, x.Text = core.AppInvalid, fmt.Sprintf("the message of %d bytes has no stamp", len(e.Body))
		return x
	case from.IsZero():
		if !kept { // earlier stamps are invalid: the key may have been garbage-collected since
			h = history{since: e.Next}
			x.Changes = append(x.Changes, h.page())
		}
		now := Event{Stamp: h.newest(e.State), Whole: true, Pages: (&pastState{state: e.State}).whole()}
		h.recordWatcher(x)
		x.Body = now.append(nil)
		return x
	case !kept && from == e.Stamp, (!kept || from.Less(h.since)) && lastWrite(e, from):
		h, x.Waits = history{since: from, alias: h.since}, true
		x.Changes = append(x.Changes, h.page())
		return x
	case !kept || !h.includes(e, from):
		return compacted(e, x, from)
	}
	h.recordWatcher(x)
	events, ok := h.after(e.State, from, have)
	if !ok {
		x.Changes = nil
		return compacted(e, x, from)
	}
	for _, event := range events {
		if x.Body = event.append(x.Body); len(x.Body) > eventsBytes {
			break
		}
	}
	x.Waits = len(events) == 0
	return x
}

// newest returns the stamp of the last change in the undo log. If the log is empty, it returns the
// stamp at which the log begins.
func (h *history) newest(state core.Pages) core.Stamp {
	if p, ok := state.Get(changeName(h.next - 1)); ok && h.next > h.first {
		return p.Stamp
	}
	return h.since
}

// includes reports whether a watcher can resume from stamp: the key certainly had a state with
// that stamp, and all later changes are kept. It is not enough that the stamp is in the right
// range. It may belong to a write that was declared lost, or come from another cluster. Within one
// epoch, though, a stamp implies all lower ones.
func (h *history) includes(e *core.Execute, stamp core.Stamp) bool {
	covers := func(s core.Stamp) bool { return s.Epoch == stamp.Epoch && stamp.Seq <= s.Seq }
	if stamp.Less(h.since) {
		return false
	}
	if stamp == h.since || stamp == h.alias || covers(e.Stamp) {
		return true
	}
	for n := h.next; n > h.first; n-- {
		p, _ := e.State.Get(changeName(n - 1))
		if covers(p.Stamp) || p.Stamp.Less(stamp) {
			return covers(p.Stamp)
		}
	}
	return false
}

// lastWrite reports whether stamp belongs to the write that set the current value of a kv or
// counter key, so that a watcher at that stamp has missed nothing. The key itself may have a later
// stamp, for example from a new activation. For other types it returns false: they have several
// pages, and a removed page leaves no stamp.
func lastWrite(e *core.Execute, stamp core.Stamp) bool {
	page, builtin := map[string]string{KV: valuePage, Counter: countPage}[e.Key.Type]
	p, ok := e.State.Get(page)
	return builtin && ok && p.Stamp == stamp
}

// recordWatcher notes that a watcher is still active, so that the key's undo log is not deleted as
// long as that watcher can resume from it.
func (h *history) recordWatcher(x *core.Executed) {
	if h.next > h.asked {
		h.asked = h.next + (h.next-h.first)/2 // overestimate, so that few watch requests cause a write
		x.Changes = append(x.Changes, h.page())
	}
}

// compacted fails a watch request because the key no longer has all changes after the watcher's
// stamp. It sets the error in x, and returns x.
func compacted(e *core.Execute, x *core.Executed, from core.Stamp) *core.Executed {
	x.AppCode = core.AppCompacted
	x.Text = fmt.Sprintf("%s does not know all of its changes after %s: it keeps only the last ones, none from before its first "+
		"watcher, and none that were lost; watch it without a stamp, the first event then has the present state", e.Key, from.String())
	return x
}

// after returns the events that a watcher at the given stamp has missed, oldest first. It rebuilds
// them by undoing changes, starting from the current state. Unless the argument have is true, the
// first event holds the whole state. ok is false if an undo record was too large to be kept, so
// that the states before it are lost.
func (h *history) after(state core.Pages, from core.Stamp, have bool) (out []Event, ok bool) {
	changes := h.changes(state, from)
	at := pastState{state: state, undo: map[string][]byte{}}
	for i, p := range changes {
		x := Event{Stamp: p.Stamp}
		switch oldest := i == len(changes)-1; {
		case oldest && (len(p.Data) == 0 || !have):
			x.Whole, x.Pages = true, at.whole()
		case len(p.Data) == 0:
			return nil, false
		default:
			x.Pages = at.back(p.Data)
		}
		out = append(out, x)
	}
	slices.Reverse(out)
	return out, true
}

// back undoes one change, given its undo record. It returns the changed pages as they were after
// the change.
func (p *pastState) back(change []byte) map[string][]byte {
	after := map[string][]byte{}
	for r := newReader(change); r.More(); {
		name, data, there := r.page()
		after[name] = p.get(name)
		if p.undo[name] = nil; there {
			p.undo[name] = nonNil(data)
		}
	}
	return after
}
