package kinds

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"

	"chainmail/engine/core"
)

// While a prefix is watched, the changes of its keys are delivered to a feed, which gives them an
// order that survives member failures. The feed is itself a key, see feed.go. Delivery uses a
// transactional outbox: each change is committed together with its outbox entry.
//
//	page               content
//	@past.new/FEED     the header of the outbox for one feed, see type outbox
//	@past.old/FEED/N   a pending change: the previous content of the pages that it replaced
//	@past.due          empty; marks a key with pending changes. The sweep activates such a key
//	                   on each new owner, which notifies the feed
//
// The feed then fetches the pending changes. Each fetch acknowledges the changes that the feed
// already has, and those are removed from the outbox. So no change is lost or duplicated, even if
// members crash and messages are retried.

// outbox holds the changes of a key that one feed has not acknowledged yet.
type outbox struct {
	history
	feed  uint64
	acked core.Stamp // last change acknowledged by the feed; if below since, changes were dropped
}

const (
	outboxPrefix  = core.HistoryPrefix + ".new/"
	pendingPrefix = core.HistoryPrefix + ".old/"
	// outboxBytes is the maximum total size of a key's outboxes. It includes the part of the
	// history's budget that is given up while the key has feeds (see historyBytesWithOutbox).
	outboxBytes      = core.MaxOutboxBytes + historyBytes - historyBytesWithOutbox - 4<<10
	maxOutboxChanges = 8192 // maximum number of pending changes per feed
	renotifyEvery    = 64   // an unresponsive feed is notified again after this many changes
	// maxFeedStateBytes is the maximum size of a state that is stored in a feed. Watchers read a
	// larger state directly from its key. The largest value of type kv fits.
	maxFeedStateBytes = MaxValue + 4<<10
)

func outboxPage(feed uint64) string { return outboxPrefix + strconv.FormatUint(feed, 16) }

func outboxOf(state core.Pages, feed uint64) (n outbox, ok bool) {
	n.feed, n.name = feed, pendingPrefix+strconv.FormatUint(feed, 16)
	p, ok := state.Get(outboxPage(feed))
	if !ok {
		return n, false
	}
	r := newReader(p.Data)
	n.history, n.acked = r.history(n.name), r.stamp()
	return n, !r.Bad()
}

func (n *outbox) page() core.Change {
	return core.Change{Name: outboxPage(n.feed), Data: appendStamp(n.history.page().Data, n.acked)}
}

// hasFeed reports whether the key's changes are delivered to the feed with this id.
func hasFeed(e *core.Execute, id uint64) bool {
	return slices.ContainsFunc(e.Feeds, func(w core.Watched) bool { return w.ID == id })
}

// due reports whether the outbox has pending changes.
func (n *outbox) due() bool { return n.first < n.next }

// announce adds a change to the outbox of each of the key's feeds. names are the changed pages. It
// reports whether the feeds must be notified.
func announce(e *core.Execute, x *core.Executed, names []string) (tell bool) {
	for _, w := range e.Feeds {
		n, _ := outboxOf(e.State, w.ID)
		var replaced []byte
		if n.due() { // the previous state is only needed to rebuild earlier pending changes
			replaced = undoRecord(e.State, names)
		}
		n.add(e, x, replaced)
		// The first notification is enough, unless all copies of the feed were lost.
		tell = tell || (n.next-n.first)%renotifyEvery == 1
	}
	markDue(e, x, len(e.Feeds) > 0)
	return tell
}

// markDue sets or removes core.OutboxPage. It also deletes the outboxes of feeds that have ended,
// because their budget now belongs to the other feeds and the history.
func markDue(e *core.Execute, x *core.Executed, due bool) {
	if _, was := e.State.Get(core.OutboxPage); was != due {
		x.Changes = append(x.Changes, core.Change{Name: core.OutboxPage, Delete: !due})
	}
	for p := range e.State.Under(outboxPrefix, "") {
		if id, _ := strconv.ParseUint(p.Name[len(outboxPrefix):], 16, 64); !hasFeed(e, id) {
			for n, _ := outboxOf(e.State, id); n.due(); {
				x.Changes = append(x.Changes, n.drop(e.State))
			}
			x.Changes = append(x.Changes, core.Change{Name: p.Name, Delete: true})
		}
	}
}

// anyFeedBehind reports whether the key has pending changes for any feed other than except.
func anyFeedBehind(e *core.Execute, except uint64) bool {
	return slices.ContainsFunc(e.Feeds, func(w core.Watched) bool {
		n, _ := outboxOf(e.State, w.ID)
		return w.ID != except && n.due()
	})
}

