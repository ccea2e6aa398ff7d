package simtest

import (
	"bytes"
	"encoding/binary"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/kinds"
)

// watcher is a simulated client that watches one key at a time, through random members. It checks
// that it sees only committed states, never goes back, and reaches the latest state.
type watcher struct {
	s     *Sim
	key   protocol.Key
	state kinds.WatchedState // from the last answer that had one
	last  bool               // the current call began after all client calls had ended
	floor protocol.Stamp     // newest acknowledged stamp when the current call began
	done  bool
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
	w.key = w.s.checks.pick(w.s.rand.IntN(w.s.o.Load.Keys)).key
	w.state = kinds.WatchedState{}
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
		w.floor = s.checks.keys[w.key].newest
		s.invoke(h, &op{key: w.key, method: protocol.WatchMethod, watcher: w}, s.o.Load.Limit)
	})
}

// answered handles the reply to a watch call. A failed call is simply retried, so its outcome does
// not matter.
func (w *watcher) answered(o *op, r protocol.Result) {
	s := w.s
	switch {
	case r.Code == protocol.CodeApp:
		s.fail("watching %s failed: %s", w.key, r.Text)
		return
	case r.Code == protocol.CodeOverloaded && s.calm:
		// Back off as real watchers do. Otherwise the retries alone can exhaust a tiny limit
		// forever.
		w.next(s.between(tickEvery, watchPause))
		return
	case r.Code != protocol.CodeOK:
		w.next(tickEvery)
		return
	}
	w.observe(o.id, r)
	if w.last && len(r.Body) == 0 {
		w.done = true
		return
	}
	switch {
	case s.calm:
		w.next(0)
	case s.chance(0.02):
		w.begin()
		w.next(0)
	case s.chance(0.1): // a slow consumer
		w.next(s.between(0, watchPause))
	default:
		w.next(0)
	}
}

// observe takes the state from a successful reply, and checks it like that of any other read. An
// empty reply claims that the watcher's state is still the latest one.
func (w *watcher) observe(id uint32, r protocol.Result) {
	s, c := w.s, &w.s.checks
	hasChanged := len(r.Body) > 0
	if hasChanged {
		state, err := kinds.ParseWatchedState(r.Body)
		switch {
		case err != nil:
			s.fail("%v", err)
		case bytes.Equal(state.ETag, w.state.ETag):
			s.fail("a watcher of %s saw the same state again, with stamp %s", w.key, r.Stamp)
		case w.state.ETag != nil:
			s.reach("watched")
		}
		w.state = state
	}
	if s.o.Faults.Loss { // acknowledged writes may be lost
		return
	}
	r.Body = w.state.Pages[statePage]
	if has, kept := c.stamps[stampOf{w.key, r.Stamp}]; kept && has.own != ownSum(w.state.Pages) {
		s.fail("a watcher of %s has %s at stamp %s, which means %s",
			w.key, ids(string(r.Body)), r.Stamp, ids(string(has.state)))
	}
	read := &op{id: id, key: w.key, method: get, floor: w.floor}
	c.notStale(c.keys[w.key], read, r)
	if hasChanged {
		// This also raises the floor of the next call, so notStale finds a watcher that goes back.
		c.committed(c.keys[w.key], read, r)
	}
}

// published checks the state that an owner tells the watchers of prefixes about, and records its stamp.
func (c *checks) published(h *host, e *protocol.Committed) {
	c.newestPublished[e.Key] = higher(c.newestPublished[e.Key], e.Stamp)
	has, kept := c.stamps[stampOf{e.Key, e.Stamp}]
	if got := valueOf(protocol.NewPages(e.Pages)); kept && e.HasPages && got != string(has.state) && !c.s.o.Faults.Loss {
		c.s.fail("%s publishes %s for %s with stamp %s, which means %s", h.id, ids(got), e.Key, e.Stamp, ids(string(has.state)))
	}
}

// ownSum returns a checksum of the pages of a state.
func ownSum(pages map[string][]byte) (sum uint64) {
	for name, data := range pages {
		sum += uint64(protocol.PageSum(name, data))
	}
	return sum
}

// numbered returns the call ID (op.id) in the body of a request. Reads and internal methods, such
// as watches, carry none.
func numbered(r *protocol.Request) (id uint32, ok bool) {
	if len(r.Body) == 0 || protocol.IsInternal(r.Method) || r.Key.Type == msgType || r.Key.Type == protocol.PreImageType {
		return 0, false
	}
	return binary.BigEndian.Uint32(r.Body), true
}
