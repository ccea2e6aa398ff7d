package core

import (
	"slices"
	"testing"

	"chainmail/engine/protocol"
)

// commitOf returns a commit of the key by a, in an epoch of the given placement version.
func (s *solo) commitOf(version, seq uint64) *protocol.Accept {
	stamp := protocol.Stamp{Epoch: protocol.Epoch{Version: version, Number: 9, Member: "a"}, Seq: seq}
	return &protocol.Accept{Op: 1, Key: s.key, Stamp: stamp, Full: true, Pages: stored(s.key, protocol.CopyMeta{Stamp: stamp}).Pages}
}

// Member d gains the key at version 5.
func TestLearnerStoresCommitWithoutCounting(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(*solo, *protocol.Accept)
		want   protocol.Code
	}{
		{"a whole state", func(*solo, *protocol.Accept) {}, protocol.CodeStored},
		{"a delta to its copy", func(s *solo, b *protocol.Accept) {
			s.hold(stored(s.key, metaOfB(5, 1)))
			b.Full, b.Prev = false, metaOfB(5, 1).Stamp
		}, protocol.CodeStored},
		{"a delta to another state", func(_ *solo, b *protocol.Accept) {
			b.Full, b.Prev = false, metaOfB(5, 1).Stamp
		}, protocol.CodeNeedFull},
		{"a corrupt page", func(_ *solo, b *protocol.Accept) { b.Pages[0].Sum++ }, protocol.CodeReceiving},
		{"an epoch that may be collected", func(s *solo, b *protocol.Accept) { *b = *s.commitOf(4, 1) }, protocol.CodeReceiving},
		{"an old epoch, and it has a copy", func(s *solo, b *protocol.Accept) {
			s.hold(stored(s.key, metaOfB(5, 1)))
			*b = *s.commitOf(4, 1)
		}, protocol.CodeStored},
		{"an epoch below its promise", func(s *solo, _ *protocol.Accept) {
			s.copies.promise(s.copies.slot(s.key), protocol.Epoch{Version: 5, Number: 10, Member: "b"})
		}, protocol.CodeReceiving},
		{"leftovers", func(s *solo, _ *protocol.Accept) {
			s.receiver.step.bulk.leftovers = s.cluster.placement.ranges
		}, protocol.CodeReceiving},
		{"a newer placement", func(s *solo, _ *protocol.Accept) {
			s.skipVersion()
			s.hold(stored(s.key, metaOfB(5, 1)))
		}, protocol.CodeStale},
	} {
		s := joinerSolo(t)
		commit := s.commitOf(5, 1)
		c.change(s, commit)
		s.hearAt(5, "a", commit)
		got := last[*protocol.Accepted](s).Code
		if isStored := s.meta().Stamp == commit.Stamp; got != c.want || isStored != (got == protocol.CodeStored) || s.isFilled() {
			t.Errorf("%s: got %s, stored %t and filled %t, want %s", c.name, got, isStored, s.isFilled(), c.want)
		}
	}
}

func TestOtherMembersThatDoNotCountStoreNoCommit(t *testing.T) {
	for name, start := range map[string]func() *solo{
		"it has lost the key": func() *solo {
			s := newSolo(t, "b")
			v := s.next(protocol.Switch, "abc", "ab")
			v.Members[1].Refilling = true
			s.adopt(v)
			return s
		},
		"it gains the only replica before Raft has recorded that": func() *solo {
			s := newSolo(t, "d")
			v := s.next(protocol.Switch, "a", "d")
			v.Replicas = map[string]int{"": 1}
			v.NoSingles = true
			s.adopt(v)
			s.receiver.finishSession(&s.receiver.step)
			return s
		},
	} {
		s := start()
		s.hear("c", s.commitOf(5, 1))
		if got := last[*protocol.Accepted](s).Code; got != protocol.CodeReceiving || !s.meta().Stamp.IsZero() {
			t.Errorf("%s: got %s and the copy %v, want %s and none", name, got, s.meta(), protocol.CodeReceiving)
		}
	}
}

func TestLearnerPullsKeyOnlyForRepeatedRequest(t *testing.T) {
	for isRepeat, want := range map[bool]string{false: "", true: "abc"} {
		s := joinerSolo(t)
		whole, delta := s.commitOf(5, 2), s.commitOf(5, 2)
		delta.Full, delta.Prev = false, s.commitOf(5, 1).Stamp
		whole.IsRepeat, delta.IsRepeat = isRepeat, isRepeat
		for _, request := range []protocol.Body{
			&protocol.Prepare{Op: 1, Key: s.key, IsRepeat: isRepeat}, whole, delta,
			&protocol.Confirm{Op: 1, Key: s.key, IsRepeat: isRepeat}, &protocol.Probe{Op: 1, Key: s.key, IsRepeat: isRepeat},
		} {
			s := joinerSolo(t)
			s.hear("a", request)
			if got := recipients[*protocol.PullKey](s); got != want {
				t.Errorf("%T, a repeat: %t: got pulls from %q, want %q", request, isRepeat, got, want)
			}
		}
	}
}

