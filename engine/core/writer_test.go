package core

import (
	"testing"

	"chainmail/engine/protocol"
)

// startRead lets the owner a read a key that it holds with the given stamp.
func (s *solo) startRead(meta protocol.CopyMeta) {
	s.hold(stored(s.key, meta))
	s.pass(20 * ms)
	s.effects = nil
	s.ask("get")
}

// confirm answers the current Probe of the key. Each letter of ids names a member.
func (s *solo) confirm(code protocol.Code, ids string) {
	for _, id := range ids {
		s.hear(string(id), &protocol.Confirmed{Op: s.owner.activationOf(s.key).op, Key: s.key, Code: code})
	}
}

// readOutcome returns how far a read has come.
func (s *solo) readOutcome() string {
	switch {
	case len(take[*protocol.Execute](s)) > 0:
		return "runs"
	case len(take[*protocol.Prepare](s)) > 0:
		return "writes"
	}
	return "waits"
}

func TestAnswerToProbeWaitsOnlyForWritesOfItsKey(t *testing.T) {
	for _, isSameKey := range []bool{false, true} {
		s := stableSolo(t, "b")
		written := protocol.Key{Type: "t", Name: "other"}
		if isSameKey {
			written = s.key
		}
		s.copies.slot(s.key)
		s.hold(stored(written, metaOfB(5, 1)))
		probe := protocol.Message{From: "a", FromInc: 1, To: "b", Version: 5, Body: &protocol.Probe{Op: 1, Key: s.key}}
		s.effects = s.Step(s.scene.now, &Recv{probe}, nil) // the store has not got the write
		if got := Early(s.effects[len(s.effects)-1]); got == isSameKey {
			t.Errorf("its own key is unwritten: %t; got an early answer: %t", isSameKey, got)
		}
	}
}

// Another process has written the stamp, so all replicas are asked. d gains the key.
func TestProbeDoesNotWaitForLearnerToFill(t *testing.T) {
	for _, c := range []struct {
		name, next, acked, unfilled, want, wantResends string
	}{
		{"all answer", "abcd", "bc", "d", "runs", ""},
		{"the learner is silent", "abcd", "bc", "", "waits", ""},
		{"a replica refills", "abcd", "bd", "c", "waits", ""},
		{"the learners are a majority", "ade", "bc", "de", "waits", "de"},
	} {
		s := newSolo(t, "a")
		s.adopt(s.next(protocol.Switch, "abc", c.next))
		s.key = s.keyWhere(func(p *location) bool { return p.owner == "a" })
		s.env.cfg.Types = map[string]protocol.TypeConfig{s.key.Type: {Queries: []string{"get"}}}
		s.receiver.finishSession(&s.receiver.step)
		s.startRead(metaOfB(5, 1))
		s.effects = nil
		s.confirm(protocol.CodeOK, c.acked)
		s.confirm(protocol.CodeReceiving, c.unfilled)
		s.pass(20 * ms)
		if got, resends := s.readOutcome(), recipients[*protocol.Probe](s); got != c.want || resends != c.wantResends {
			t.Errorf("%s: got a read that %s and resends to %q, want one that %s and %q", c.name, got, resends, c.want, c.wantResends)
		}
	}
}

func TestProbeWaitsForSlowMinority(t *testing.T) {
	for _, c := range []struct {
		name, acked string
		change      func(*solo)
		wait        protocol.Time
		want        string
	}{
		{"c is slow", "b", func(*solo) {}, minMinorityWait - 20*ms, "waits"},
		{"c is silent", "b", func(*solo) {}, minMinorityWait + resendFirst, "writes"},
		{"c is down", "b", func(s *solo) { s.markDown("c") }, 0, "writes"},
		{"c has stopped", "", func(s *solo) { s.step(&ReachChanged{Reach: Reach{Unreachable: [][2]string{{"a", "c"}}}}) }, 0, "writes"},
		{"b and c are silent", "", func(*solo) {}, 4 * minMinorityWait, "waits"},
	} {
		s := stableSolo(t, "a")
		s.startRead(metaOfB(5, 1))
		s.confirm(protocol.CodeOK, c.acked)
		c.change(s)
		s.pass(c.wait)
		if got := s.readOutcome(); got != c.want {
			t.Errorf("%s: got a read that %s after %d ms, want one that %s", c.name, got, c.wait/ms, c.want)
		}
	}
}

// A refusal would make the owner acquire an epoch, although it only lacks the new placement.
func TestProbeOfOutdatedOwnerIsStale(t *testing.T) {
	s := stableSolo(t, "b")
	s.hold(stored(s.key, metaOfB(5, 2)))
	s.skipVersion()
	s.hearAt(5, "a", &protocol.Probe{Op: 1, Key: s.key, Stamp: metaOfB(5, 1).Stamp})
	if got := last[*protocol.Confirmed](s).Code; got != protocol.CodeStale {
		t.Errorf("got %s, want %s", got, protocol.CodeStale)
	}
}

