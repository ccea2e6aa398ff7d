package kinds

import (
	"testing"

	"chainmail/engine/core"
)

func TestUpdateActiveMarker(t *testing.T) {
	plain := []core.Page{{Name: "v"}}
	marked := []core.Page{{Name: core.ActivePage}, {Name: "v"}}
	type result struct{ adds, removes, runs, stops bool }
	for name, c := range map[string]struct {
		state  []core.Page
		method string
		x      core.Executed
		work   Work
		want   result
	}{
		"read of a missing key": {work: StoppableWork},
		"first write": {x: core.Executed{Changes: []core.Change{{Name: "v"}}}, work: StoppableWork,
			want: result{adds: true, runs: true}},
		"delete":  {state: plain, x: core.Executed{Changes: []core.Change{{Delete: true}}}, work: PendingWork},
		"no work": {state: plain},
		"restart": {state: plain, work: StoppableWork, want: result{adds: true, runs: true}},
		"resume":  {state: marked, work: PendingWork, want: result{runs: true}},
		"finish":  {state: marked, want: result{removes: true}},
		"stop": {state: marked, x: core.Executed{Stop: true}, work: StoppableWork,
			want: result{removes: true, stops: true}},
		"idle": {state: marked, method: core.IdleMethod, work: StoppableWork,
			want: result{removes: true, stops: true}},
		"stop, pending": {state: marked, x: core.Executed{Stop: true}, work: PendingWork, want: result{stops: true}},
		"idle, pending": {state: marked, method: core.IdleMethod, work: PendingWork, want: result{runs: true}},
	} {
		e := &core.Execute{Request: core.Request{Method: c.method}, State: core.NewPages(c.state)}
		got := result{runs: UpdateActiveMarker(e, &c.x, c.work)}
		got.stops = c.x.Stop
		for _, ch := range c.x.Changes {
			if ch.Name == core.ActivePage {
				got.adds = !ch.Delete
				got.removes = ch.Delete
			}
		}
		if got != c.want {
			t.Errorf("%s: got %+v, want %+v", name, got, c.want)
		}
	}
}
