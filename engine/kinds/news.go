package kinds

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"
	"strconv"

	"chainmail/engine/core"
)

// If somebody watches all keys with a prefix, the changes of these keys go to a feed, in an order that
// survives all members. The feed is a key too, see feed.go. A change and the fact that the feed lacks
// it are committed together:
//
//	page               what it holds
//	@past.new/FEED     see news
//	@past.old/FEED/N   a change that the feed lacks: the pages that it has replaced
//	@past.due          nothing; the key has such changes. Its activation goes on wherever the key is,
//	                   and tells the feed
//
// The feed then takes the changes. Each time it says which ones it has, and these are removed here. So
// nothing is lost and nothing comes twice, whoever dies and whatever is repeated.

// news is what one feed lacks of the changes of a key.
type news struct {
	history
	feed uint64
	told core.Stamp // the feed has all changes up to this one; lower than since: some are lost
	at   core.Stamp // position in the feed behind these changes
}

const (
	newsPrefix   = core.HistoryPrefix + ".new/"
	lackedPrefix = core.HistoryPrefix + ".old/"
	newsBytes    = core.MostNews + historyBytes - besideNews - 4<<10
	newsMost     = 8192 // changes that one feed may lack
	// newsState is the size of the largest state that a feed takes. Watchers read a larger one from its
	// key. There is room for the largest value of type kv.
	newsState = MaxValue + 4<<10
)

func newsPage(feed uint64) string { return newsPrefix + strconv.FormatUint(feed, 16) }

func newsOf(state core.Pages, feed uint64) (n news, ok bool) {
	n.feed, n.name = feed, lackedPrefix+strconv.FormatUint(feed, 16)
	p, ok := state.Get(newsPage(feed))
	if !ok {
		return n, false
	}
	r := newReader(p.Data)
	n.history, n.told, n.at = r.history(n.name), r.stamp(), r.stamp()
	return n, !r.Bad()
}

func (n *news) page() core.Change {
	return core.Change{Name: newsPage(n.feed), Data: appendStamp(appendStamp(n.history.page().Data, n.told), n.at)}
}

// feeds reports whether changes are announced to a feed.
func feeds(e *core.Execute, id uint64) bool {
	return slices.ContainsFunc(e.Feeds, func(w core.Watched) bool { return w.ID == id })
}

func (n *news) due() bool { return n.first < n.next }

