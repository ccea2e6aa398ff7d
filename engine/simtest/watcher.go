package simtest

import (
	"encoding/binary"
	"slices"
	"strings"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
)

// watcher is a simulated client that watches one key at a time, through random members. It checks
// that it sees every write exactly once and in order.
type watcher struct {
	s     *Sim
	at    *watched
	pages map[string][]byte // state after the last event; nil: request the full state
	last  bool              // the current call began after all client calls had ended
	floor core.Stamp        // newest acknowledged stamp when the current call began
	done  bool
}

// watched is the history that a watcher has observed for one key, without interruption.
type watched struct {
	key    core.Key
	events []seenEvent
	until  core.Stamp // events must include all acknowledged writes between the first one and this stamp
}

type seenEvent struct {
	stamp core.Stamp
	state string
}

// watchPause is the maximum pause of a watcher between two calls.
const watchPause = 2 * time.Second

func (s *Sim) watch() {
	for range s.o.Load.Watchers {
		w := &watcher{s: s}
		s.watchers = append(s.watchers, w)
		w.begin()
		w.next(0)
	}
}

// clientCallsOpen reports whether a call is open that is neither a watcher's nor for durable messages.
func (s *Sim) clientCallsOpen() bool {
	for _, o := range s.calls {
		if o.watcher == nil && o.then == nil {
			return true
		}
	}
	return false
}

// begin starts a new watch on a random key, which may be the same as before.
func (w *watcher) begin() {
	c := &w.s.checks
	w.at, w.pages = &watched{key: c.pick(w.s.rand.IntN(w.s.o.Load.Keys)).key}, nil
	c.watched = append(c.watched, w.at)
}

func (w *watcher) next(pause time.Duration) {
	s := w.s
	s.after(pause, func() {
		h := s.anyUp()
		if h == nil {
			w.next(tickEvery)
			return
		}
		w.last = s.calm && s.now > s.healed.Add(loadAfterHeal) && !s.clientCallsOpen()
		w.floor = s.checks.keys[w.at.key].newest
		s.invoke(h, &op{key: w.at.key, method: core.WatchMethod, watcher: w}, s.o.Load.Limit)
	})
}

func (w *watcher) message() []byte {
	var from core.Stamp
	if n := len(w.at.events); n > 0 {
		from = w.at.events[n-1].stamp
	}
	return kinds.AppendWatch(nil, from, w.pages != nil)
}

// answered handles the reply to a watch call. A failed call is simply retried, so its outcome does
// not matter.
func (w *watcher) answered(r core.Result) {
	s := w.s
	switch {
	case r.Code == core.CodeApp && r.AppCode == core.AppCompacted:
		s.reach("compacted")
		if !w.mayHaveCompacted() {
			s.fail("a watcher of %s was told that the history is compacted: %s", w.at.key, r.Text)
		}
		w.begin()
		w.next(0)
		return
	case r.Code == core.CodeApp:
		s.fail("watching %s failed: %s", w.at.key, r.Text)
		return
	case r.Code == core.CodeOverloaded && s.calm:
		// Back off as real watchers do. Otherwise the retries alone can exhaust a tiny limit
		// forever.
		w.next(s.between(tickEvery, watchPause))
		return
	case r.Code != core.CodeOK:
		w.next(tickEvery)
		return
	}
	events, err := kinds.ParseEvents(r.Body)
	if err != nil {
		s.fail("%v", err)
	}
	for _, e := range events {
		w.sees(e)
	}
	if w.last && len(events) == 0 {
		w.at.until = higher(w.at.until, w.floor)
		w.done = true
		return
	}
	switch {
	case s.calm:
		w.next(0)
	case s.chance(0.02):
		w.begin()
		w.next(0)
	case s.chance(0.1): // as if another process resumed from the same token
		w.pages = nil
		w.next(s.between(0, watchPause))
	default:
		w.next(0)
	}
}

// mayHaveCompacted reports whether the key may legitimately have discarded changes after the last
// event seen. A key's change history is garbage-collected together with its tombstone, and is
// compacted when it has too many entries or bytes.
func (w *watcher) mayHaveCompacted() bool {
	events, list := w.at.events, w.s.checks.keys[w.at.key].longest
	if w.s.o.Faults.Loss || !grows(w.at.key.Type) && w.s.o.Load.Deletes > 0 {
		return true
	}
	if len(events) == 0 { // the watcher did not ask for past changes
		return false
	}
	last := events[len(events)-1].state
	missed := (len(list) - len(last)) / 4
	return last == "" || missed > 500 || missed*(len(list)+3*w.s.o.Load.Body) > core.MaxHistoryBytes/2
}

