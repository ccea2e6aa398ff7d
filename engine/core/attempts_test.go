package core

import (
	"fmt"
	"testing"
	"time"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// twoCores has a member a that makes calls, and a member b that owns all keys. The test decides when
// messages arrive and when handlers end.
type twoCores struct {
	now     protocol.Time
	cores   map[string]*Core
	queued  map[string][]protocol.Message
	replies map[uint64]protocol.Result
	running []*protocol.Execute
}

func newTwoCores() *twoCores {
	s := &twoCores{now: ms, cores: map[string]*Core{}, queued: map[string][]protocol.Message{}, replies: map[uint64]protocol.Result{}}
	onRing := []ring.Member{{ID: "b", Weight: 1}}
	p := &protocol.Placement{Revision: 1, Version: 5, StageBegan: 5, Base: onRing, Next: onRing, Target: onRing,
		Ring: ring.Params{Hash: ring.HashV1, VNodes: 8}, Replicas: map[string]int{"": 1},
		Members: []protocol.MemberInfo{{ID: "a", Incarnation: 1}, {ID: "b", Incarnation: 2}}}
	for _, m := range p.Members {
		types := map[string]protocol.TypeConfig{"t": {Mailbox: 1, Idle: time.Second}}
		s.cores[m.ID] = newSingle(Config{Self: m.ID, Incarnation: m.Incarnation, Boot: 1, Types: types}, 0, nil)
		s.step(m.ID, &PlacementChanged{Placement: p})
	}
	return s
}

func (s *twoCores) step(id string, in Input) {
	for _, x := range s.cores[id].Step(s.now, in, nil) {
		switch x := x.(type) {
		case *Send:
			s.queued[x.Msg.To] = append(s.queued[x.Msg.To], x.Msg)
		case *Reply:
			s.replies[x.ID] = x.Result
		case *protocol.Execute:
			s.running = append(s.running, x)
		}
	}
}

func (s *twoCores) deliver(to string) {
	for len(s.queued[to]) > 0 {
		m := s.queued[to][0]
		s.queued[to] = s.queued[to][1:]
		s.step(to, &Recv{Msg: m})
	}
}

// finish ends the oldest handler with a write, and returns its request ID.
func (s *twoCores) finish() string {
	id := s.running[0].RequestID
	s.end(protocol.Executed{Changes: []protocol.Change{{Name: "v", Data: []byte(id)}}})
	return id
}

// The first attempt of a call is refused, and the refusal is delayed. Meanwhile the member sends a second
// attempt, which is committed. The caller must not be told that the call was not run.
func TestRefusalOfOneAttemptIsNotFinal(t *testing.T) {
	s := newTwoCores()
	for i, at := range []string{"b", "b", "a"} { // one runs, one waits, and one finds the mailbox full
		r := protocol.Request{Key: protocol.Key{Type: "t", Name: "k"}, Method: "add", RequestID: fmt.Sprint(i + 1)}
		s.step(at, &Call{ID: uint64(i + 1), Deadline: 5000 * ms, Request: r})
		s.deliver("b")
	}
	s.finish()
	s.step("a", &AnswersLost{Member: "b"})
	s.deliver("a")
	s.deliver("b")
	if s.finish(); s.finish() != "3" {
		t.Fatal("the second attempt has not run")
	}
	s.deliver("a")
	if r := s.replies[3]; r.Code != protocol.CodeOK && r.Code != protocol.CodeUnknownOutcome {
		t.Errorf("got %s (%s) for a committed write, want success or an unknown outcome", r.Code, r.Text)
	}
}

// end ends the oldest handler with the outcome x, and returns its Execute.
func (s *twoCores) end(x protocol.Executed) *protocol.Execute {
	e := s.running[0]
	s.running = s.running[1:]
	x.Activation = e.Activation
	x.Seq = e.Seq
	s.step("b", &x)
	return e
}

var withdrawal = protocol.Request{Key: protocol.Key{Type: "t", Name: "k"}, Method: "withdraw", RequestID: "1"}

// The first attempt of a call fails, and the member sends a repeat before that answer arrives. The
// repeat may succeed, so the caller must not get the failure.
func TestAnswerToFirstAttemptIsIgnoredAfterRepeat(t *testing.T) {
	s := newTwoCores()
	s.step("a", &Call{ID: 1, Deadline: 5000 * ms, Request: withdrawal})
	s.deliver("b")
	s.end(protocol.Executed{AppCode: protocol.AppFailed})
	s.step("a", &AnswersLost{Member: "b"})
	s.deliver("a")
	if r, ok := s.replies[1]; ok {
		t.Fatalf("got the answer %s while the repeat is on its way, want none", r.Code)
	}
	s.deliver("b")
	if e := s.end(protocol.Executed{Changes: []protocol.Change{{Name: protocol.FirstRequestPage}}}); !e.IsRepeat {
		t.Error("the second attempt is not marked as a repeat")
	}
	s.deliver("a")
	if r, ok := s.replies[1]; !ok || r.Code != protocol.CodeOK {
		t.Errorf("got the answer %s (%t), want the success of the repeat", r.Code, ok)
	}
}

func TestFailedRepeatIsDefiniteOnlyIfRecorded(t *testing.T) {
	record := protocol.Change{Name: protocol.FirstRequestPage}
	tooLarge := protocol.Change{Name: "v", Data: make([]byte, protocol.MaxStateBytes+1)}
	for name, c := range map[string]struct {
		outcome protocol.Executed
		want    uint16
	}{
		"recorded":        {protocol.Executed{AppCode: protocol.AppFailed, Changes: []protocol.Change{record}}, protocol.AppFailed},
		"found":           {protocol.Executed{AppCode: protocol.AppFailed, Stamp: protocol.Stamp{Seq: 1}}, protocol.AppFailed},
		"not recorded":    {protocol.Executed{AppCode: protocol.AppFailed}, protocol.AppUnknown},
		"changes refused": {protocol.Executed{Changes: []protocol.Change{tooLarge, record}}, protocol.AppUnknown},
		"to be retried":   {protocol.Executed{AppCode: protocol.AppRetry}, protocol.AppRetry},
		"too old":         {protocol.Executed{AppCode: protocol.AppTooOld}, protocol.AppTooOld},
	} {
		s := newTwoCores()
		repeat := withdrawal
		repeat.IsRepeat = true
		s.step("b", &Call{ID: 1, Deadline: 5000 * ms, Request: repeat})
		s.deliver("b")
		s.end(c.outcome)
		s.deliver("b")
		if got := s.replies[1].AppCode; got != c.want {
			t.Errorf("%s: got the code %d, want %d", name, got, c.want)
		}
	}
}

func TestAnsweredCallsLeaveNoTimers(t *testing.T) {
	s := newTwoCores()
	for i := range 100 {
		r := protocol.Request{Key: protocol.Key{Type: "t", Name: fmt.Sprint(i)}, Method: "add"}
		s.step("a", &Call{ID: uint64(i + 1), Deadline: protocol.Time(24 * time.Hour), Request: r})
		s.deliver("b")
		s.finish()
		s.deliver("a")
	}
	for end := s.now + 2*maxTimerDelay; s.now < end; s.now += 100 * ms {
		s.step("a", &Tick{})
		s.step("b", &Tick{})
	}
	for id, c := range s.cores {
		if n := len(c.env.timers.slots); n > 0 {
			t.Errorf("member %s: got timers at %d instants, want none", id, n)
		}
	}
}
