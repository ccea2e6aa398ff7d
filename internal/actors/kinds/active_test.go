package kinds

import (
	"testing"

	"chainmail/engine/protocol"
)

func TestUpdateActiveMarker(t *testing.T) {
	plain := []protocol.Page{{Name: "v"}}
	marked := []protocol.Page{{Name: protocol.ActivePage}, {Name: "v"}}
	type result struct{ adds, removes, runs, stops bool }
	for name, c := range map[string]struct {
		state  []protocol.Page
		method string
		x      protocol.Executed
		work   Work
		want   result
	}{
		"read of a missing key": {work: StoppableWork},
		"first write": {x: protocol.Executed{Changes: []protocol.Change{{Name: "v"}}}, work: StoppableWork,
			want: result{adds: true, runs: true}},
		"delete":  {state: plain, x: protocol.Executed{Changes: []protocol.Change{{Delete: true}}}, work: PendingWork},
		"no work": {state: plain},
		"restart": {state: plain, work: StoppableWork, want: result{adds: true, runs: true}},
		"resume":  {state: marked, work: PendingWork, want: result{runs: true}},
		"finish":  {state: marked, want: result{removes: true}},
		"stop": {state: marked, x: protocol.Executed{Stop: true}, work: StoppableWork,
			want: result{removes: true, stops: true}},
		"idle": {state: marked, method: protocol.IdleMethod, work: StoppableWork,
			want: result{removes: true, stops: true}},
		"stop, pending": {state: marked, x: protocol.Executed{Stop: true}, work: PendingWork, want: result{stops: true}},
		"idle, pending": {state: marked, method: protocol.IdleMethod, work: PendingWork, want: result{runs: true}},
	} {
		e := &protocol.Execute{Request: protocol.Request{Method: c.method}, State: protocol.NewPages(c.state)}
		got := result{runs: UpdateActiveMarker(e, &c.x, c.work)}
		got.stops = c.x.Stop
		for _, ch := range c.x.Changes {
			if ch.Name == protocol.ActivePage {
				got.adds = !ch.Delete
				got.removes = ch.Delete
			}
		}
		if got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}
