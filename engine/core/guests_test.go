package core

import (
	"fmt"
	"strings"
	"testing"

	"chainmail/engine/protocol"
)

// TestStartsOfOneMember has members b and c send messages for new keys to a, without pause. b may
// start only so many activations in a second. The rest of its messages run afterwards. c is not
// affected, and keys that are active take messages of b.
func TestStartsOfOneMember(t *testing.T) {
	s := newScene(3, func(string) *contents { return nil })
	v := s.placement(1, 5, 0, protocol.Stable, "a", "a", "", map[string]int{"": 1})
	for _, id := range s.ids {
		s.step(id, 0, &PlacementChanged{Placement: v})
	}
	answers := map[string]map[protocol.Code]int{"b": {}, "c": {}}
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *protocol.Execute:
			s.step(id, x.Now, &protocol.Executed{Activation: x.Activation, Seq: x.Seq})
		case *Reply:
			answers[id][x.Result.Code]++
		}
	}
	calls := uint64(0)
	call := func(from, key string) {
		calls++
		s.step(from, 0, &Call{ID: calls, Request: protocol.Request{Key: protocol.Key{Type: "t", Name: key},
			Method: "m"}, Deadline: 5000 * ms})
	}
	const more = 10
	for i := range protocol.DefaultLimits.Starts + more {
		call("b", fmt.Sprint(i))
	}
	call("b", "0")
	call("c", "x")
	s.each = func() {
		if b, c := answers["b"][protocol.CodeOK], answers["c"][protocol.CodeOK]; s.now == 900*ms &&
			(b != protocol.DefaultLimits.Starts+1 || c != 1) {
			t.Errorf("in the first second, %d messages of b and %d of c were run, want %d and 1", b, c, protocol.DefaultLimits.Starts+1)
		}
	}
	s.run(1200*ms, nil)
	if n := s.cores["a"].Stats().Postponed; n < more {
		t.Errorf("%d messages were counted as sent back, want at least %d", n, more)
	}
	if b := answers["b"]; b[protocol.CodeOK] != int(calls)-1 || len(b) != 1 {
		t.Errorf("afterwards, the answers of b are %v, want %d that are ok", b, calls-1)
	}
}

// TestRefusedStartNamesItsLimit checks that the text for a message that may start no activation has
// the number that this shard allows.
func TestRefusedStartNamesItsLimit(t *testing.T) {
	const shards, maximum = 4, 3
	c := newShards(Config{Self: "a", Incarnation: 1, Limits: protocol.Limits{Starts: shards * maximum}}, shards, 0, nil)[0]
	s := scene{ids: []string{"a", "b"}}
	c.Step(0, &PlacementChanged{Placement: s.placement(1, 1, 0, protocol.Stable, "a", "a", "", map[string]int{"": 1})}, nil)
	refused := ""
	for i := 0; refused == "" && i < 100; i++ {
		k := protocol.Key{Type: "t", Name: fmt.Sprint(i)}
		if protocol.ShardOf(k, shards) != 0 {
			continue
		}
		for _, x := range c.Step(0, &Recv{protocol.Message{From: "b", FromInc: 2, To: "a", Version: 1,
			Body: &protocol.Ask{ID: uint64(i + 1), Request: protocol.Request{Key: k}, Deadline: 5000 * ms}}}, nil) {
			if x, ok := x.(*Send); ok && x.Msg.Body.Kind() == protocol.KindAnswer {
				refused = x.Msg.Body.(*protocol.Answer).Result.Text
			}
		}
	}
	if want := fmt.Sprintf("started %d activations", maximum); !strings.Contains(refused, want) {
		t.Errorf("a message is refused with %q, want %q", refused, want)
	}
}
