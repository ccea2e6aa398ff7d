package server

import (
	"bytes"
	"context"
	"net/http/httptest"
	"strings"
	"testing"

	"chainmail"
	"chainmail/actor"
	"chainmail/internal/api"
)

type visit struct {
	Guest string `json:"guest"`
	Hours int    `json:"hours"`
}

var house = actor.NewType("house", actor.Options[struct{ Visits int }]{})

func init() {
	type state = struct{ Visits int }
	actor.Handle(house, "enter", func(_ context.Context, s *state, v visit) (int, error) { return s.Visits, nil })
	actor.Query(house, "guests", func(context.Context, *state, actor.None) ([]visit, error) { return nil, nil })
}

// The command line knows the types of its program, without a member.
func TestTypesOfTheProgram(t *testing.T) {
	t.Setenv("CLUSTER_HTTP_ADDR", "127.0.0.1:1") // nobody listens there
	const table = `TYPE   METHOD  CHANGES  MESSAGE                              ANSWER
house  enter   yes      {"guest": string, "hours": integer}  integer
house  guests  no       -                                    [{"guest": string, "hours": integer}]
`
	for _, x := range []struct {
		code int
		says string
		args []string
	}{
		{exitOK, "counter\nhouse\nkv\n:4\n", []string{"__complete", "actors", "ask", ""}},
		{exitOK, "counter\nhouse\nkv\n:4\n", []string{"__complete", "ring", "locate", ""}},
		{exitOK, "enter\t{\"guest\": string, \"hours\": integer}\nguests\t-\n:4\n",
			[]string{"__complete", "actors", "ask", "house", "a", ""}},
		{exitOK, "cas\t", []string{"__complete", "actors", "ask", "kv", "a", ""}},
		{exitOK, "message: {\"guest\": string, \"hours\": integer}\n", []string{"__complete", "actors", "ask", "house", "a", "enter", ""}},
		{exitOK, table, []string{"actors", "schema", "house"}},
		{exitOK,
			`"message":{"type":"object","properties":{"guest":{"type":"string"},"hours":{"type":"integer","format":"int64"}},` +
				`"required":["guest","hours"]},"answer":{"type":"integer","format":"int64"}}`,
			[]string{"actors", "schema", "house", "enter", "--format", "ndjson"}},
		{exitUsage, "this program does not know home, and no member can be asked", []string{"actors", "schema", "home"}},
		{exitUsage, `unknown field "guests"`, []string{"actors", "ask", "house", "a", "enter", `{"guests":"ada"}`}},
		{exitUsage, "Next:  cluster actors schema house enter\n", []string{"actors", "ask", "house", "a", "enter", `{"hours":"two"}`}},
		{exitUsage, `a number does not fit; write {"delta": integer}`, []string{"actors", "ask", "counter", "a", "add", "1"}},
		{exitUsage, `unknown field "val"; write {"value": string, "value_base64": string}`,
			[]string{"actors", "ask", "kv", "a", "put", `{"val":"v"}`}},
		// Members may know more types and methods than this program.
		{exitNoLeader, "no endpoint", []string{"actors", "ask", "house", "a", "enter", `{"guest":"ada"}`}},
		{exitNoLeader, "no endpoint", []string{"actors", "ask", "house", "a", "sell", `{"price":1}`}},
		{exitNoLeader, "no endpoint", []string{"actors", "ask", "garden", "a", "enter", `{"price":1}`}},
	} {
		var out bytes.Buffer
		c := newCLI("shop", Program{Types: []actor.Registered{house}}, nil, &out, &out)
		if code := c.run(t.Context(), x.args); code != x.code || !strings.Contains(out.String(), x.says) {
			t.Errorf("%q: code %d, not %d, or it does not say %q:\n%s", x.args, code, x.code, x.says, &out)
		}
	}
}

// A program shows and calls types that only the members know.
func TestTypesOfTheMembers(t *testing.T) {
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, NodeID: "dev", Types: []actor.Registered{house}})
	if err != nil {
		t.Fatal(err)
	}
	s := api.NewServer(n, api.Options{})
	h := httptest.NewServer(s)
	t.Cleanup(func() { s.Close(); h.Close(); n.Close() })
	for _, x := range []struct {
		code int
		says string
		args []string
	}{
		{exitOK, "house  guests  no       -        [{\"guest\": string, \"hours\": integer}]\n",
			[]string{"actors", "schema", "house", "guests"}},
		{exitUsage, "neither this program nor the asked member knows home", []string{"actors", "schema", "home"}},
		{exitOK, "REPLICAS", []string{"ring", "locate", "house", "a"}},
		{exitOK, "REPLICAS", []string{"ring", "locate", "counter", "a"}},
		{exitUsage, `no type "home"; its types are counter, house, kv`, []string{"ring", "locate", "home", "a"}},
		{exitOK, "0\n", []string{"actors", "ask", "house", "a", "enter", `{"guest":"ada"}`}},
		{exitOK, "null\n", []string{"actors", "ask", "house", "a", "guests"}},
		{exitFailed, `a string does not fit "hours"; write {"guest": string, "hours": integer}`,
			[]string{"actors", "ask", "house", "a", "enter", `{"hours":"two"}`}},
	} {
		var out bytes.Buffer
		if code := run(t.Context(), append(x.args, "--http-addr", h.URL), nil, &out, &out); code != x.code ||
			!strings.Contains(out.String(), x.says) {
			t.Errorf("%q: code %d, not %d, or it does not say %q:\n%s", x.args, code, x.code, x.says, &out)
		}
	}
}