func TestLateAnswerToProbeCausesNoResend(t *testing.T) {
	s := stableSolo(t, "a")
	s.startRead(metaOfB(5, 1))
	s.pass(3 * resendFirst / 2)
	s.effects = nil
	s.confirm(protocol.CodeOK, "b")
	s.pass(2 * receivingWait)
	if got := recipients[*protocol.Probe](s); got != "" {
		t.Errorf("got resends to %q, want none", got)
	}
}

func TestProbeAsksWriterOnlyOnceAndOnlyIfItIsListed(t *testing.T) {
	for _, c := range []struct{ writer, next, down, want string }{
		{"b", "abc", "", "bc"},
		{"d", "abc", "", "bcd"},
		{"d", "abcd", "", "bcd"},
		{"c", "abd", "", "bcd"},
		{"z", "abc", "", "bc"},
		{"d", "abc", "d", ""},
	} {
		s := newSolo(t, "a")
		s.adopt(s.next(map[bool]protocol.Stage{true: protocol.Stable, false: protocol.Switch}[c.next == "abc"], "abc", c.next))
		s.markDown(c.down)
		s.startRead(writtenBy(c.writer, 1, 1))
		if got := recipients[*protocol.Probe](s); got != c.want || len(take[*protocol.Probe](s)) > 0 {
			t.Errorf("%+v: got Probes to %q", c, got)
		}
	}
}

// The writer d is no replica any more. b and c have agreed.
func TestProbeNeedsAnswerOfFormerWriter(t *testing.T) {
	for _, c := range []struct {
		code        protocol.Code
		want        string
		wantResends string
	}{
		{protocol.CodeOK, "runs", ""},
		{protocol.CodeRefused, "writes", ""},
		{protocol.CodeStale, "waits", "d"},
		// d may have handed a later write over to b and c, after they have answered.
		{protocol.CodeMoved, "waits", "bcbc"},
		{protocol.CodeHandedOver, "waits", "bcbc"},
	} {
		s := stableSolo(t, "a")
		s.startRead(writtenBy("d", 1, 1))
		s.confirm(protocol.CodeOK, "bc")
		s.effects = nil
		s.confirm(c.code, "d")
		resends := recipients[*protocol.Probe](s)
		s.pass(3 * resendFirst / 2)
		resends += recipients[*protocol.Probe](s)
		if got := s.readOutcome(); got != c.want || resends != c.wantResends {
			t.Errorf("d answers %s: got a read that %s and resends to %q, want one that %s and %q",
				c.code, got, resends, c.want, c.wantResends)
		}
	}
}

func TestReplicaCannotAnswerForTheWriter(t *testing.T) {
	s := stableSolo(t, "a")
	s.startRead(writtenBy("d", 1, 1))
	s.confirm(protocol.CodeMoved, "b")
	s.confirm(protocol.CodeOK, "bc")
	if got := s.readOutcome(); got != "waits" {
		t.Errorf("got a read that %s, want one that waits for d", got)
	}
}

// The answer is about another key, but d may have handed over a later write of this one too.
func TestProbeInFlightStillWaitsForWriterThatHasHandedOver(t *testing.T) {
	s := stableSolo(t, "a")
	s.startRead(writtenBy("d", 1, 1))
	s.confirm(protocol.CodeOK, "b")
	s.hear("d", &protocol.Confirmed{Code: protocol.CodeHandedOver})
	s.confirm(protocol.CodeOK, "c")
	if got := s.readOutcome(); got != "waits" {
		t.Errorf("got a read that %s, want one that waits", got)
	}
}

func TestWriterIsAskedUntilItHasHandedOver(t *testing.T) {
	for _, c := range []struct {
		name   string
		code   protocol.Code
		change func(*solo)
		want   string
	}{
		{"has dropped the key", protocol.CodeMoved, func(*solo) {}, "bcd"},
		{"has handed over", protocol.CodeHandedOver, func(*solo) {}, "bc"},
		{"had handed over before the key moved again", protocol.CodeHandedOver, (*solo).skipVersion, "bcd"},
	} {
		s := stableSolo(t, "a")
		s.startRead(writtenBy("d", 1, 1))
		s.confirm(c.code, "d")
		s.confirm(protocol.CodeOK, "bc")
		s.step(last[*protocol.Execute](s).Outcome())
		c.change(s)
		s.key = s.keyWhere(func(p *location) bool { return p.owner == "a" })
		s.env.cfg.Types = map[string]protocol.TypeConfig{s.key.Type: {Queries: []string{"get"}}}
		s.startRead(writtenBy("d", 1, 1))
		if got := recipients[*protocol.Probe](s); got != c.want {
			t.Errorf("d %s: got Probes of the next key to %q, want %q", c.name, got, c.want)
		}
	}
}