func TestOwnerMarksOnlyResendsAsRepeats(t *testing.T) {
	for _, kind := range []protocol.Kind{protocol.KindPrepare, protocol.KindAccept, protocol.KindConfirm, protocol.KindProbe} {
		s := switchingOwner(t)
		var got []bool
		s.scene.drop = func(m protocol.Message) bool {
			if m.To == "b" && m.Body.Kind() == kind {
				got = append(got, isRepeat(m.Body))
			}
			return m.To != s.self
		}
		switch write := (protocol.Change{Name: "v"}); kind {
		case protocol.KindPrepare:
			s.ask("put")
		case protocol.KindAccept:
			s.runCall(write)
		case protocol.KindConfirm:
			s.answerRound(s.runCall(write), protocol.CodeOK, "b", "c", "d")
			s.runCall()
		case protocol.KindProbe:
			s.ask("get")
		}
		s.pass(2 * resendFirst)
		if want := []bool{false, true}; !slices.Equal(got, want) {
			t.Errorf("kind %d: got the marks %v, want %v", kind, got, want)
		}
	}
}

func TestLearnerPullsNoKeyForWholeStateOrOffer(t *testing.T) {
	s := joinerSolo(t)
	delta := s.commitOf(5, 2)
	delta.Full, delta.Prev = false, s.commitOf(5, 1).Stamp
	offer := &protocol.Offer{Entries: []protocol.SentCopy{{Key: s.key}}}
	for _, b := range []protocol.Body{delta, s.commitOf(5, 2), offer, offer} {
		s.hear("a", b)
		if got := recipients[*protocol.PullKey](s); got != "" {
			t.Errorf("%T: got pulls from %q, want none", b, got)
		}
	}
}

func TestRefillingMemberPullsKeyAtOnce(t *testing.T) {
	for rate, want := range map[int64]string{0: "ac", 1 << 20: ""} {
		s := stableSolo(t, "b")
		s.edit(func(v *protocol.Placement) { v.Rate = rate })
		s.startRefill("b")
		s.hear("a", &protocol.Prepare{Op: 1, Key: s.key})
		if got := recipients[*protocol.PullKey](s); got != want {
			t.Errorf("rate limit %d: got pulls from %q, want %q", rate, got, want)
		}
	}
}

// switchingOwner returns the owner a of a key that d gains. Without d, a quorum needs both b and c.
func switchingOwner(t *testing.T) *solo {
	s := newSolo(t, "a")
	s.adopt(s.next(protocol.Switch, "abc", "abcd"))
	s.pass(20 * ms)
	return s
}

// runCall lets b and c promise an epoch if a asks for one, and runs a handler. It returns the operation of
// the round, whose messages it removes.
func (s *solo) runCall(changes ...protocol.Change) (op uint64) {
	s.t.Helper()
	s.ask("put")
	if prepares := take[*protocol.Prepare](s); len(prepares) > 0 {
		for _, id := range []string{"b", "c"} {
			s.hear(id, &protocol.Promise{Op: prepares[0].Op, Key: s.key, Promised: prepares[0].Epoch})
		}
	}
	outcome := last[*protocol.Execute](s).Outcome()
	outcome.Changes = changes
	s.step(outcome)
	s.effects = nil
	return s.owner.activationOf(s.key).op
}

func (s *solo) answerRound(op uint64, code protocol.Code, ids ...string) {
	for _, id := range ids {
		s.hear(id, &protocol.Accepted{Op: op, Key: s.key, Code: code})
	}
}

func TestOwnerAsksLearnerAgainOnlyIfItIsNeeded(t *testing.T) {
	for _, c := range []struct {
		name   string
		change func(s *solo, op uint64)
		want   string // the recipients of the first resend
	}{
		{"may answer", func(*solo, uint64) {}, ""},
		{"is down", func(s *solo, _ uint64) { s.markDown("c") }, "cd"},
		{"is unreachable", func(s *solo, _ uint64) { s.scene.know(Reach{Unreachable: [][2]string{{"a", "c"}}}, "a") }, "cd"},
		{"is full", func(s *solo, _ uint64) { s.fillDisk("c") }, "cd"},
		{"has not filled the key", func(s *solo, op uint64) { s.answerRound(op, protocol.CodeReceiving, "c") }, "cd"},
	} {
		for _, code := range []protocol.Code{protocol.CodeStored, protocol.CodeReceiving} {
			s := switchingOwner(t)
			op := s.runCall(protocol.Change{Name: "v"})
			s.answerRound(op, protocol.CodeOK, "b")
			c.change(s, op)
			s.answerRound(op, code, "d")
			s.pass(20 * ms)
			if got := recipients[*protocol.Accept](s); got != c.want || len(take[*Reply](s)) > 0 {
				t.Errorf("c %s, d answers %s: got resends to %q, want %q, and no reply", c.name, code, got, c.want)
			}
		}
	}
}

