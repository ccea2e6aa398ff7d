package member

import (
	"testing"
	"time"

	"chainmail/engine/protocol"
)

// The lateness of a message is the time for which it has waited, however much the clocks of the
// members differ.
func TestLateness(t *testing.T) {
	const s = protocol.Time(time.Second)
	var l delayMeter
	for _, x := range []struct {
		member    string
		inc       uint64
		sent, now protocol.Time
		late      time.Duration
	}{
		{"a", 1, 1000 * s, 5 * s, 0}, // the first message has nothing to compare with
		{"a", 1, 1001 * s, 6 * s, 0},
		{"a", 1, 1002 * s, 7*s + s/20, 50 * time.Millisecond},
		{"a", 1, 1003 * s, 11 * s, 3 * time.Second},
		{"a", 1, 1007 * s, 12 * s, 0},
		{"b", 1, 3 * s, 13 * s, 0},
		{"a", 2, 0, 14 * s, 0}, // the member has restarted
		{"a", 2, 5 * s, 15 * s, 0},
		{"a", 2, 7 * s, 19 * s, 2 * time.Second},
		{"a", 2, 10007 * s, 10017*s + s/2, 0}, // the clocks have drifted apart
	} {
		if got := l.measure(x.member, x.inc, x.sent, x.now); got < x.late-10*time.Millisecond || got > x.late+10*time.Millisecond {
			t.Errorf("%+v: late by %s", x, got)
		}
	}
	// After a clock was set back, all messages look late for some seconds.
	l.measure("c", 1, 0, 0)
	for at := range protocol.Time(60) {
		late := l.measure("c", 1, at*s, (at+9)*s)
		if at == 0 && late < 8*time.Second || at > 22 && late > 0 {
			t.Errorf("%d s after a clock was set back: late by %s", at, late)
		}
	}
	a := protocol.Ask{Request: protocol.Request{RequestID: "r"}, Deadline: 10 * s, Tried: time.Second}
	if applyDelay(&a, 3*time.Second); a.Deadline != 7*s || a.Tried != 4*time.Second {
		t.Errorf("%+v", a)
	}
	// a small delay, as on any busy machine
	if applyDelay(&a, time.Millisecond); a.Deadline != 7*s || a.Tried != 4*time.Second+time.Millisecond {
		t.Errorf("%+v", a)
	}
}
