package core

import (
	"strings"
	"testing"

	"chainmail/engine/protocol"
)

// TestWaitingIsBounded has a watcher that would wait for a year. Its message is answered after
// maxChangeWait, and no longer counts as held.
func TestWaitingIsBounded(t *testing.T) {
	s := newScene(1, func(string) *contents { return nil })
	answered := protocol.Time(0)
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *protocol.Execute:
			s.step(id, s.now, &protocol.Executed{Activation: x.Activation, Seq: x.Seq, Waits: true})
		case *Reply:
			if answered = s.now; x.Result.Code != protocol.CodeOK {
				t.Errorf("answered with %+v", x.Result)
			}
		}
	}
	s.step("a", 1, &Call{ID: 1, Request: protocol.Request{Key: protocol.Key{Type: "t", Name: "k"},
		Method: protocol.WatchMethod, Body: []byte("body"), Metadata: "metadata"},
		Deadline: protocol.Time(protocol.MaxWait)})
	s.run(protocol.Time(maxChangeWait)+1000*ms,
		map[protocol.Time]*protocol.Placement{20 * ms: s.placement(1, 1, 1, protocol.Stable, "a", "a", "", map[string]int{"": 1})})
	if answered < protocol.Time(maxChangeWait) {
		t.Errorf("answered at %v, want about %v", answered, maxChangeWait)
	}
	c := s.cores["a"]
	if st := c.Stats(); st.Queued != 0 || st.QueuedBytes != 0 ||
		c.owner.env.total.Mailboxes.Used() != 0 || c.owner.env.total.messages.Load() != 0 {
		t.Errorf("after the answer, %d messages with %d bytes are held; all shards together hold %d with %d",
			st.Queued, st.QueuedBytes, c.owner.env.total.messages.Load(), c.owner.env.total.Mailboxes.Used())
	}
}

// TestWatchersLeaveRoom lets as many watchers wait as may. There is room for another message then.
func TestWatchersLeaveRoom(t *testing.T) {
	s := newScene(1, func(string) *contents { return nil })
	s.cores["a"] = newSingle(Config{Self: "a", Incarnation: 1, Boot: 1, Limits: protocol.Limits{Queued: 8}}, 0, nil)
	codes := map[uint64]protocol.Code{}
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *protocol.Execute:
			s.step(id, s.now, &protocol.Executed{Activation: x.Activation, Seq: x.Seq, Waits: x.Method == protocol.WatchMethod})
		case *Reply:
			codes[x.ID] = x.Result.Code
		}
	}
	s.run(100*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 1, 1, protocol.Stable, "a", "a", "", map[string]int{"": 1})})
	call := func(n uint64, method string) {
		s.step("a", s.now, &Call{ID: n, Request: protocol.Request{Key: protocol.Key{Type: "t", Name: "k"},
			Method: method}, Deadline: s.now + 5000*ms})
		s.pass(20 * ms)
	}
	for n := range uint64(10) {
		call(n+1, protocol.WatchMethod)
	}
	call(11, "get")
	if len(codes) != 7 || codes[5] != protocol.CodeOverloaded || codes[11] != protocol.CodeOK {
		t.Errorf("answers to 10 watchers and a caller: %v", codes)
	}
}

// TestNothingNewComesEarly leaves a tenth of a watcher's time for the way back of its answer. Running
// the message again does not shorten its wait.
func TestNothingNewComesEarly(t *testing.T) {
	const deadline = 4000 * ms
	s := newScene(1, func(string) *contents { return nil })
	answered, runs := protocol.Time(0), 0
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *protocol.Execute:
			done := &protocol.Executed{Activation: x.Activation, Seq: x.Seq, Waits: true}
			if runs++; runs < 5 {
				done.Changes = []protocol.Change{{Name: "page", Data: []byte{byte(runs)}}}
			}
			s.step(id, s.now, done)
		case *Reply:
			answered = s.now
		}
	}
	s.step("a", 1, &Call{ID: 1, Request: protocol.Request{Key: protocol.Key{Type: "t", Name: "k"},
		Method: protocol.WatchMethod}, Deadline: deadline})
	s.run(2*deadline, map[protocol.Time]*protocol.Placement{20 * ms: s.placement(1, 1, 1, protocol.Stable, "a", "a", "",
		map[string]int{"": 1})})
	if runs != 5 || answered < deadline*8/10 || answered > deadline*9/10 {
		t.Errorf("answered at %v of %v, after %d runs", answered, deadline, runs)
	}
}

// A long poll whose changes are refused has nothing to wait for. Its caller gets the refusal at once.
func TestRefusedMessageDoesNotWait(t *testing.T) {
	s := newScene(1, func(string) *contents { return nil })
	var got protocol.Result
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *protocol.Execute:
			tooLong := protocol.Change{Name: strings.Repeat("x", 1<<16), Data: []byte{1}}
			s.step(id, s.now, &protocol.Executed{Activation: x.Activation, Seq: x.Seq, Waits: true, Changes: []protocol.Change{tooLong}})
		case *Reply:
			got = x.Result
		}
	}
	s.step("a", 1, &Call{ID: 1, Request: protocol.Request{Key: protocol.Key{Type: "t", Name: "k"},
		Method: protocol.WatchMethod}, Deadline: protocol.Time(protocol.MaxWait)})
	s.run(1000*ms, map[protocol.Time]*protocol.Placement{20 * ms: s.placement(1, 1, 1, protocol.Stable, "a", "a", "",
		map[string]int{"": 1})})
	if got.Code != protocol.CodeRejected {
		t.Errorf("got %+v after a second, want %s", got, protocol.CodeRejected)
	}
}

func TestLongPollIsConfirmedOnce(t *testing.T) {
	s := newProbeScene(t, nil)
	s.outcome = func(e *protocol.Execute, x *protocol.Executed) {
		x.Waits = e.Method == "poll"
		if !x.Waits {
			x.Changes = []protocol.Change{{Name: "p"}}
		}
	}
	rounds := 0
	s.drop = func(m protocol.Message) bool {
		if m.Body.Kind() == protocol.KindConfirm && m.To == "b" {
			rounds++
		}
		return false
	}
	s.call(t, "poll", "put")
	if stamp := s.results[1].Stamp; rounds != 1 || !stamp.IsZero() {
		t.Errorf("got %d confirmations and the stamp %s, want 1 and the stamp from before the write", rounds, stamp)
	}
}
