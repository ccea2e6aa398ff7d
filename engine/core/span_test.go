package core

import (
	"fmt"
	"strings"
	"testing"

	"chainmail/engine/protocol"
)

// TestSpans calls a key before there is a placement, with and without metadata. Only the first call
// has Spans.
func TestSpans(t *testing.T) {
	s := newScene(3, func(string) *contents { return nil })
	var got []string
	for _, id := range s.ids {
		s.cores[id] = newSingle(Config{Self: id, Incarnation: uint64(id[0]-'a') + 1, Boot: 1, Spans: true}, 0, nil)
	}
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *Span:
			if x.Metadata != "m" || x.Ended < x.Began {
				t.Errorf("%+v", x)
			}
			got = append(got, fmt.Sprint(x.Name, " ", x.Member == "a", " ", x.Ended-x.Began >= 50*ms))
		case *protocol.Execute:
			s.step(id, s.now, &protocol.Executed{Activation: x.Activation, Seq: x.Seq, Changes: []protocol.Change{{Name: "p"}}})
		}
	}
	for i, m := range []string{"m", ""} {
		s.step("a", 1, &Call{ID: uint64(i + 1),
			Request: protocol.Request{Key: protocol.Key{Type: "t", Name: fmt.Sprint("k", i)}, Metadata: m}, Deadline: 10_000 * ms})
	}
	s.run(1000*ms, map[protocol.Time]*protocol.Placement{60 * ms: s.placement(1, 1, 1, protocol.Stable, "a", "a", "",
		map[string]int{"": 1})})
	if want := "waiting true true, held true false, commit true false"; strings.Join(got, ", ") != want {
		t.Errorf("got %s", strings.Join(got, ", "))
	}
}