// announce adds a change to what the feeds of its key lack. names are the changed pages. It reports
// whether the feeds must be told, because one of them had all changes until now.
func announce(e *core.Execute, x *core.Executed, names []string) (tell bool) {
	for _, w := range e.Feeds {
		n, known := newsOf(e.State, w.ID)
		tell = tell || !n.due()
		if known {
			n.add(e, x, before(e.State, names))
		} else {
			n.begin(e, x, names)
		}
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
	for p := range e.State.Under(newsPrefix, "") {
		if id, _ := strconv.ParseUint(p.Name[len(newsPrefix):], 16, 64); !feeds(e, id) {
			for n, _ := newsOf(e.State, id); n.due(); {
				x.Changes = append(x.Changes, n.drop(e.State))
			}
			x.Changes = append(x.Changes, core.Change{Name: p.Name, Delete: true})
		}
	}
}

// lacking reports whether a feed other than the given one lacks changes of a key.
func lacking(e *core.Execute, except uint64) bool {
	return slices.ContainsFunc(e.Feeds, func(w core.Watched) bool {
		n, _ := newsOf(e.State, w.ID)
		return w.ID != except && n.due()
	})
}

// begin adds the first change of a key of which the feed and its watchers know nothing. For them,
// the key had no state before.
func (n *news) begin(e *core.Execute, x *core.Executed, changed []string) {
	names := slices.AppendSeq(slices.Clone(changed), maps.Keys((&past{state: e.State}).whole()))
	slices.Sort(names)
	n.add(e, x, before(core.Pages{}, slices.Compact(names)))
}

// add adds a change. data has the pages that it replaces.
func (n *news) add(e *core.Execute, x *core.Executed, data []byte) {
	name, most := n.changeName(n.next), uint64(newsBytes/len(e.Feeds))
	if n.bytes+uint64(core.PageSize(name, data)) > most {
		data = nil // the states before this one are lost, but not the fact that there were changes
	}
	size := uint64(core.PageSize(name, data))
	for n.due() && (n.next-n.first == newsMost || n.bytes+size > most) {
		x.Changes = append(x.Changes, n.drop(e.State))
	}
	n.next++
	n.bytes += size
	x.Changes = append(x.Changes, core.Change{Name: name, Data: data}, n.page())
}

// Requests of core.NewsMethod.
const (
	readState = iota // the state that the feed knows
	takeNews         // the changes that the feed lacks
)

// AppendRead encodes a message of core.NewsMethod that asks for the state of a key at the last change
// that the feed has. ParseState decodes the answer.
func AppendRead(b []byte, feed uint64) []byte {
	return binary.AppendUvarint(append(b, readState), feed)
}

// ReadsState reports whether a message of core.NewsMethod only reads.
func ReadsState(body []byte) bool { return len(body) > 0 && body[0] == readState }

// someLost tells a feed that a key had no room for all changes that the feed lacks.
const someLost = 1

// appendTake encodes a message of core.NewsMethod. The feed has the changes up to told, and at is the
// position behind them. The answer has the changes after these: a byte that may be someLost, and
// the rest as for ParseEvents.
func appendTake(b []byte, feed uint64, told, at core.Stamp) []byte {
	return appendStamp(appendStamp(binary.AppendUvarint(append(b, takeNews), feed), told), at)
}

// RunNews runs a message with core.NewsMethod. It reports whether the feeds must be told that they
// lack something.
func RunNews(e *core.Execute) (x *core.Executed, due bool) {
	x = &core.Executed{Activation: e.Activation, Seq: e.Seq}
	if len(e.Body) == 0 {
		due = lacking(e, 0)
		markDue(e, x, due)
		return x, due
	}
	r := newReader(e.Body)
	how, feed := r.Byte(), r.Number()
	n, known := newsOf(e.State, feed)
	switch {
	case r.Bad() || how > takeNews:
		x.AppCode, x.Text = BadRequest, fmt.Sprintf("the message of %d bytes names no feed", len(e.Body))
	case !feeds(e, feed):
		x.AppCode, x.Text = PastGone, fmt.Sprintf("changes of %s are not announced to feed %x any more; watch without a token", e.Key, feed)
	case how == readState && known:
		n.read(e, x)
	case how == readState:
		n.readFirst(e, x)
	case known:
		n.acknowledge(e, x, r.stamp(), r.stamp())
		x.Body = n.appendLacked(nil, e.State)
		markDue(e, x, n.due() || lacking(e, feed))
	}
	return x, false
}

// State is the state of a key after the last change that its feed has.
type State struct {
	Event
	at core.Stamp // the position in the feed behind that change
}

// ParseState decodes the answer to AppendRead.
func ParseState(b []byte) (State, error) {
	r := newReader(b)
	at := r.stamp()
	events, err := ParseEvents(r.Rest())
	if err != nil || r.Bad() || len(events) != 1 {
		return State{}, appErr(Internal, "cannot decode %d bytes as the state of a key", len(b))
	}
	return State{events[0], at}, nil
}

// read answers with the state before the changes that the feed lacks.
func (n *news) read(e *core.Execute, x *core.Executed) {
	at := past{state: e.State, undo: map[string][]byte{}}
	for _, p := range n.changes(e.State, n.since) {
		if len(p.Data) == 0 {
			x.Waits = true // until the feed has the change
			return
		}
		at.back(p.Data)
	}
	then := Event{Stamp: n.since, Whole: true, Pages: at.whole()}
	x.Body = then.append(appendStamp(nil, n.at))
}

// readFirst is read for a key that has not changed since its feed began, or that was forgotten.
func (n *news) readFirst(e *core.Execute, x *core.Executed) {
	n.since, n.told = e.Next, e.Next
	n.read(e, x)
	x.Changes = append(x.Changes, n.page())
	markDue(e, x, lacking(e, 0))
}

// acknowledge removes the changes up to told, which the feed has before the position at.
func (n *news) acknowledge(e *core.Execute, x *core.Executed, told, at core.Stamp) {
	if !n.told.Less(told) {
		return
	}
	for n.due() {
		if p, _ := e.State.Get(n.changeName(n.first)); told.Less(p.Stamp) {
			break
		}
		x.Changes = append(x.Changes, n.drop(e.State))
	}
	n.since, n.told, n.at = higher(n.since, told), told, at
	x.Changes = append(x.Changes, n.page())
}

// appendLacked encodes the oldest changes that the feed lacks, see appendTake.
func (n *news) appendLacked(b []byte, state core.Pages) []byte {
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
		if big = stateSize(event.Pages) > newsState || big && !event.Whole; big {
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
