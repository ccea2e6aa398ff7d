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

// A process is paused after it has received a first attempt, and before its core gets it. The caller may
// have repeated the request elsewhere, and the dedup table may have dropped that since.
func TestPauseBeforeStepCountsAsAge(t *testing.T) {
	const receivedAt, pause = 10 * ms, 20 * time.Second
	ask := func(from, to string, fromInc uint64) Input {
		body := &protocol.Ask{ID: 1, Request: withdrawal, Pass: true, Deadline: 60_000 * ms}
		return &Recv{protocol.Message{From: from, To: to, FromInc: fromInc, Version: 5, ArrivedAt: receivedAt, Body: body}}
	}
	for name, c := range map[string]struct {
		at string
		in Input
	}{
		"of a member": {"b", ask("a", "b", 1)},
		"relayed":     {"a", ask("c", "a", 3)},
		"of a client": {"a", &Call{ID: 1, Request: withdrawal, ReceivedAt: receivedAt, Deadline: 60_000 * ms}},
	} {
		s := newTwoCores()
		s.now = receivedAt.Add(pause)
		s.step(c.at, c.in)
		s.deliver("b")
		if len(s.running) != 1 || s.running[0].Tried < pause {
			t.Errorf("%s: got %+v, want one execution with an age of %s", name, s.running, pause)
		}
	}
}
