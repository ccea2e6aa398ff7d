package host_test

import (
	"context"
	"math"
	"strings"
	"testing"

	"google.golang.org/protobuf/types/known/structpb"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
)

// echo is a Sender that answers each call with the call's body.
type echo struct{ calls.Placements }

func (echo) Do(_ context.Context, c calls.Call) (protocol.Result, error) {
	return protocol.Result{Body: c.Body}, nil
}

func same[S, T any](t *actor.Type[S], name string) {
	actor.Query(t, name, func(_ context.Context, _ *S, v T) (T, error) { return v, nil })
}

// Messages and answers are converted from and to JSON. Protobuf messages use protobuf's own JSON
// format. Invalid JSON is refused.
func TestAskJSON(t *testing.T) {
	typ := actor.NewType("typ", actor.Options[struct{ N int }]{Codec: actor.Protobuf})
	same[struct{ N int }, struct{ A, B int }](typ, "plain")
	same[struct{ N int }, *structpb.Value](typ, "proto")
	if err := actor.Check(typ); err != nil {
		t.Fatal(err)
	}
	for _, x := range []struct{ method, in, out, err string }{
		{"plain", `{"A":1,"B":2}`, `{"A":1,"B":2}`, ""},
		{"plain", ``, "", "a JSON value is missing"},
		{"plain", `{"A":1,"C":2}`, "", `unknown field "C"; write {"A": integer, "B": integer}`},
		{"plain", `{"A":1,"B":"2"}`, "", `a string does not fit "B"; write {"A": integer, "B": integer}`},
		{"plain", `{"A":1} {}`, "", "more text after the JSON value"},
		{"plain", `{"A"`, "", "unexpected EOF"},
		{"plain", `[1]`, "", `an array does not fit; write {"A": integer, "B": integer}`},
		{"proto", `[1,"x",null]`, `[1,"x",null]`, ""},
		{"proto", `{`, "", "unexpected"},
	} {
		m := host.TypeOf(typ).Method(x.method)
		out, err := m.AskJSON(t.Context(), echo{}, m.Call("k", []byte(x.in)))
		if got := strings.ReplaceAll(string(out), ", ", ","); got != x.out {
			t.Errorf("%s %s gives %s", x.method, x.in, out)
		}
		if (err == nil) != (x.err == "") || err != nil && !strings.Contains(err.Error(), x.err) {
			t.Errorf("%s %s: %v", x.method, x.in, err)
		}
	}
}

// A field that JSON cannot represent does not prevent the others from being shown. Tags apply.
func TestShowState(t *testing.T) {
	type state struct {
		F float64
		V *structpb.Value
		M actor.Map[string, int]

		Named  int                         `json:"named,omitempty"`
		Secret int                         `json:"-"`
		Group  struct{ L actor.List[int] } `json:"group"`
		Hidden struct{ L actor.List[int] } `json:"-"`
	}
	pages := program(t, actor.Protobuf, map[string]protocol.Page{}, func(s *state) {
		s.F, s.V = math.Inf(1), structpb.NewBoolValue(true)
		s.M.Set("a", 1)
	})
	kept := map[string][]byte{}
	for name, p := range pages {
		kept[name] = p.Data
	}
	got, err := host.TypeOf(actor.NewType("typ", actor.Options[state]{Codec: actor.Protobuf})).ShowState(kept, host.WithoutEntries)
	if want := `{"F":"+Inf","M":{"pages":1},"V":true,"group.L":{"pages":0},"named":0}`; err != nil || string(got) != want {
		t.Errorf("%s, %v; %s is wanted", got, err, want)
	}
}