// d is off the ring, and is asked for its write number 2.
func TestFormerWriterRefusesIfItMayHaveALaterWrite(t *testing.T) {
	asked := writtenBy("d", 2, 2)
	holds := func(seq uint64) func(*solo) {
		return func(s *solo) {
			s.hold(stored(s.key, writtenBy("d", 2, seq)))
			s.sweep.recompare()
		}
	}
	for _, c := range []struct {
		name   string
		change func(*solo)
		want   protocol.Code
	}{
		{"has handed over", func(*solo) {}, protocol.CodeHandedOver},
		{"holds that write", holds(2), protocol.CodeOK},
		{"holds a later write", holds(3), protocol.CodeRefused},
		{"holds an earlier write", holds(1), protocol.CodeMoved},
		{"has sent a write that it did not store", func(s *solo) {
			holds(2)(s)
			s.owner.lastUnstored = asked.Stamp.Epoch
		}, protocol.CodeRefused},
		{"has handed over since then", func(s *solo) { s.owner.lastUnstored = asked.Stamp.Epoch }, protocol.CodeHandedOver},
		{"is ahead", func(s *solo) {
			holds(2)(s)
			s.skipVersion()
		}, protocol.CodeStale},
		{"is in a change", func(s *solo) { s.adopt(s.next(protocol.Copy, "abc", "abce")) }, protocol.CodeMoved},
		{"has not swept", func(s *solo) { s.sweep.recompare() }, protocol.CodeMoved},
		{"keeps orphans", func(s *solo) { s.sweep.hasKept = true }, protocol.CodeMoved},
		{"offers orphans", func(s *solo) { s.sweep.orphans++ }, protocol.CodeMoved},
		{"reviews its activations", func(s *solo) { s.owner.order.cursor = new(listNode[activation]) }, protocol.CodeMoved},
		{"ends an activation", func(s *solo) { s.owner.ending++ }, protocol.CodeMoved},
	} {
		s := stableSolo(t, "d")
		s.pass(100 * ms)
		c.change(s)
		s.hearAt(5, "a", &protocol.Probe{Op: 1, Key: s.key, Stamp: asked.Stamp})
		if got := last[*protocol.Confirmed](s).Code; got != c.want {
			t.Errorf("d %s: got %s, want %s", c.name, got, c.want)
		}
	}
}

// The key moves while a handler of its former owner runs, which may still write.
func TestFormerWriterRefusesUntilItsActivationHasEnded(t *testing.T) {
	s := stableSolo(t, "a")
	s.answerRound(s.runCall(protocol.Change{Name: "v"}), protocol.CodeOK, "b", "c")
	s.ask("put")
	running := last[*protocol.Execute](s)
	s.adopt(s.next(protocol.Stable, "bcd", "bcd"))
	s.skipVersion() // it winds down only once
	check := func(want protocol.Code, wantEnding int) {
		t.Helper()
		s.hear("b", &protocol.Probe{Op: 1, Key: s.key, Stamp: s.meta().Stamp})
		if got := last[*protocol.Confirmed](s).Code; got != want || s.owner.ending != wantEnding {
			t.Errorf("got %s and %d activations that wind down, want %s and %d", got, s.owner.ending, want, wantEnding)
		}
	}
	check(protocol.CodeRefused, 1)
	s.step(running.Outcome())
	s.confirm(protocol.CodeOK, "bc")
	check(protocol.CodeOK, 0)
}

// If owner.ending fell below 0, a member could seem to have handed over while another activation still writes.
func TestActivationThatEndsAtOnceIsNotCountedAsWindingDown(t *testing.T) {
	s := stableSolo(t, "a")
	s.runCall(protocol.Change{Name: "v"})
	s.owner.end(s.owner.activationOf(s.key), "fenced")
	if got := s.owner.ending; got != 0 {
		t.Errorf("got %d activations that wind down, want 0", got)
	}
}

func TestReleaseIsSentOnlySoonAfterAMove(t *testing.T) {
	for age, want := range map[protocol.Time]string{formerFor / 2: releasing.String(), formerFor + 100*ms: preparing.String()} {
		s, k, set := reachScene(t)
		moved := s.placement(2, 1, 1, protocol.Stable, "abcde", "abcde", "", map[string]int{"": 3})
		moved.Find(set[0]).Yields = true
		s.now = 2 * formerFor // the age of the earlier placement does not matter
		s.place(moved, s.ids...)
		s.pass(age)
		s.step(set[1], s.now, &Call{ID: 1, Request: protocol.Request{Key: k, Method: "m"}, Deadline: s.now + 5000*ms})
		if got := s.cores[set[1]].Explain(k).Activation; got != want {
			t.Errorf("%d ms after the move: got an activation that is %s, want %s", age/ms, got, want)
		}
	}
}
