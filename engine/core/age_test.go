package core

import (
	"testing"
	"time"

	"chainmail/engine/protocol"
)

// TestAgeOfRequests checks the age of requests. A request that is made for the first time has no
// age, unless it was under way or waited for long. A repeated request is as old as all its attempts
// together.
func TestAgeOfRequests(t *testing.T) {
	const never = protocol.Time(1 << 62)
	for _, c := range []struct {
		tried, transit, waited time.Duration
		opened                 protocol.Time // relative to the arrival of the request
		want                   time.Duration
	}{
		{0, 0, 0, never, 0},
		{0, protocol.MaxFreshTransit, protocol.MaxFreshWait, never, 0},
		{0, protocol.MaxFreshTransit + 1, 0, never, protocol.MaxFreshTransit + 1},
		{0, 0, protocol.MaxFreshWait + 1, never, protocol.MaxFreshWait + 1},
		{0, 0, time.Minute, -5, 0},                                   // behind others, in an open activation
		{0, 0, time.Minute, protocol.Time(protocol.MaxFreshWait), 0}, // the same for most of the time
		{0, 0, time.Minute, protocol.Time(protocol.MaxFreshWait) + 1, time.Minute},
		{time.Second, 1, 2, -5, time.Second + 3},
		{0, 11 * time.Second, time.Second, -5, 12 * time.Second},
	} {
		a := protocol.Ask{Request: protocol.Request{RequestID: "r"}, Tried: c.tried}
		a.Delayed(c.transit)
		h := queuedMessage{Request: &a.Request, tried: a.Tried, arrived: 5}
		if got := h.age(5+c.opened, 5+protocol.Time(c.waited)); got != c.want {
			t.Errorf("%+v: age %v", c, got)
		}
	}
	a := protocol.Ask{}
	h := queuedMessage{Request: &protocol.Request{}}
	if a.Delayed(time.Hour); a.Tried != 0 || h.age(protocol.Time(time.Hour), protocol.Time(time.Hour)) != 0 {
		t.Error("a message without an id has an age")
	}
}