// add appends a change to the outbox, and drops the oldest ones if a limit is exceeded. data is
// the previous content of the changed pages, see undoRecord.
func (n *outbox) add(e *core.Execute, x *core.Executed, data []byte) {
	name, maximum := n.changeName(n.next), uint64(outboxBytes/len(e.Feeds))
	// Reserve space for future changes: each needs at least an empty page.
	reserved := min((maxOutboxChanges-(n.next-n.first))*uint64(core.PageSize(name, nil)), maximum/2)
	if n.bytes+uint64(core.PageSize(name, data))+reserved > maximum {
		data = nil // earlier states are lost, but the feed still learns of the changes
	}
	size := uint64(core.PageSize(name, data))
	for n.due() && (n.next-n.first == maxOutboxChanges || n.bytes+size > maximum) {
		x.Changes = append(x.Changes, n.drop(e.State))
	}
	n.next++
	n.bytes += size
	x.Changes = append(x.Changes, core.Change{Name: name, Data: data}, n.page())
}

// Operations of core.OutboxMethod, in the first byte of the body.
const (
	readState  = iota // return the current state
	takeOutbox        // acknowledge changes, and return the pending ones
	awaitFeed         // wait until the feed has acknowledged the changes up to a stamp
)

// AppendRead encodes a core.OutboxMethod message that asks for the key's current state. ParseState
// decodes the answer.
func AppendRead(b []byte, feed uint64) []byte {
	return binary.AppendUvarint(append(b, readState), feed)
}

// AppendAwait encodes a core.OutboxMethod message that waits until the feed has all changes of the
// key up to upTo. The answer is empty if the wait times out.
func AppendAwait(b []byte, feed uint64, upTo core.Stamp) []byte {
	return appendStamp(binary.AppendUvarint(append(b, awaitFeed), feed), upTo)
}

// ReadsState reports whether a core.OutboxMethod message is read-only.
func ReadsState(body []byte) bool { return len(body) > 0 && body[0] != takeOutbox }

// someLost is a flag in the answer to takeOutbox: the outbox overflowed and dropped changes.
const someLost = 1

// appendTake encodes a core.OutboxMethod message that acknowledges the changes up to acked and
// fetches the later ones. The answer is empty if there are none. Otherwise it is one byte, 0 or
// someLost, followed by events for ParseEvents.
func appendTake(b []byte, feed uint64, acked core.Stamp) []byte {
	return appendStamp(binary.AppendUvarint(append(b, takeOutbox), feed), acked)
}

// RunOutbox handles a core.OutboxMethod message. It reports whether the feeds must be notified of
// pending changes.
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
		x.AppCode, x.Text = core.AppInvalid, fmt.Sprintf("the message of %d bytes names no feed", len(e.Body))
	case !hasFeed(e, feed):
		x.AppCode, x.Text = core.AppCompacted, fmt.Sprintf("changes of %s are not announced to feed %x any more; "+
			"watch without a token", e.Key, feed)
	case how == readState:
		x.Body, due = appendState(nil, e, known, n.due()), n.due() // notify again, in case the feed was lost
	case how == awaitFeed:
		if x.Waits = n.isBehind(e.State, r.stamp()); !x.Waits {
			x.Body = []byte{1}
		}
	case known:
		n.acknowledge(e, x, r.stamp())
		x.Body = n.appendPending(nil, e.State)
		markDue(e, x, n.due() || anyFeedBehind(e, feed))
	}
	return x, due
}

// State is the current state of a key, as read by a new prefix watcher.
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
	now := Event{Stamp: e.Stamp, Whole: true, Pages: (&pastState{state: e.State}).whole()}
	return now.append(append(b, flags))
}

// ParseState decodes the answer to AppendRead.
func ParseState(b []byte) (State, error) {
	r := newReader(b)
	flags := r.Byte()
	events, err := ParseEvents(r.Rest())
	if err != nil || r.Bad() || len(events) != 1 {
		return State{}, core.Errorf(core.AppInvalid, "cannot decode %d bytes as the state of a key", len(b))
	}
	return State{events[0], flags&stateChanged != 0, flags&stateDue != 0}, nil
}

// isBehind reports whether the outbox has a pending change at or before upTo.
func (n *outbox) isBehind(state core.Pages, upTo core.Stamp) bool {
	oldest, _ := state.Get(n.changeName(n.first))
	return n.due() && !upTo.Less(oldest.Stamp)
}

// acknowledge removes the changes up to acked, which the feed has received.
func (n *outbox) acknowledge(e *core.Execute, x *core.Executed, acked core.Stamp) {
	if !n.acked.Less(acked) {
		return
	}
	for n.isBehind(e.State, acked) {
		x.Changes = append(x.Changes, n.drop(e.State))
	}
	n.since, n.acked = maxStamp(n.since, acked), acked
	x.Changes = append(x.Changes, n.page())
}

// appendPending encodes the oldest pending changes as the answer to takeOutbox, see appendTake.
func (n *outbox) appendPending(b []byte, state core.Pages) []byte {
	if !n.due() {
		return b
	}
	b = appendBool(b, n.acked != n.since) // true is someLost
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
