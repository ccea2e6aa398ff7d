package kinds

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"

	"chainmail/engine/core"
)

// If somebody watches all keys with a prefix, the changes of these keys go to a feed, in an order that
// survives all members. The feed is a key too, see feed.go. A change and the fact that the feed lacks
// it are committed together:
//
//	page               what it holds
//	@past.new/FEED     see outbox
//	@past.old/FEED/N   a change that the feed lacks: the pages that it has replaced
//	@past.due          nothing; the key has such changes. The sweep activates it at each new owner,
//	                   which tells the feed
//
// The feed then takes the changes. Each time it says which ones it has, and these are removed here. So
// nothing is lost and nothing comes twice, whoever dies and whatever is repeated.

// outbox is what one feed lacks of the changes of a key.
type outbox struct {
	history
	feed uint64
	told core.Stamp // the feed has all changes up to this one; lower than since: some are lost
}

const (
	outboxPrefix = core.HistoryPrefix + ".new/"
	lackedPrefix = core.HistoryPrefix + ".old/"
	// outboxBytes bounds what all feeds together lack of a key. It includes room of the history.
	outboxBytes      = core.MaxOutboxBytes + historyBytes - historyBytesWithOutbox - 4<<10
	maxOutboxChanges = 8192 // changes that one feed may lack
	tellAgain        = 64   // a feed that takes nothing is told again after so many changes
	// maxFeedStateBytes is the size of the largest state that a feed takes. Watchers read a larger one from its
	// key. There is room for the largest value of type kv.
	maxFeedStateBytes = MaxValue + 4<<10
)

func outboxPage(feed uint64) string { return outboxPrefix + strconv.FormatUint(feed, 16) }

func outboxOf(state core.Pages, feed uint64) (n outbox, ok bool) {
	n.feed, n.name = feed, lackedPrefix+strconv.FormatUint(feed, 16)
	p, ok := state.Get(outboxPage(feed))
	if !ok {
		return n, false
	}
	r := newReader(p.Data)
	n.history, n.told = r.history(n.name), r.stamp()
	return n, !r.Bad()
}

func (n *outbox) page() core.Change {
	return core.Change{Name: outboxPage(n.feed), Data: appendStamp(n.history.page().Data, n.told)}
}

// feeds reports whether changes are announced to a feed.
func feeds(e *core.Execute, id uint64) bool {
	return slices.ContainsFunc(e.Feeds, func(w core.Watched) bool { return w.ID == id })
}

func (n *outbox) due() bool { return n.first < n.next }

// announce adds a change to what the feeds of its key lack. names are the changed pages. It reports
// whether the feeds must be told.
func announce(e *core.Execute, x *core.Executed, names []string) (tell bool) {
	for _, w := range e.Feeds {
		n, _ := outboxOf(e.State, w.ID)
		var replaced []byte
		if n.due() { // otherwise nobody needs the state before
			replaced = before(e.State, names)
		}
		n.add(e, x, replaced)
		// Once is enough, unless all copies of the feed were lost.
		tell = tell || (n.next-n.first)%tellAgain == 1
	}
	markDue(e, x, len(e.Feeds) > 0)
	return tell
}

// markDue sets or removes core.DuePage. It also removes the pages of feeds that have ended, because
// other feeds and the history may use their room now.
func markDue(e *core.Execute, x *core.Executed, due bool) {
	if _, was := e.State.Get(core.DuePage); was != due {
		x.Changes = append(x.Changes, core.Change{Name: core.DuePage, Delete: !due})
	}
	for p := range e.State.Under(outboxPrefix, "") {
		if id, _ := strconv.ParseUint(p.Name[len(outboxPrefix):], 16, 64); !feeds(e, id) {
			for n, _ := outboxOf(e.State, id); n.due(); {
				x.Changes = append(x.Changes, n.drop(e.State))
			}
			x.Changes = append(x.Changes, core.Change{Name: p.Name, Delete: true})
		}
	}
}

// anyFeedBehind reports whether a feed other than the given one lacks changes of a key.
func anyFeedBehind(e *core.Execute, except uint64) bool {
	return slices.ContainsFunc(e.Feeds, func(w core.Watched) bool {
		n, _ := outboxOf(e.State, w.ID)
		return w.ID != except && n.due()
	})
}

// add adds a change. data has the pages that it replaces.
func (n *outbox) add(e *core.Execute, x *core.Executed, data []byte) {
	name, maximum := n.changeName(n.next), uint64(outboxBytes/len(e.Feeds))
	// Each further change needs room for an empty page.
	reserved := min((maxOutboxChanges-(n.next-n.first))*uint64(core.PageSize(name, nil)), maximum/2)
	if n.bytes+uint64(core.PageSize(name, data))+reserved > maximum {
		data = nil // the states before this one are lost, but not the fact that there were changes
	}
	size := uint64(core.PageSize(name, data))
	for n.due() && (n.next-n.first == maxOutboxChanges || n.bytes+size > maximum) {
		x.Changes = append(x.Changes, n.drop(e.State))
	}
	n.next++
	n.bytes += size
	x.Changes = append(x.Changes, core.Change{Name: name, Data: data}, n.page())
}

