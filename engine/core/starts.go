package core

const (
	// sweepStarts is the most activations that the sweep starts at the same time. Messages of
	// callers wait behind the messages of these activations, here and at the replicas. Activations
	// that take longer than startsWait no longer count.
	sweepStarts = 32
	startsWait  = 500 * ms
	// An overloaded member starts fewer. A tick that comes more than tickLate after the one before
	// halves the number, down to fewestStarts. Each tick in time raises it by one, up to
	// sweepStarts.
	fewestStarts = 4
	tickLate     = 20 * ms
)

// startLimiter bounds how many activations the sweep starts at the same time. These are activations of
// keys that no caller has asked for.
type startLimiter struct {
	fewest  int    // this shard's part of fewestStarts
	maximum int    // this shard's part of sweepStarts
	allowed int    // how many may be starting now, fewest to maximum
	started int    // activations of this wave that have not committed yet
	wave    uint64 // number of the current wave; a new wave begins if its activations take too long
	last    Time   // when the last activation was started
	ticked  Time
}

// adapt sets how many activations may be starting now.
func (l *startLimiter) adapt(now Time) {
	if l.ticked != 0 && now-l.ticked > tickLate {
		l.allowed = max(l.allowed/2, l.fewest)
	} else {
		l.allowed = min(l.allowed+1, l.maximum)
	}
	l.ticked = now
	if !l.hasCapacity() && now-l.last >= startsWait {
		l.started = 0
		l.wave++
	}
}

func (l *startLimiter) hasCapacity() bool { return l.started < l.allowed }

// begun records that an activation has committed for the first time, or has ended.
func (l *startLimiter) begun(a *activation) {
	if a.wave == l.wave {
		l.started--
		a.wave = 0
	}
}

// start activates a key that no caller has asked for, because its activation has work of its own.
func (o *owner) start(s *slot) {
	o.activate(s)
	s.act.wave = o.starts.wave
	o.starts.started++
	o.starts.last = o.now
	o.tell(s.act, TouchMethod)
}

// Defaults of what one other member may do here. Correct members stay below them.
const (
	// othersStarts is about half of the activations that this member can start in a second. A
	// cluster of three makes about 13,000 first writes a second, to all owners together.
	othersStarts = 20_000
	// An owner prepares a key once for each activation. If handlers stop their activation after
	// each message, a caller that does not pause makes 850 Prepares a second. othersPrepares leaves
	// room for faster machines.
	othersPrepares = 5000
	// othersPulls is twice what a member has under way: one pull and one fetch for a step, and the
	// same for a refill. They take the core much longer than other messages. A member repeats those
	// that are not answered.
	othersPulls = 8
)

// remoteStartLimiter counts the activations that messages of other members have started in the current second,
// by member.
type remoteStartLimiter struct {
	until   Time // end of the current second
	started map[string]int
	refused uint64
}

// mayStart reports whether a message of another member may start an activation now, and counts it.
// It may start maximum in a second.
func (g *remoteStartLimiter) mayStart(member string, now Time, maximum int) bool {
	if now >= g.until {
		clear(g.started)
		g.until = now + 1000*ms
	}
	if g.started[member] >= maximum {
		g.refused++
		return false
	}
	g.started[member]++
	return true
}
