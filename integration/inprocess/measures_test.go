package inprocess

import (
	"context"
	"errors"
	"testing"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/client"
	"chainmail/rpc"
)

// TestRequestMetrics checks that calls of members and clients are counted by outcome, and that calls
// of unknown types and methods add no values.
func TestRequestMetrics(t *testing.T) {
	type state struct{ N int }
	typ := actor.NewType("measured", actor.Options[state]{})
	add := actor.Handle(typ, "add", func(_ context.Context, s *state, n int) (int, error) {
		if n < 0 {
			return 0, errors.New("too few")
		}
		s.N += n
		return s.N, nil
	})
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, Types: []actor.Registered{typ}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	x, err := client.Dial(t.Context(), client.Config{Members: []string{n.Addr()}})
	if err != nil {
		t.Fatal(err)
	}
	defer x.Close()
	calls := func() {
		for _, from := range []actor.Asker{n, x} {
			for _, k := range []int{1, 1, -1} {
				if _, err := add.Ask(t.Context(), from, "k", k); (err != nil) != (k < 0) {
					t.Fatal(err)
				}
			}
			for _, c := range []rpc.Request{{Type: "measured", Key: "k", Method: "other"}, {Type: "other", Key: "k", Method: "add"}} {
				if _, err := from.Invoke(t.Context(), c); err == nil {
					t.Fatalf("%s.%s was answered", c.Type, c.Method)
				}
			}
		}
	}
	values := func() (counts map[string]float64, took *admin.Histogram) {
		counts = map[string]float64{}
		for _, m := range n.Admin().Metrics() {
			switch m.Name {
			case "chainmail_requests_total":
				counts[m.Labels["type"]+"."+m.Labels["method"]+" "+m.Labels["outcome"]] = m.Value
			case "chainmail_request_seconds":
				took = m.Histogram
			}
		}
		return counts, took
	}
	calls()
	if counts, _ := values(); len(counts) > 0 {
		t.Errorf("calls were counted before somebody read the metrics: %v", counts)
	}
	calls()
	counts, took := values()
	if len(counts) != 2 || counts["measured.add ok"] != 4 || counts["measured.add handler-failed"] != 2 {
		t.Errorf("%v", counts)
	}
	if took == nil || took.Count != 6 || took.Sum <= 0 {
		t.Errorf("%+v", took)
	}
}
