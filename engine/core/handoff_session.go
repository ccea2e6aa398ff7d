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
	comparesSince  protocol.Time // when its first DiffRanges was sent; 0 before that
	needs          [][]string    // replica sets to fill from; each needs a read quorum
	bulk           bulkCopy
	sources        map[string]*sourceState
	pendingFetches queue[*slot]             // slots for which a source has a newer state; checked round-robin
	singles        map[singlePull]*openPull // unanswered single-key pulls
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

// inheritBulkPulls takes over the pulls of the bulk copy that the fill of the previous step has in flight. Their
// answers fill no key, so they are as good in this step.
func (f *session) inheritBulkPulls(previous *session) {
	for id, old := range previous.sources {
		if old.bulkPull.isOpen() {
			src := f.addSource(id)
			src.bulkPull = old.bulkPull
			src.ranges = old.ranges
		}
	}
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

// retry is the backoff state of a request: when it may be resent, and the current delay.
type retry struct{ at, pause protocol.Time }

// backOff records that the request is sent now. It doubles the delay, within the given bounds.
func (r *retry) backOff(now, minimum, maximum protocol.Time) {
	r.pause = min(max(2*r.pause, minimum), maximum)
	r.at = now + r.pause
}

// sourceState tracks the progress of pulling from one source. The comparison scans the source's
// copies in token order.
type sourceState struct {
	id        string
	isNeeded  bool              // it is in one of session.needs; other sources serve only the bulk copy
	from      protocol.Position // the source has answered for all keys before it, unless done
	done      bool
	bulkPull  request         // a CopyRanges
	ranges    []assignedRange // of the last CopyRanges
	diff      diffState
	fetches   pipeline[[]protocol.Key]
	copyBytes int           // mean size of the copies in its last Fetched; 0: unknown
	notBefore protocol.Time // the source is not asked before this time
	emptyAt   uint64        // the placement version at which it was refilling too and had filled nothing
	why       string        // why the pull is stalled, "" if it is not

	lastError string // the last value of why that was not ""
	failedAt  protocol.Time
}

// whyDown is sourceState.why for a member that is down.
const whyDown = "down"

// fail records why the pull from this source is stalled.
func (s *sourceState) fail(why string, now protocol.Time) {
	s.why = why
	s.lastError = why
	s.failedAt = now
}

// restart makes the comparison with this source begin again, by discarding its answers and the requests
// in flight.
func (s *sourceState) restart() {
	*s = sourceState{
		id: s.id, isNeeded: s.isNeeded, bulkPull: s.bulkPull, ranges: s.ranges, diff: diffState{askedAt: s.diff.askedAt},
	}
}

// progress returns the token up to which a source has answered, or 0 if its last pull has failed.
func (s *sourceState) progress() ring.Token {
	if s.why != "" {
		return 0
	}
	return ring.Token(s.from.At)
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
