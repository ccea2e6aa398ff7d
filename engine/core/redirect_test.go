package core

import (
	"slices"
	"testing"

	"chainmail/engine/protocol"
)

// Only the first redirects of a call, and one for each new placement, are followed at once. Otherwise two
// members that disagree would pass the call back and forth.
func TestFewRedirectsAreFollowedWithoutPause(t *testing.T) {
	s := newScene(3, func(string) *contents { return nil })
	var asked []string
	var last *protocol.Ask
	s.on = func(_ string, x Effect) {
		if x, ok := x.(*Send); ok && x.Msg.Body.Kind() == protocol.KindAsk {
			asked = append(asked, x.Msg.To)
			last = x.Msg.Body.(*protocol.Ask)
		}
	}
	redirect := func(from, to string) {
		answer := &protocol.Answer{ID: last.ID, Result: protocol.Result{Code: protocol.CodeRedirect, Owner: to, Version: 5}}
		s.step("a", 0, &Recv{protocol.Message{From: from, To: "a", FromInc: s.cores[from].env.cfg.Incarnation, Version: 5, Body: answer}})
	}
	one := map[string]int{"": 1}
	s.step("a", 0, &PlacementChanged{Placement: s.placement(1, 5, 0, protocol.Stable, "b", "b", "", one)})
	s.step("a", 0, &Call{ID: 1, Request: protocol.Request{Key: protocol.Key{Type: "t", Name: "k"}, Method: "add"}, Deadline: 5000 * ms})
	for range maxPromptRetries {
		redirect("b", "c")
	}
	s.step("a", 0, &PlacementChanged{Placement: s.placement(2, 6, 0, protocol.Stable, "c", "c", "", one)})
	redirect("b", "c")
	redirect("c", "b")
	if want := []string{"b", "b", "b", "c"}; !slices.Equal(asked, want) {
		t.Errorf("without a pause, got attempts at %v, want %v", asked, want)
	}
	s.step("a", maxRetryDelay, &Tick{})
	if want := []string{"b", "b", "b", "c", "c"}; !slices.Equal(asked, want) {
		t.Errorf("after a pause, got attempts at %v, want %v", asked, want)
	}
}

// The review of activations takes many steps, so one may end after the calls have been reviewed.
func TestLocalRedirectIsFollowedWithoutPause(t *testing.T) {
	s := stableSolo(t, "a")
	s.ask("put")
	op := s.owner.activationOf(s.key).op
	s.cluster.enter(s.next(protocol.Stable, "bcd", "bcd")) // without a review
	s.hear("b", &protocol.Promise{Op: op, Key: s.key})
	if got, want := recipients[*protocol.Ask](s), s.Explain(s.key).Owner; got != want {
		t.Errorf("got attempts at %q, want one at %s", got, want)
	}
}

func TestOnlyHintsDoNotWaitForAnOwner(t *testing.T) {
	for method, want := range map[string]int{"put": 0, protocol.NotifyMethod: 1} {
		s := stableSolo(t, "a")
		s.adopt(s.next(protocol.Stable, "bcd", "bcd"))
		s.markDown("bcd")
		s.ask(method)
		if got := len(take[*Reply](s)); got != want {
			t.Errorf("%s: got %d answers at once, want %d", method, got, want)
		}
	}
}
