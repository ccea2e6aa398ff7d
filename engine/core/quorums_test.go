package core

import (
	"fmt"
	"testing"

	"chainmail/engine/protocol"
)

// ownerSolo returns the owner of the key, whose first write all replicas have acknowledged.
func ownerSolo(t *testing.T) *solo {
	s := stableSolo(t, "a")
	s.ask("set")
	s.hear("b", &protocol.Promise{Op: last[*protocol.Prepare](s).Op})
	s.step(writeOf(last[*protocol.Execute](s)))
	s.acknowledge("b", "c")
	s.effects = nil
	return s
}

// writeOf returns an outcome that makes the state larger.
func writeOf(e *protocol.Execute) *protocol.Executed {
	x := e.Outcome()
	x.Changes = []protocol.Change{{Name: fmt.Sprint("p", e.Seq)}}
	return x
}

// write begins the commit of a write.
func (s *solo) write() {
	s.ask("set")
	s.step(writeOf(last[*protocol.Execute](s)))
}

// read begins the confirmation of a read.
func (s *solo) read() {
	s.ask("get")
	s.step(last[*protocol.Execute](s).Outcome())
}

// acknowledge lets replicas agree to the outstanding request of the key's activation.
func (s *solo) acknowledge(ids ...string) {
	a := s.copies.cached(s.key).act
	var answer protocol.Body = &protocol.Accepted{Op: a.op}
	if a.state == preparing {
		answer = &protocol.Promise{Op: a.op}
	}
	for _, id := range ids {
		s.hearAt(a.version, id, answer)
	}
}

// hasProgressed reports whether the owner has run or answered a message since the last call.
func (s *solo) hasProgressed() bool { return len(take[*protocol.Execute](s))+len(take[*Reply](s)) > 0 }

// The scan that updates activations for a new placement may or may not have reached the key.
func TestAnswerUnderEarlierReplicaSetsDoesNotCount(t *testing.T) {
	for name, begin := range map[string]func(*solo){
		"prepare": func(s *solo) { s.ask("set") },
		"probe":   func(s *solo) { s.ask("get") },
		"commit": func(s *solo) {
			s.ask("set")
			s.acknowledge("b")
			s.step(writeOf(last[*protocol.Execute](s)))
		},
	} {
		for _, others := range []int{0, 20} {
			s := stableSolo(t, "a")
			s.env.cfg.Sizes.Walk = 1
			for i := range others {
				s.call(protocol.Request{Key: protocol.Key{Type: "other", Name: fmt.Sprint(i)}})
			}
			begin(s)
			a := s.copies.cached(s.key).act
			op := a.op
			s.skipVersion()
			s.hearAt(5, "b", &protocol.Promise{Op: op})
			s.hearAt(5, "b", &protocol.Accepted{Op: op})
			if s.hasProgressed() {
				t.Errorf("%s, %d other calls: got a quorum with the old answer, want none", name, others)
			}
			s.acknowledge("b")
			if !s.hasProgressed() {
				t.Errorf("%s, %d other calls: got no quorum with a new answer, want one", name, others)
			}
		}
	}
}

func TestPromiseWithCorruptPageDoesNotCount(t *testing.T) {
	s := stableSolo(t, "a")
	s.ask("set")
	c := stored(s.key, metaOfB(5, 1))
	c.Pages[0].Sum++
	s.hear("b", &protocol.Promise{Op: last[*protocol.Prepare](s).Op, Stamp: c.Meta.Stamp, Pages: c.Pages})
	if s.hasProgressed() {
		t.Error("got a running handler, want none")
	}
}

// If the dedup table seemed older than it is, a request could expire while it is still retried.
func TestDedupTableOfUnknownAgeCountsAsNew(t *testing.T) {
	const now = 1000 * ms
	for _, c := range []struct {
		name        string
		own, theirs uint64 // sequence numbers; 0: no copy
		wantNew     bool
	}{
		{"own copy", 1, 1, false},
		{"copy of another replica", 1, 2, true},
		{"no copy", 0, 0, true},
	} {
		s := stableSolo(t, "a")
		promise := &protocol.Promise{}
		if c.own > 0 {
			s.hold(stored(s.key, metaOfB(5, c.own)))
			promise.Stamp = metaOfB(5, c.theirs).Stamp
		}
		s.pass(now)
		s.ask("set")
		promise.Op = last[*protocol.Prepare](s).Op
		s.hear("b", promise)
		if got := last[*protocol.Execute](s).Since; (got >= now) != c.wantNew {
			t.Errorf("%s: got a last change at %v, want it to count as new: %t", c.name, got, c.wantNew)
		}
	}
}

