package core

import (
	"cmp"
	"slices"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// session is the state of one fill, for a step or for a refill. It tracks how far each source has
// answered. A key is filled when a read quorum (see R) of its replica set on Base has answered for
// it completely.
type session struct {
	on             bool
	id             uint64 // StepBegan, or the incarnation that refills
	serial         uint64 // unique among all sessions, also across restarts
	mode           protocol.PullMode
	started        uint64        // placement version at which it began
	comparesSince  protocol.Time // when its first Pull with digests was sent; 0 before that
	needs          [][]string    // replica sets to fill from; each needs a read quorum
	bulk           bulkCopy
	sources        map[string]*sourceState
	pendingFetches queue[*slot]         // slots for which a source has a newer state; checked round-robin
	singles        map[singlePull]retry // unanswered single-key pulls
	done           bool
	hasFilled      bool // this member has filled something
	startsEmpty    bool // a whole replica set lost its data, so its keys start out empty
}

func newSession(e *env, id uint64, mode protocol.PullMode, started uint64) session {
	return session{
		on: true, serial: e.nextOp(), id: id, mode: mode, started: started,
		sources: map[string]*sourceState{},
	}
}

// setNeeds sets the replica sets from which a fill needs a read quorum. It adds their members as
// sources, and also those that hold ranges for the bulk copy.
func (f *session) setNeeds(sets [][]string, self string) {
	f.needs = sets
	for _, set := range sets {
		for _, id := range set {
			if id != self {
				f.addSource(id).isNeeded = true
			}
		}
	}
	for i := range f.bulk.missing {
		for _, id := range f.bulk.missing[i].from {
			if id != self {
				f.addSource(id)
			}
		}
	}
}

// addSource makes a member a source of the fill, unless it is one already, and returns its state.
func (f *session) addSource(id string) *sourceState {
	if f.sources[id] == nil {
		f.sources[id] = &sourceState{id: id}
	}
	return f.sources[id]
}

// replace abandons this fill and begins the given one in its place. It cancels the pending fetches
// that only the old fill needed, so that their slots can be evicted.
func (f *session) replace(next session) {
	for s := range f.pendingFetches.all() {
		if s.want == nil {
			continue
		}
		s.want.sessions = slices.DeleteFunc(s.want.sessions, func(serial uint64) bool { return serial == f.serial })
		if len(s.want.sessions) == 0 {
			s.want = nil
		}
	}
	*f = next
}

// answered lists the sources that have answered a pull for a single key, so that the key can count
// as filled before its range is. If its slot is evicted, they are asked again.
type answered struct {
	session uint64 // serial of the session in which they answered
	by      []string
	until   protocol.Time // the slot is pinned until then, so that the request that waits can be repeated
}

// answered reports whether a source has answered a single-key pull for the slot's key, during the
// fill with the given serial number.
func (s *slot) answered(session uint64, source string) bool {
	return s.one != nil && s.one.session == session && slices.Contains(s.one.by, source)
}

// singlePull identifies the pull of one key from one source.
type singlePull struct {
	key  protocol.Key
	from string
}

// retry is the backoff state of a request: when it may be resent, and the current delay.
type retry struct{ at, pause protocol.Time }

// backOff records that the request is sent now. It doubles the delay, within the given bounds.
func (r *retry) backOff(now, minimum, maximum protocol.Time) {
	r.pause = min(max(2*r.pause, minimum), maximum)
	r.at = now + r.pause
}

// singleRetryDelay is the initial delay before a single-key pull is retried.
const singleRetryDelay = 2 * receivingWait

// trySinglePull reports whether a single-key pull may be sent now, and if so records it. Retries
// back off exponentially, because each response carries the key's whole state and one may still be
// in transit.
func (f *session) trySinglePull(x singlePull, now protocol.Time) bool {
	last := f.singles[x]
	if now < last.at {
		return false
	}
	if f.singles == nil {
		f.singles = map[singlePull]retry{}
	}
	last.backOff(now, singleRetryDelay, pullTimeout)
	f.singles[x] = last
	return true
}

// sourceState tracks the progress of pulling from one source. The comparison scans the source's
// copies in token order.
type sourceState struct {
	id        string
	isNeeded  bool              // it is in one of session.needs; other sources serve only the bulk copy
	from      protocol.Position // the source has answered for all keys before it, unless done
	done      bool
	stride    int            // number of digests that the last response reached; 0: no response yet
	pullSeq   uint64         // Seq of the Pull in flight, 0 if none
	fetchSeq  uint64         // Seq of the Fetch in flight, 0 if none
	askedKeys []protocol.Key // keys that this Fetch asks for
	pullSent  protocol.Time
	fetchSent protocol.Time
	notBefore protocol.Time     // the source is not asked before this time
	timeouts  int               // grows with each timeout, and shrinks with each quick answer
	digests   []protocol.Digest // of the Pull in flight; nil if that is for the bulk copy
	emptyAt   uint64            // the placement version at which it was refilling too and had filled nothing
	why       string            // why the pull is stalled, "" if it is not

	lastError string // the last value of why that was not ""
	failedAt  protocol.Time
}

// transferTimeout returns how long to wait for the response to a background request, such as a
// pull. It doubles with each earlier timeout, which the argument counts. A response may carry a
// large copy or wait behind throttled messages, so a fixed timeout could keep expiring before the
// response arrives.
func transferTimeout(timeouts int) protocol.Time {
	return pullTimeout << min(timeouts, maxTimeoutDoublings)
}

const maxTimeoutDoublings = 5

// decayTimeouts lets the timeout of background requests shrink again after a quick response. It
// returns the new count of timeouts for transferTimeout, which is one less if the response took
// well under the timeout.
func decayTimeouts(timeouts int, took protocol.Time) int {
	if took < transferTimeout(timeouts)/4 {
		return max(min(timeouts, maxTimeoutDoublings)-1, 0)
	}
	return timeouts
}

// mayFetch reports whether the source may be asked for more whole copies now: its backoff is over,
// and no Fetch is in flight that may still be answered.
func (s *sourceState) mayFetch(now protocol.Time) bool {
	return now >= s.notBefore && (s.fetchSeq == 0 || now-s.fetchSent > transferTimeout(s.timeouts))
}

// fail records why the pull from this source is stalled.
func (s *sourceState) fail(why string, now protocol.Time) {
	s.why = why
	s.lastError = why
	s.failedAt = now
}

// restart makes the pull from this source begin again, by discarding its answers and the requests
// in flight.
func (s *sourceState) restart() {
	*s = sourceState{id: s.id, isNeeded: s.isNeeded, pullSent: s.pullSent}
}

// pullsInFlight returns how many pulls are in progress.
func (f *session) pullsInFlight() (n int) {
	for _, src := range f.sources {
		if src.pullSeq != 0 {
			n++
		}
	}
	return n
}

// progress returns the token up to which a source has answered, or 0 if its last pull has failed.
func (s *sourceState) progress() ring.Token {
	if s.why != "" {
		return 0
	}
	return ring.Token(s.from.At)
}

// isAwaitingProgress reports whether a pull is in flight to a source that has answered the previous one.
// A slow pull does not count, because other sources may form a read quorum sooner.
func (f *session) isAwaitingProgress(now protocol.Time) bool {
	for _, src := range f.sources {
		if src.pullSeq != 0 && src.progress() > 0 && now-src.pullSent < pullTimeout/2 {
			return true
		}
	}
	return false
}

// abandonPulls stops waiting for the pulls that a fill no longer needs, so that they do not count
// against the member's limit on concurrent pulls.
func (f *session) abandonPulls() {
	for _, src := range f.sources {
		src.pullSeq = 0
	}
}

// missing describes the sources that a fill still waits for, and why, for diagnostics.
func (f *session) missing() string {
	var out []string
	for _, id := range sortedKeys(f.sources) {
		if src := f.sources[id]; src.isNeeded && !src.done {
			out = append(out, id+" ("+cmp.Or(src.why, "reading")+")")
		}
	}
	return strings.Join(out, ", ")
}
