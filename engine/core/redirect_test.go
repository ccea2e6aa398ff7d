package core

import (
	"slices"
	"testing"

	"chainmail/engine/protocol"
)

// A redirect is followed at once if the placement has changed since the call was sent. Otherwise it
// waits, because two members that disagree would pass the call back and forth.
func TestRedirectIsFollowedOnceForEachPlacement(t *testing.T) {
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
		answer := &protocol.Answer{ID: last.ID, Result: protocol.Result{Code: protocol.CodeRedirect, Owner: to, Version: 6}}
		s.step("a", 0, &Recv{protocol.Message{From: from, To: "a", FromInc: s.cores[from].env.cfg.Incarnation, Version: 6, Body: answer}})
	}
	one := map[string]int{"": 1}
	s.step("a", 0, &PlacementChanged{Placement: s.placement(1, 5, 0, protocol.Stable, "b", "b", "", one)})
	s.step("a", 0, &Call{ID: 1, Request: protocol.Request{Key: protocol.Key{Type: "t", Name: "k"}, Method: "add"}, Deadline: 5000 * ms})
	s.step("a", 0, &PlacementChanged{Placement: s.placement(2, 6, 0, protocol.Stable, "c", "c", "", one)})
	redirect("b", "c")
	redirect("c", "b")
	if want := []string{"b", "c"}; !slices.Equal(asked, want) {
		t.Errorf("without a pause, got attempts at %v, want %v", asked, want)
	}
	s.step("a", maxRetryDelay, &Tick{})
	if want := []string{"b", "c", "c"}; !slices.Equal(asked, want) {
		t.Errorf("after a pause, got attempts at %v, want %v", asked, want)
	}
}