// The answer to a whole state counts for the round, so the state must be that of the round.
func TestWholeStateIsSentOnlyIfItIsThatOfTheRound(t *testing.T) {
	for _, c := range []struct {
		name    string
		prepare func(*solo)
		wantSeq uint64 // 0: nothing is sent
	}{
		{"commit in flight", (*solo).write, 2},
		{"last commit", func(s *solo) {
			s.write()
			s.acknowledge("b")
		}, 2},
		{"commit in flight that the owner has not stored", func(s *solo) {
			s.fillDisk("a")
			s.write()
		}, 2},
		{"last commit, which the owner has not stored", func(s *solo) {
			s.fillDisk("a")
			s.write()
			s.acknowledge("b", "c")
		}, 0},
		{"commit in flight, after one that the owner has not stored", func(s *solo) {
			s.fillDisk("a")
			s.write()
			s.acknowledge("b", "c")
			s.write()
		}, 0},
		{"slow commit that needs a full replica", func(s *solo) {
			s.fillDisk("c")
			s.write()
			s.pass(2 * resendFirst)
		}, 2},
		{"confirmation", (*solo).read, 0},
		{"probe", func(s *solo) {
			s.key = keyOn(t, s.Placement(), "a", "c", "b")
			s.ask("get")
		}, 0},
		{"unknown key", func(s *solo) { s.key.Name = "unknown" }, 0},
	} {
		s := ownerSolo(t)
		c.prepare(s)
		s.effects = nil
		op := s.env.ops
		if a := s.owner.activationOf(s.key); a != nil && a.hasSlowRound() {
			op = a.op // the later numbers are those of inquiries
		}
		s.hear("c", &protocol.Accepted{Op: op, Key: s.key, Code: protocol.CodeNeedFull})
		var got uint64
		sent := take[*protocol.Accept](s)
		for _, b := range sent {
			got = b.Stamp.Seq
			if got != c.wantSeq && b.Op != 0 {
				t.Errorf("%s: the answer to the state with number %d would count for the round", c.name, got)
			}
		}
		if got != c.wantSeq || c.wantSeq == 0 && len(sent) > 0 {
			t.Errorf("%s: got %d states, the last with number %d, want number %d", c.name, len(sent), got, c.wantSeq)
		}
	}
}

func TestFullReplicaStoresNoNewState(t *testing.T) {
	for full, want := range map[string]bool{"b": false, "c": true} {
		s := stableSolo(t, "b")
		s.fillDisk(full)
		s.hear("a", s.commitOf(5, 1))
		if got := !s.meta().Stamp.IsZero(); got != want {
			t.Errorf("%s is full: got stored = %t, want %t", full, got, want)
		}
	}
}

func TestLocalReadWaitsForUncommittedWrite(t *testing.T) {
	for _, lingers := range []bool{false, true} {
		s := ownerSolo(t)
		s.ask("set")
		write := writeOf(last[*protocol.Execute](s))
		write.Lingers = lingers
		s.step(write)
		s.call(protocol.Request{Key: s.key, Method: "get", ReadLocal: true})
		s.step(last[*protocol.Execute](s).Outcome())
		if got := take[*Reply](s); len(got) > 0 {
			t.Errorf("the write lingers %t: got the answer %+v, want none yet", lingers, got[0])
		}
	}
}

// c may have the write, and a repair would then make it appear after the read has missed it.
func TestColdReadNeedsAllReplicasAfterUnstoredWrite(t *testing.T) {
	s := ownerSolo(t)
	s.fillDisk("a")
	s.write()
	s.hear("b", &protocol.Accepted{Op: last[*protocol.Accept](s).Op, Code: protocol.CodeRefused})
	s.effects = nil
	s.ask("get")
	s.acknowledge("b")
	if s.hasProgressed() {
		t.Error("got a read with a majority, want it to wait for c")
	}
	s.acknowledge("c")
	if !last[*protocol.Execute](s).IsReadOnly {
		t.Error("got a read with an epoch, want a cold read")
	}
}

func TestColdReadNeedsItsOwnProbeUnlessItHasALease(t *testing.T) {
	for _, c := range []struct {
		isLocal   bool
		after     protocol.Time
		wantProbe bool
	}{{false, 0, true}, {true, 0, false}, {true, protocol.Time(LocalFor), true}} {
		s := stableSolo(t, "a")
		s.ask("get")
		s.acknowledge("b")
		s.step(last[*protocol.Execute](s).Outcome())
		s.pass(c.after)
		s.effects = nil
		s.call(protocol.Request{Key: s.key, Method: "get", ReadLocal: c.isLocal})
		if got := !s.hasProgressed(); got != c.wantProbe {
			t.Errorf("%+v: got a read that waits: %t", c, got)
		}
	}
}

