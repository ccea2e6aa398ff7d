package core

import (
	"slices"
	"testing"

	"chainmail/engine/protocol"
)

// keyedSolo is a member that is the only replica of its key. The test is its runner.
type keyedSolo struct{ *solo }

func newKeyedSolo(t *testing.T) keyedSolo {
	s := newSolo(t, "a")
	s.adopt(s.next(protocol.Stable, "a", "a"))
	s.pass(20 * ms)
	return keyedSolo{s}
}

func (s keyedSolo) send(method, idempotencyKey string) {
	s.call(protocol.Request{Key: s.key, Method: method, IdempotencyKey: idempotencyKey})
}

// executing returns the message that is being executed. It must have the given idempotency key.
func (s keyedSolo) executing(idempotencyKey string) *protocol.Execute {
	s.t.Helper()
	e := last[*protocol.Execute](s.solo)
	if e.IdempotencyKey != idempotencyKey {
		s.t.Fatalf("got the call %q, want %q", e.IdempotencyKey, idempotencyKey)
	}
	return e
}

func (s keyedSolo) finish(e *protocol.Execute, x protocol.Executed) {
	x.Activation = e.Activation
	x.Seq = e.Seq
	s.step(&x)
}

func (s keyedSolo) wantIdle() {
	s.t.Helper()
	if got := take[*protocol.Execute](s.solo); len(got) > 0 {
		s.t.Fatalf("got the call %q, want none", got[0].IdempotencyKey)
	}
}

// result returns the answer to the n-th call, counted from 1.
func (s keyedSolo) result(n uint64) protocol.Result {
	s.t.Helper()
	i := slices.IndexFunc(s.effects, func(x Effect) bool { r, ok := x.(*Reply); return ok && r.ID == n })
	if i < 0 {
		s.t.Fatalf("got no answer to call %d", n)
	}
	return s.effects[i].(*Reply).Result
}

var postponed = protocol.Executed{IsPostponed: true}

func TestPostponedCallIsOvertakenUntilItContinues(t *testing.T) {
	s := newKeyedSolo(t)
	for _, id := range []string{"x", "y", "", ""} {
		s.send("put", id)
	}
	s.finish(s.executing("x"), postponed)
	s.finish(s.executing("y"), postponed)
	running := s.executing("")
	s.send(protocol.ContinueMethod, "y")
	s.finish(running, protocol.Executed{})
	s.finish(s.executing("y"), postponed) // before the later call
	s.finish(s.executing(""), protocol.Executed{})
	s.wantIdle()
	s.send(protocol.ContinueMethod, "")
	s.finish(s.executing("x"), protocol.Executed{})
	running = s.executing("y")
	s.send(protocol.ContinueMethod, "y") // it overtakes the Executed
	s.finish(running, postponed)
	s.finish(s.executing("y"), postponed)
	s.wantIdle()
	s.pass(5000 * ms)
	if got := s.result(2); got.Code != protocol.CodeUnavailable {
		t.Errorf("at the deadline: got %+v, want unavailable", got)
	}
}

func TestCallIsNotPostponedInAnEndingActivation(t *testing.T) {
	s := newKeyedSolo(t)
	s.send("put", "x")
	running := s.executing("x")
	s.owner.windDown(s.owner.activationOf(s.key), "moved")
	s.finish(running, postponed)
	s.pass(100 * ms) // the call is routed again
	if again := s.executing("x"); again.Activation == running.Activation {
		t.Error("got the call in the same activation, want the next one")
	}
}

// The failure of an automatic retry is definite only if the key has kept it. Otherwise the first attempt may still run.
func TestRetryIsDefiniteOnlyWithAnOutcome(t *testing.T) {
	for _, x := range []struct {
		idempotencyKey, page string
		want                 uint16
	}{
		{"x", protocol.OutcomePrefix + "x", protocol.AppFailed},
		{"x", "state", protocol.AppUnknown},
		{"", protocol.OutcomePrefix + "x", protocol.AppUnknown}, // as in a restore
	} {
		s := newKeyedSolo(t)
		s.call(protocol.Request{Key: s.key, Method: "put", IdempotencyKey: x.idempotencyKey, IsRepeat: true})
		failure := protocol.Executed{AppCode: protocol.AppFailed, Changes: []protocol.Change{{Name: x.page}}}
		s.finish(s.executing(x.idempotencyKey), failure)
		if got := s.result(1).AppCode; got != x.want {
			t.Errorf("%+v: got the code %d", x, got)
		}
	}
}

// A full mailbox takes as many more calls with an idempotency key, for the runner to refuse. A postponed call keeps
// out no call without one.
func TestFullMailboxLeavesTheRefusalToTheRunner(t *testing.T) {
	s := newKeyedSolo(t)
	s.env.cfg.Limits.Mailbox = 1
	s.send("put", "postponed")
	s.finish(s.executing("postponed"), postponed)
	s.send("put", "refused")
	running := s.executing("refused")
	s.send("put", "")
	s.send("put", "too many")
	if got := s.result(4); running.Refusal == "" || got.Code != protocol.CodeOverloaded {
		t.Errorf("got the refusal %q and then %+v, want one and overloaded", running.Refusal, got)
	}
	s.finish(running, protocol.Executed{})
	if got := s.executing("").Refusal; got != "" {
		t.Errorf("got the refusal %q for a call without a key, want none", got)
	}
}
