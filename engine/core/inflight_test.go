package core

import (
	"fmt"
	"testing"

	"chainmail/engine/protocol"
)

// Small calls use large states that are not cached, and the replicas do not answer for a while.
func TestLargeStatesInFlightAreLimited(t *testing.T) {
	const keys, stateBytes, fit = 12, 1 << 20, largeBytes >> 20
	s := newLoadScene(t)
	a := s.cores["a"]
	a.env.cfg.Limits.LargeBytes = largeBytes
	a.env.cfg.Limits.CacheBytes = 4 * largeBytes
	s.outcome = func(e *protocol.Execute, x *protocol.Executed) {
		x.Changes = []protocol.Change{{Name: "p"}}
		if e.Method == "large" {
			x.Changes[0].Data = make([]byte, stateBytes)
		}
	}
	call := func(key int, q protocol.Request) {
		s.made++
		q.Key = protocol.Key{Type: s.key.Type, Name: fmt.Sprint(key)}
		s.step("a", s.now, &Call{ID: s.made, Request: q, Deadline: s.now + 5000*ms})
	}
	const filled, stalled, resumed = 100 * ms, 1000 * ms, 1000*ms + maxCountedAge + 500*ms
	s.each = func() {
		switch s.now {
		case filled, stalled:
			for key := range keys {
				call(key, protocol.Request{Method: "large"})
			}
		case stalled + 100*ms:
			call(0, protocol.Request{Method: "joins a mailbox"})
			call(keys-1, protocol.Request{Method: "of a handler", IsFromActor: true})
			first := a.owner.activationOf(protocol.Key{Type: s.key.Type, Name: "0"})
			if got := len(a.owner.inFlight); got != fit+1 || len(first.mailbox) != 2 {
				t.Errorf("got %d states in flight and %d calls of the first, want %d and 2", got, len(first.mailbox), fit+1)
			}
		case resumed - 100*ms:
			if got := len(a.owner.inFlight); got <= fit+1 {
				t.Errorf("got %d states in flight, want more once the first are too old to count", got)
			}
		}
		if s.now < stalled || s.now >= resumed {
			s.offer(0, 1000)
		}
	}
	s.run(6000*ms, map[protocol.Time]*protocol.Placement{0: s.stable})
	if got, left := s.count(protocol.CodeOK), a.env.total.LargeStates.Used(); got != int(s.made) || left != 0 {
		t.Errorf("got %d successes and %d bytes in flight, want %d and 0", got, left, s.made)
	}
}

const largeBytes = 4 << 20