// Requests of core.OutboxMethod.
const (
	readState  = iota // the present state
	takeOutbox        // the changes that the feed lacks
	awaitFeed         // nothing, as soon as the feed has certain changes
)

// AppendRead encodes a message of core.OutboxMethod that asks for the present state. ParseState decodes
// the answer.
func AppendRead(b []byte, feed uint64) []byte {
	return binary.AppendUvarint(append(b, readState), feed)
}

// AppendAwait encodes a message of core.OutboxMethod that waits until the feed has all changes up to a
// stamp. The answer is empty if that takes too long.
func AppendAwait(b []byte, feed uint64, upTo core.Stamp) []byte {
	return appendStamp(binary.AppendUvarint(append(b, awaitFeed), feed), upTo)
}

// ReadsState reports whether a message of core.OutboxMethod only reads.
func ReadsState(body []byte) bool { return len(body) > 0 && body[0] != takeOutbox }

// someLost tells a feed that a key had no room for all changes that the feed lacks.
const someLost = 1

// appendTake encodes a message of core.OutboxMethod. The feed has the changes up to told. The answer has
// those after them: a byte that may be someLost, and the rest as for ParseEvents.
func appendTake(b []byte, feed uint64, told core.Stamp) []byte {
	return appendStamp(binary.AppendUvarint(append(b, takeOutbox), feed), told)
}

// RunOutbox runs a message with core.OutboxMethod. It reports whether the feeds must be told that they
// lack something.
func RunOutbox(e *core.Execute) (x *core.Executed, due bool) {
	x = &core.Executed{Activation: e.Activation, Seq: e.Seq}
	if len(e.Body) == 0 {
		due = anyFeedBehind(e, 0)
		markDue(e, x, due)
		return x, due
	}
	r := newReader(e.Body)
	how, feed := r.Byte(), r.Number()
	n, known := outboxOf(e.State, feed)
	switch {
	case r.Bad() || how > awaitFeed:
		x.AppCode, x.Text = BadRequest, fmt.Sprintf("the message of %d bytes names no feed", len(e.Body))
	case !feeds(e, feed):
		x.AppCode, x.Text = PastGone, fmt.Sprintf("changes of %s are not announced to feed %x any more; watch without a token", e.Key, feed)
	case how == readState:
		x.Body, due = appendState(nil, e, known, n.due()), n.due() // a feed that was lost does not know
	case how == awaitFeed:
		if x.Waits = n.isBehind(e.State, r.stamp()); !x.Waits {
			x.Body = []byte{1}
		}
	case known:
		n.acknowledge(e, x, r.stamp())
		x.Body = n.appendLacked(nil, e.State)
		markDue(e, x, n.due() || anyFeedBehind(e, feed))
	}
	return x, due
}

// State is the present state of a key, for a watcher that begins.
type State struct {
	Event
	changed bool // the feed has changes of the key, or will get them
	Due     bool // the feed may lack changes up to this state, see AppendAwait
}

// Bits of the first byte of a State.
const (
	stateChanged = 1 << iota
	stateDue
)

func appendState(b []byte, e *core.Execute, changed, due bool) []byte {
	var flags byte
	if changed {
		flags |= stateChanged
	}
	if due {
		flags |= stateDue
	}
	now := Event{Stamp: e.Stamp, Whole: true, Pages: (&past{state: e.State}).whole()}
	return now.append(append(b, flags))
}

// ParseState decodes the answer to AppendRead.
func ParseState(b []byte) (State, error) {
	r := newReader(b)
	flags := r.Byte()
	events, err := ParseEvents(r.Rest())
	if err != nil || r.Bad() || len(events) != 1 {
		return State{}, appErr(Internal, "cannot decode %d bytes as the state of a key", len(b))
	}
	return State{events[0], flags&stateChanged != 0, flags&stateDue != 0}, nil
}

// isBehind reports whether the feed lacks a change up to a stamp.
func (n *outbox) isBehind(state core.Pages, upTo core.Stamp) bool {
	oldest, _ := state.Get(n.changeName(n.first))
	return n.due() && !upTo.Less(oldest.Stamp)
}

// acknowledge removes the changes that the feed has.
func (n *outbox) acknowledge(e *core.Execute, x *core.Executed, told core.Stamp) {
	if !n.told.Less(told) {
		return
	}
	for n.isBehind(e.State, told) {
		x.Changes = append(x.Changes, n.drop(e.State))
	}
	n.since, n.told = higher(n.since, told), told
	x.Changes = append(x.Changes, n.page())
}

// appendLacked encodes the oldest changes that the feed lacks, see appendTake.
func (n *outbox) appendLacked(b []byte, state core.Pages) []byte {
	if !n.due() {
		return b
	}
	if n.told == n.since {
		b = append(b, 0)
	} else {
		b = append(b, someLost)
	}
	events, _ := n.after(state, n.since, false)
	big := false
	for _, event := range events {
		if big = stateSize(event.Pages) > maxFeedStateBytes || big && !event.Whole; big {
			event = Event{Stamp: event.Stamp, Whole: true, Lost: true}
		}
		if b = event.append(b); len(b) > eventsBytes {
			break
		}
	}
	return b
}

func stateSize(pages map[string][]byte) (n int) {
	for name, data := range pages {
		n += core.PageSize(name, data)
	}
	return n
}