// With one replica, the learner is a quorum of its own. No call may wait for a timer, unless the pull is slow.
func TestOwnerPollsLearnerThatEachQuorumNeeds(t *testing.T) {
	s := newSolo(t, "a")
	v := s.next(protocol.Switch, "a", "d")
	v.Replicas = map[string]int{"": 1}
	s.adopt(v)
	s.pass(20 * ms)
	s.ask("put")
	if !last[*protocol.Prepare](s).IsRepeat {
		t.Error("the first Prepare does not make the learner pull the key")
	}
	op := s.owner.activationOf(s.key).op
	s.scene.now += ms
	for range 2 * maxPolls {
		s.hear("d", &protocol.Promise{Op: op, Key: s.key, Code: protocol.CodeReceiving})
	}
	if got := len(take[*protocol.Prepare](s)); got != maxPolls {
		t.Errorf("got %d repeats without a pause, want %d", got, maxPolls)
	}
	s.pass(2 * receivingWait)
	if got := recipients[*protocol.Prepare](s); got != "d" {
		t.Errorf("after a pause, got repeats to %q, want d", got)
	}
}

// c is silent, and nothing reports that. The learner may take its place, but c may only be slow.
func TestOwnerAsksLearnerAgainAfterAnUnansweredResend(t *testing.T) {
	s := switchingOwner(t)
	s.ask("put")
	prepare := last[*protocol.Prepare](s)
	s.hear("b", &protocol.Promise{Op: prepare.Op, Key: s.key, Promised: prepare.Epoch})
	s.hear("d", &protocol.Promise{Op: prepare.Op, Key: s.key, Code: protocol.CodeReceiving})
	for _, want := range []string{"c", "cd"} {
		s.pass(2 * resendFirst)
		if got := recipients[*protocol.Prepare](s); got != want {
			t.Errorf("at %d ms: got resends to %q, want %q", s.scene.now/ms, got, want)
		}
	}
}

func TestOwnerRepairsOnlyReplicaThatMayLackTheState(t *testing.T) {
	const silent = protocol.CodeUnavailable
	write := []protocol.Change{{Name: "v"}}
	for _, c := range []struct {
		name    string
		changes []protocol.Change
		code    protocol.Code // of d
		want    string
	}{
		{"acknowledges a write", write, protocol.CodeOK, ""},
		{"stores a write", write, protocol.CodeStored, ""},
		{"does not store a write", write, protocol.CodeReceiving, "d"},
		{"misses a write", write, silent, "d"},
		{"cannot confirm a read", nil, protocol.CodeReceiving, ""},
		{"misses a read", nil, silent, "d"},
	} {
		for _, order := range []string{"dbc", "bcd"} {
			s := switchingOwner(t)
			s.answerRound(s.runCall(write...), protocol.CodeOK, "b", "c", "d")
			op := s.runCall(c.changes...)
			for _, id := range order {
				if id != 'd' {
					s.answerRound(op, protocol.CodeOK, string(id))
				} else if c.code != silent {
					s.answerRound(op, c.code, "d")
				}
			}
			s.pass(repairDelay - 20*ms)
			early := recipients[*protocol.Accept](s)
			s.pass(40 * ms)
			if got := recipients[*protocol.Accept](s); early != "" || got != c.want {
				t.Errorf("d %s, in the order %s: got repairs of %q, and %q after the delay, want only %q after it",
					c.name, order, early, got, c.want)
			}
		}
	}
}

func TestLearnerAgreesToProbeUnlessItHasALaterWrite(t *testing.T) {
	for seq, want := range map[uint64]protocol.Code{1: protocol.CodeReceiving, 2: protocol.CodeReceiving, 3: protocol.CodeRefused} {
		s := joinerSolo(t)
		s.hear("a", s.commitOf(5, seq))
		s.hear("a", &protocol.Probe{Op: 2, Key: s.key, Stamp: s.commitOf(5, 2).Stamp})
		if got := last[*protocol.Confirmed](s).Code; got != want {
			t.Errorf("it has write %d, and is asked for write 2: got %s, want %s", seq, got, want)
		}
	}
}
