package core

import (
	"slices"
	"testing"

	"chainmail/engine/protocol"
)

// TestParkedInOrder checks that messages from one member to a key run in the order in which they
// came, however many placements they wait for.
func TestParkedInOrder(t *testing.T) {
	s := newScene(1, func(string) *contents { return nil })
	s.drop = func(m protocol.Message) bool { return m.To == "b" }
	c := s.cores["a"]
	// Each step looks at one waiting message.
	c.env.cfg.Types, c.env.cfg.Sizes.Walk = map[string]protocol.TypeConfig{"t": {}}, 1
	var ran []string
	s.on = func(id string, x Effect) {
		if e, ok := x.(*protocol.Execute); ok {
			ran = append(ran, string(e.Body))
			s.step(id, s.now, &protocol.Executed{Activation: e.Activation, Seq: e.Seq})
		}
	}
	var sent []string
	for i := range 5 {
		sent = append(sent, string(rune('1'+i)))
		s.step("a", s.now, &Recv{protocol.Message{From: "b", FromInc: 2, To: "a", Version: 3, Body: &protocol.Ask{ID: uint64(i + 1),
			Request:  protocol.Request{Key: protocol.Key{Type: "t", Name: "k"}, Method: "add", Body: []byte(sent[i])},
			Deadline: 5000 * ms}}})
	}
	for version := range uint64(3) {
		v := s.placement(version+1, version+1, 0, protocol.Stable, "a", "a", "", map[string]int{"": 1})
		v.Members = append(v.Members, protocol.MemberInfo{ID: "b", Incarnation: 2})
		s.step("a", s.now, &PlacementChanged{Placement: v})
	}
	s.pass(500 * ms)
	if !slices.Equal(ran, sent) {
		t.Errorf("messages ran as %v, sent as %v", ran, sent)
	}
}

func TestRestartedMemberAnswersOnceItIsRegistered(t *testing.T) {
	s := stableSolo(t, "b")
	s.env.cfg.Start++
	s.hear("a", &protocol.Probe{Op: 1, Key: s.key})
	s.hear("a", &protocol.Release{Op: 2, Key: s.key})
	answers := func() int { return len(take[*protocol.Confirmed](s)) + len(take[*protocol.Released](s)) }
	s.edit(func(*protocol.Placement) {})
	if got := answers(); got != 0 {
		t.Errorf("got %d answers before its start is listed, want none", got)
	}
	s.editMembers("b", func(m *protocol.MemberInfo) { m.Start = s.env.cfg.Start })
	if got := answers(); got != 2 {
		t.Errorf("got %d answers once its start is listed, want 2", got)
	}
}
