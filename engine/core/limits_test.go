package core

import (
	"math"
	"testing"

	"chainmail/engine/protocol"
)

// TestTimersOfLongCalls checks that an answered call does not leave a timer behind until its
// deadline.
func TestTimersOfLongCalls(t *testing.T) {
	c := newSingle(Config{Self: "a"}, 0, nil)
	for i := range 1000 {
		c.Step(protocol.Time(i), &Call{ID: uint64(i),
			Request: protocol.Request{Key: protocol.Key{Type: "kv", Name: "k"}}, Deadline: math.MaxInt64}, nil)
		c.callers.done(c.callers.calls[uint64(i)], protocol.Result{})
	}
	c.env.out = nil
	for c.Step(2*maxTimerDelay, &Tick{}, nil); c.Overdue(); c.Step(2*maxTimerDelay, &Again{}, nil) {
	}
	left := 0
	for _, q := range c.env.timers.slots {
		left += q.len()
	}
	if left > 10 {
		t.Errorf("%d timers are left of 1000 calls that are over", left)
	}
}
