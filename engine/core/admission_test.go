package core

import (
	"fmt"
	"testing"

	"chainmail/engine/protocol"
)

// loadScene has an owner whose replicas handle only a limited number of requests in each tick.
type loadScene struct {
	*probeScene
	backlog []queuedRequest
	latency protocol.Time // of the link to the replica
	made    uint64
}

type queuedRequest struct {
	protocol.Message
	arrives protocol.Time
}

func newLoadScene(t *testing.T) *loadScene {
	s := &loadScene{probeScene: newProbeScene(t, nil)}
	s.cores["a"].env.cfg.Limits.Queued = 2048
	s.dead["c"] = true
	s.stable.Members[1].Yields = true // so that a owns all keys
	s.stable.Members[2].Yields = true
	s.drop = func(m protocol.Message) bool {
		if m.To == "b" {
			s.backlog = append(s.backlog, queuedRequest{m, s.now + s.latency})
		}
		return m.To == "b"
	}
	return s
}

// offer makes calls of new keys, and lets the replica handle some requests. Each call needs one.
func (s *loadScene) offer(calls, capacity int) {
	for range calls {
		s.made++
		q := protocol.Request{Key: protocol.Key{Type: s.key.Type, Name: fmt.Sprint(s.made)}, Method: "get"}
		s.step("a", s.now, &Call{ID: s.made, Request: q, Deadline: s.now + 1000*ms})
	}
	for ; capacity > 0 && len(s.backlog) > 0 && s.backlog[0].arrives <= s.now; capacity-- {
		s.step("b", s.now, &Recv{s.backlog[0].Message})
		s.backlog = s.backlog[1:]
	}
}

func (s *probeScene) count(code protocol.Code) (n int) {
	for _, r := range s.results {
		if r.Code == code {
			n++
		}
	}
	return n
}

func TestOverloadIsShed(t *testing.T) {
	const capacity, ticks = 40, 500
	s := newLoadScene(t)
	s.each = func() {
		if s.now < ticks*20*ms {
			s.offer(3*capacity, capacity)
		} else {
			s.offer(0, capacity)
		}
	}
	s.run(2*ticks*20*ms, map[protocol.Time]*protocol.Placement{0: s.stable})
	if got, want := s.count(protocol.CodeOK), capacity*ticks*8/10; got < want {
		t.Errorf("got %d successes, want at least %d", got, want)
	}
	if s.cores["a"].Sheds(&protocol.Request{Method: "get"}, 1<<20) {
		t.Error("got a limit after the overload has ended")
	}
}

func TestShortStallShedsNothing(t *testing.T) {
	s := newLoadScene(t)
	s.each = func() {
		if isStalled := s.now > 1000*ms && s.now < 1300*ms; isStalled {
			s.offer(10, 0)
		} else {
			s.offer(10, 40)
		}
	}
	s.run(3000*ms, map[protocol.Time]*protocol.Placement{0: s.stable})
	if got := s.count(protocol.CodeOK); got != len(s.results) || got == 0 {
		t.Errorf("got %d successes, want %d", got, len(s.results))
	}
}

func TestDistantReplicasShedNothing(t *testing.T) {
	s := newLoadScene(t)
	s.latency = 300 * ms
	s.each = func() { s.offer(40, 1000) } // 600 calls are in progress
	s.run(4000*ms, map[protocol.Time]*protocol.Placement{0: s.stable})
	if got := s.count(protocol.CodeOK); got != len(s.results) || got == 0 {
		t.Errorf("got %d successes, want %d", got, len(s.results))
	}
}

func TestBlockedHandlersDoNotKeepTheLimit(t *testing.T) {
	s := newLoadScene(t)
	on := s.on
	s.on = func(id string, x Effect) {
		if _, isExecute := x.(*protocol.Execute); !isExecute {
			on(id, x)
		}
	}
	load := s.cores["a"].owner.admission
	s.each = func() {
		switch s.now {
		case 100 * ms:
			s.offer(2*minFirstLimit, 0)
		case 2000 * ms:
			load.limit.Store(minFirstLimit) // as after one late tick
		default:
			s.offer(0, 2*minFirstLimit)
		}
	}
	s.run(9000*ms, map[protocol.Time]*protocol.Placement{0: s.stable})
	if running := len(s.cores["a"].owner.running); running != 2*minFirstLimit || load.limit.Load() != 0 {
		t.Errorf("got %d running handlers and the limit %d, want %d and none", running, load.limit.Load(), 2*minFirstLimit)
	}
}

func TestOnlyNewWorkIsShed(t *testing.T) {
	c := newSingle(Config{Self: "a", Types: map[string]protocol.TypeConfig{"": {LongPolls: []string{"result"}}}}, 0, nil)
	c.Step(ms, &Tick{}, nil)
	c.Step(2*starvedTick, &Tick{}, nil)
	for method, want := range map[string]bool{"put": true, "result": false, protocol.WatchMethod: false, protocol.FetchMethod: false} {
		if got := c.Sheds(&protocol.Request{Method: method}, 1<<20); got != want {
			t.Errorf("%s: got %t, want %t", method, got, want)
		}
	}
	if c.Sheds(&protocol.Request{Method: "put", IsFromActor: true}, 1<<20) {
		t.Error("the call of a handler is shed")
	}
}

func TestAbandonedCallFreesItsPlace(t *testing.T) {
	for _, c := range []struct {
		name, from string
		gone       func(s *probeScene)
	}{
		{"local", "a", func(s *probeScene) { s.step("a", s.now, &Abandon{ID: 2}) }},
		{"remote", "b", func(s *probeScene) { s.step("b", s.now, &Abandon{ID: 2}) }},
		{"its member is down", "b", func(s *probeScene) {
			s.dead["b"] = true
			down := s.placement(2, 5, 0, protocol.Stable, "abc", "abc", "b", map[string]int{"": 3})
			s.step("a", s.now, &PlacementChanged{Placement: down})
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newProbeScene(t, nil)
			s.on = func(string, Effect) {} // the first handler never ends
			q := protocol.Request{Key: s.key, Method: "put", RequestID: "id"}
			s.each = func() {
				switch s.now {
				case 100 * ms:
					s.step("a", s.now, &Call{ID: 1, Request: q, Deadline: 5000 * ms})
					s.step(c.from, s.now, &Call{ID: 2, Request: q, Deadline: 5000 * ms})
					other := &protocol.Ask{ID: 2, Request: q, Deadline: 5000 * ms}
					s.step("a", s.now, &Recv{protocol.Message{From: "c", Body: other}})
				case 200 * ms:
					c.gone(s)
				}
			}
			s.run(300*ms, map[protocol.Time]*protocol.Placement{0: s.stable})
			if mailbox := s.cores["a"].owner.activationOf(s.key).mailbox; len(mailbox) != 1 || mailbox[0].origin != "c" {
				t.Errorf("got %d queued calls, want only that of c", len(mailbox))
			}
		})
	}
}
