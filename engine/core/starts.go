package core

import "chainmail/engine/protocol"

const (
	// sweepStarts is the maximum number of activations that the sweep may be starting at once. It
	// is limited because their messages delay those of callers, here and on the replicas.
	// Activations that take longer than startsWait to start no longer count against the limit.
	sweepStarts = 32
	startsWait  = 500 * ms
	// The limit adapts to load (additive increase, multiplicative decrease). A tick that comes
	// more than tickLate after the previous one halves it, down to minSweepStarts. Each punctual
	// tick raises it by one, up to sweepStarts.
	minSweepStarts = 4
	tickLate       = 20 * ms
)

// startLimiter limits how many activations the sweep may be starting at once. It does not apply to
// activations that callers trigger.
type startLimiter struct {
	fewest  int           // this shard's part of minSweepStarts
	maximum int           // this shard's part of sweepStarts
	allowed int           // current limit, between fewest and maximum
	started int           // activations of this wave that have not committed yet
	wave    uint64        // incremented when started is reset because activations take too long
	last    protocol.Time // when the last activation was started
}

// adapt adjusts how many activations the sweep may be starting at once: it halves the limit after
// a late tick, and otherwise raises it by one. If the limit is reached and nothing has been
// started for startsWait, the slow activations stop counting against it.
func (l *startLimiter) adapt(e *env) {
	if e.tickGap > tickLate {
		l.allowed = max(l.allowed/2, l.fewest)
	} else {
		l.allowed = min(l.allowed+1, l.maximum)
	}
	if !l.hasCapacity() && e.now-l.last >= startsWait {
		l.started = 0
		l.wave++
	}
}

func (l *startLimiter) hasCapacity() bool { return l.started < l.allowed }

// release stops counting an activation against the sweep's limit on concurrent starts. It is
// called when the activation completes a round or ends.
func (l *startLimiter) release(a *activation) {
	if a.wave == l.wave {
		l.started--
		a.wave = 0
	}
}

// start activates a key for the sweep, without a call, and sends it the given internal message. If
// the key has a read-only activation, that acquires an epoch for the message.
func (o *owner) start(k protocol.Key, method string) {
	s := o.copies.cache.use(k)
	o.renew(s.act)
	switch {
	case s.act == nil:
		o.activate(s)
	case s.act.wave != 0:
		return // the message of an earlier scan is still queued
	case s.act.ending != "":
		return // a later scan starts the next activation
	}
	s.act.begin(o.env)
	s.act.wave = o.starts.wave
	o.starts.started++
	o.starts.last = o.env.now
	o.runInternal(s.act, method)
}
