package core

import (
	"strings"
	"testing"

	"chainmail/engine/protocol"
)

// TestBacklogNeedsOneState has a replica miss one commit, and then take a thousand later ones
// together. It refuses them all, but needs the whole state only once. If that is lost, it comes again.
func TestBacklogNeedsOneState(t *testing.T) {
	for lost := range 2 {
		s, call := forgetScene()
		k := protocol.Key{Type: "t", Name: "k"} // c owns it
		call(k, "set")
		var backlog []protocol.Message
		s.drop = func(m protocol.Message) bool {
			if m.To == "b" {
				backlog = append(backlog, m)
			}
			return m.To == "b"
		}
		for range 1000 {
			call(k, "set")
		}
		states := 0
		s.queue, s.drop = backlog[1:len(backlog)-1], func(m protocol.Message) bool {
			a, ok := m.Body.(*protocol.Accept)
			if !ok || !a.Full {
				return false
			}
			states++
			return states <= lost
		}
		s.pass(2000 * ms)
		if has, want := s.cores["b"].Explain(k).Copy, s.cores["a"].Explain(k).Copy; has != want || states != 1+lost {
			t.Errorf("b has %v after %d states, want %v after %d", has, states, want, 1+lost)
		}
	}
}

// A mailbox that is full of delivery requests refuses more of them. It admits DeliverMethod, because
// senders keep notifying until that has run.
func TestDeliveryPassesFullMailbox(t *testing.T) {
	a := &activation{work: &work{mailbox: []*queuedMessage{queuedCall(protocol.NotifyMethod)}}}
	for method, want := range map[string]bool{protocol.NotifyMethod: true, protocol.FetchMethod: true,
		protocol.ControlMethod: true, protocol.DeliverMethod: false} {
		if got := a.isMailboxFull(queuedCall(method), 1); got != want {
			t.Errorf("%s is refused: %v, want %v", method, got, want)
		}
	}
}

// TestLastRoundEnds has a key move while its replicas do not answer. Its former owner waits as long as
// the caller does, but not forever. Otherwise it would count as busy whenever it is to stop.
func TestLastRoundEnds(t *testing.T) {
	s, call := forgetScene()
	k := protocol.Key{Type: "t", Name: "k"} // c owns it
	call(k, "set")
	s.drop = func(protocol.Message) bool { return true }
	s.step("c", s.now, &Call{ID: 1, Request: protocol.Request{Key: k, Method: "set"}, Deadline: s.now + 3*lastRoundWait})
	// The handler of a second call is still running when the round becomes slow.
	var running *protocol.Execute
	var last protocol.Result
	s.on = func(_ string, x Effect) {
		switch x := x.(type) {
		case *protocol.Execute:
			running = x
		case *Reply:
			last = x.Result
		}
	}
	s.step("c", s.now, &Call{ID: 2, Request: protocol.Request{Key: k, Method: "get"}, Deadline: s.now + 3*lastRoundWait + 1000*ms})
	s.step("c", s.now, &PlacementChanged{Placement: s.placement(2, 9, 0, protocol.Stable, "ab", "ab", "", map[string]int{"": 3})})
	s.pass(maxResendDelay)
	s.step("c", s.now, &protocol.Executed{Activation: running.Activation, Seq: running.Seq})
	for _, want := range []int{1, 0} {
		if s.pass(2 * lastRoundWait); s.cores["c"].Busy() != want {
			t.Errorf("at %d ms, c is busy with %d commits, want %d", s.now/ms, s.cores["c"].Busy(), want)
		}
	}
	if last.Code != protocol.CodeUnavailable || !strings.Contains(last.Text, "no answer") {
		t.Errorf("the second caller does not learn who is missing: %+v", last)
	}
}

// joinScene has a key of 1 MiB on member a. It returns a function that moves the join of b to a stage.
func joinScene() (s *scene, k protocol.Key, enter func(stage protocol.Stage, rate int64)) {
	k = protocol.Key{Type: "t", Name: "k"}
	at, data := protocol.Stamp{Epoch: protocol.Epoch{Version: 1, Number: 1, Member: "a"}, Seq: 1}, make([]byte, 1<<20)
	s = newScene(2, func(id string) *contents {
		if id != "a" {
			return nil
		}
		return &contents{Copies: []protocol.StoredCopy{{Key: k, Meta: protocol.CopyMeta{Promised: at.Epoch, Stamp: at},
			Pages: []protocol.Page{{Name: "v", Stamp: at, Sum: protocol.PageSum("v", data), Data: data}}}}}
	})
	revision := uint64(1)
	return s, k, func(stage protocol.Stage, rate int64) {
		revision++
		v := s.placement(revision, map[protocol.Stage]uint64{protocol.Copy: 2, protocol.Switch: 3}[stage], 2, stage,
			"a", "ab", "", map[string]int{"": 2})
		v.Rate = rate
		for _, id := range s.ids {
			s.step(id, s.now, &PlacementChanged{Placement: v})
		}
	}
}

// TestRateDoesNotPunish checks that a low rate stops no pull because of bytes that came before the rate
// was set, in an earlier stage, or for a caller.
func TestRateDoesNotPunish(t *testing.T) {
	const low = 1 << 10
	type stage struct {
		protocol.Stage
		rate int64
	}
	for name, stages := range map[string][]stage{
		"no rate":      {{protocol.Copy, 0}, {protocol.Copy, low}},
		"lifted":       {{protocol.Copy, low}, {protocol.Copy, 0}, {protocol.Copy, low}},
		"next stage":   {{protocol.Copy, low}, {protocol.Switch, low}},
		"for a caller": {{protocol.Switch, low}},
	} {
		s, k, enter := joinScene()
		b := s.cores["b"]
		s.drop = func(m protocol.Message) bool {
			isOfRanges := m.Body.Kind() == protocol.KindCopyRanges || m.Body.Kind() == protocol.KindDiffRanges
			return isOfRanges && b.Placement().Stage == protocol.Switch
		}
		for _, x := range stages {
			enter(x.Stage, x.rate)
			s.step("a", s.now, &Call{ID: uint64(s.now) + 1,
				Request: protocol.Request{Key: k, Method: protocol.StampMethod}, Deadline: s.now + 500*ms})
			s.pass(1000 * ms)
		}
		if b.receiver.taken == 0 || !b.receiver.mayPull() {
			t.Errorf("%s: after %d copies, b may pull: %t", name, b.receiver.taken, b.receiver.mayPull())
		}
	}
}

// TestSlowKeyIsPulledSeldom has a caller wait for a key that takes seconds to arrive. The source must
// not be asked for the whole state each time that the owner tries again.
func TestSlowKeyIsPulledSeldom(t *testing.T) {
	s, k, enter := joinScene()
	pulls := 0
	s.drop = func(m protocol.Message) bool {
		kind := m.Body.Kind()
		if kind == protocol.KindPullKey {
			pulls++
		}
		return kind == protocol.KindPullKey || kind == protocol.KindCopyRanges
	}
	enter(protocol.Switch, 0)
	s.step("a", s.now, &Call{ID: 1, Request: protocol.Request{Key: k, Method: protocol.StampMethod}, Deadline: 5000 * ms})
	if s.pass(3000 * ms); pulls < 2 || pulls > 10 {
		t.Errorf("the key was pulled %d times in 3 s, want 2 to 10", pulls)
	}
}