func TestColdReadsRunOneAtATimeAndNotAfterTheirDeadlines(t *testing.T) {
	for delay, want := range map[protocol.Time]int{0: 1, 6000 * ms: 0} {
		s := stableSolo(t, "a")
		for range 3 {
			s.ask("get")
		}
		s.acknowledge("b")
		s.step(last[*protocol.Execute](s).Outcome()) // the other two share the next Probe
		s.scene.now += delay
		s.acknowledge("b")
		if got := len(take[*protocol.Execute](s)); got != want {
			t.Errorf("after %v: got %d running handlers, want %d", delay, got, want)
		}
	}
}

func TestActivationEndsWhenOnlyTheOwnerChanges(t *testing.T) {
	s := ownerSolo(t)
	s.edit(func(v *protocol.Placement) { v.Members[0].Yields = true })
	if got := last[*protocol.Ended](s).Reason; got != "moved" {
		t.Errorf("got the reason %q, want moved", got)
	}
}

// Each outcome needs more than the handler's run before its caller may get it.
func TestOutcomeIsNotAnsweredEarly(t *testing.T) {
	for name, outcome := range map[string]func(*protocol.Execute) *protocol.Executed{
		"of another execution": func(e *protocol.Execute) *protocol.Executed {
			x := e.Outcome()
			x.Seq--
			return x
		},
		"of a local read that writes": writeOf,
	} {
		s := ownerSolo(t)
		s.call(protocol.Request{Key: s.key, Method: "get", ReadLocal: true})
		s.step(outcome(last[*protocol.Execute](s)))
		if got := take[*Reply](s); len(got) > 0 {
			t.Errorf("outcome %s: got the answer %+v, want none", name, got[0])
		}
	}
}

func TestMessageRunsAgainIfItsRunnerAsks(t *testing.T) {
	s := ownerSolo(t)
	s.ask("set")
	x := writeOf(last[*protocol.Execute](s))
	x.Again = true
	s.step(x)
	s.acknowledge("b")
	if runs, answers := len(take[*protocol.Execute](s)), len(take[*Reply](s)); runs != 1 || answers != 0 {
		t.Errorf("got %d more runs and %d answers, want 1 and 0", runs, answers)
	}
}

// The answer of a long poll that has waited is a read like any other.
func TestLongPollWithAnswerIsConfirmed(t *testing.T) {
	s := ownerSolo(t)
	s.ask("poll")
	x := last[*protocol.Execute](s).Outcome()
	x.Waits = true
	s.step(x)
	s.acknowledge("b")
	s.write()
	poll := last[*protocol.Execute](s)
	s.acknowledge("b")
	s.effects = nil
	s.step(poll.Outcome())
	s.acknowledge("b")
	if got := take[*Reply](s); len(got) != 1 {
		t.Errorf("got %d answers, want that of the long poll", len(got))
	}
}

func TestActivationEndsOnceWhenItsKeyMoves(t *testing.T) {
	s := ownerSolo(t)
	a := s.copies.cached(s.key).act
	s.write()
	s.edit(func(v *protocol.Placement) { v.Members[0].Yields = true })
	s.acknowledge("b")
	if got := len(take[*protocol.Ended](s)); got != 1 {
		t.Errorf("got %d ends after the key has moved, want 1", got)
	}
	s.owner.end(a, "again")
	s.pass(20 * ms)
	if got := len(take[*protocol.Ended](s)); got != 0 {
		t.Errorf("got %d further ends, want none", got)
	}
}

// Two members may use the same ID.
func TestRepeatReplacesNoCallOfAnotherMember(t *testing.T) {
	s := ownerSolo(t)
	request := protocol.Request{Key: s.key, Method: "set"}
	s.hear("b", &protocol.Ask{ID: 1, Request: request, Deadline: 5000 * ms})
	s.hear("c", &protocol.Ask{ID: 2, Again: 1, Request: request, Deadline: 5000 * ms})
	s.step(writeOf(last[*protocol.Execute](s)))
	s.acknowledge("b")
	if got := last[*protocol.Answer](s).ID; got != 1 {
		t.Errorf("got an answer to call %d, want one to call 1", got)
	}
}