// sees applies one event to the watcher's state, and checks it against the previous event and the
// stored copies.
func (w *watcher) sees(e kinds.Event) {
	if e.Whole {
		w.pages = map[string][]byte{}
	}
	for name, data := range e.Pages {
		if w.pages[name] = data; data == nil {
			delete(w.pages, name)
		}
	}
	s, k := w.s, w.at.key
	is := seenEvent{e.Stamp, string(w.pages[statePage])}
	if n := len(w.at.events); n > 0 && !s.o.Faults.Loss { // loss runs may lose acknowledged writes
		s.reach("watched")
		was := w.at.events[n-1]
		if !was.stamp.Less(is.stamp) {
			s.fail("a watcher of %s saw %s after %s", k, is.stamp, was.stamp)
		}
		if !follows(k.Type, was.state, is.state) {
			s.fail("a watcher of %s saw %s with stamp %s, and then %s with %s", k, ids(was.state), was.stamp, ids(is.state), is.stamp)
		}
	}
	if has, kept := s.checks.stamps[stampOf{k, is.stamp}]; kept && has.own != ownSum(w.pages) && !s.o.Faults.Loss {
		s.fail("a watcher of %s saw %s with stamp %s, which means %s", k, ids(is.state), is.stamp, ids(string(has.state)))
	}
	w.at.events = append(w.at.events, is)
	w.at.until = is.stamp
}

// published checks the state that an owner tells the watchers of prefixes about, and records its stamp.
func (c *checks) published(h *host, e *core.Committed) {
	c.newestPublished[e.Key] = higher(c.newestPublished[e.Key], e.Stamp)
	has, kept := c.stamps[stampOf{e.Key, e.Stamp}]
	if got := valueOf(core.NewPages(e.Pages)); kept && e.HasPages && got != string(has.state) && !c.s.o.Faults.Loss {
		c.s.fail("%s publishes %s for %s with stamp %s, which means %s", h.id, ids(got), e.Key, e.Stamp, ids(string(has.state)))
	}
}

// follows reports whether a single write to an actor of type typ can lead from the first state to
// the second.
func follows(typ, was, is string) bool {
	switch {
	case is == "":
		return !grows(typ)
	case typ == "reg":
		return true
	case typ == "cnt":
		return is == apply(add, 0, was)
	}
	return len(is) == len(was)+4 && strings.HasPrefix(is, was)
}

// ownSum returns a checksum of the pages of a state.
func ownSum(pages map[string][]byte) (sum uint64) {
	for name, data := range pages {
		sum += uint64(core.PageSum(name, data))
	}
	return sum
}

// watchedAll checks that no watcher has missed an acknowledged write.
func (c *checks) watchedAll() {
	byKey := map[core.Key][]*watched{}
	for _, w := range c.watched {
		byKey[w.key] = append(byKey[w.key], w)
	}
	for at, is := range c.shown {
		for _, w := range byKey[at.key] {
			if is.write != 0 && len(w.events) > 0 && w.events[0].stamp.Less(at.stamp) &&
				!w.until.Less(at.stamp) && !w.has(at.stamp, is.state) {
				c.s.fail("a watcher of %s has not seen #%d, which was answered with %s", at.key, is.write, at.stamp)
				return
			}
		}
	}
}

// has reports whether the watcher saw the write with the given stamp. Deleting a key that has no
// state causes no event, and counts as seen.
func (w *watched) has(stamp core.Stamp, state string) bool {
	i, found := slices.BinarySearchFunc(w.events, stamp, func(e seenEvent, s core.Stamp) int {
		switch {
		case e.stamp.Less(s):
			return -1
		case s.Less(e.stamp):
			return 1
		}
		return 0
	})
	return found || state == "" && (i == 0 || w.events[i-1].state == "")
}

// numbered returns the call ID (op.id) in the body of a request. Reads and internal methods, such
// as watches, carry none.
func numbered(r *core.Request) (id uint32, ok bool) {
	if len(r.Body) == 0 || strings.HasPrefix(r.Method, "@") || r.Key.Type == msgType || r.Key.Type == core.PreImageType {
		return 0, false
	}
	return binary.BigEndian.Uint32(r.Body), true
}
