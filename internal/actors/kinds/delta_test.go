package kinds

import (
	"fmt"
	"strings"
	"testing"

	"chainmail/engine/protocol"
)

func storedPage(name, data string, seq uint64) protocol.Page {
	return protocol.Page{Name: name, Data: []byte(data), Stamp: protocol.Stamp{Seq: seq}, Sum: protocol.PageSum(name, []byte(data))}
}

func TestDeltaGivesTheStateOrDoesNotFit(t *testing.T) {
	old := []protocol.Page{storedPage("a", "old-a", 1), storedPage("b", "old-b", 3)}
	base := RunWatch(&protocol.Execute{State: protocol.NewPages(old)}).Body
	for name, x := range map[string]struct {
		state   []protocol.Page
		removed string // as far as the owner knows
		want    string
	}{
		"unchanged":        {state: old, want: "empty"},
		"changed":          {state: []protocol.Page{old[0], storedPage("b", "new-b", 4)}, want: "map[a:old-a b:new-b]"},
		"removed":          {state: old[:1], removed: "b", want: "map[a:old-a]"},
		"refused removal":  {state: append(old[:2:2], storedPage("c", "c", 4)), removed: "b", want: "map[a:old-a b:old-b c:c]"},
		"deleted":          {want: "map[]"},
		"created again":    {state: []protocol.Page{storedPage("c", "c", 5)}, want: "map[c:c]"},
		"unknown removal":  {state: old[:1], want: "does not fit"},
		"an older version": {state: []protocol.Page{old[0], storedPage("b", "lost", 2)}, want: "does not fit"},
	} {
		q := DeltaRequest{ETag: ETagIn(base), Since: protocol.Stamp{Seq: 3}}
		e := &protocol.Execute{Request: protocol.Request{Body: q.Append(nil)}, State: protocol.NewPages(old), Next: protocol.Stamp{Seq: 4}}
		var r Removals
		r.RunWatch(e)
		r.Note(e, []protocol.Change{{Name: x.removed, Delete: true}})
		e.State = protocol.NewPages(x.state)
		answer := r.RunWatch(e)
		got := "does not fit"
		if b, ok := ApplyDelta(base, answer.Body); ok {
			state, _ := ParseWatchedState(b)
			got = fmt.Sprintf("%s", state.Pages)
		} else if len(answer.Body) == 0 {
			got = "empty"
		}
		if got != x.want || answer.Waits || strings.Contains(string(answer.Body), "old-") {
			t.Errorf("%s: got %s from %q, want %s from an answer without old pages", name, got, answer.Body, x.want)
		}
	}
}

func TestDeltasHaveTheBytesOfVersion3(t *testing.T) {
	request := DeltaRequest{ETag: []byte("12345678"), Since: protocol.Stamp{Seq: 3}, Waits: true}.Append(nil)
	state := protocol.NewPages([]protocol.Page{{Name: "a", Sum: 1}, {Name: "b", Data: []byte("x"), Stamp: protocol.Stamp{Seq: 4}, Sum: 2}})
	r := Removals{recent: []removal{{"c", protocol.Stamp{Seq: 4}}}}
	answer := r.RunWatch(&protocol.Execute{Request: protocol.Request{Body: request}, State: state}).Body
	if want := "12345678\x010.0.3@"; string(request) != want {
		t.Errorf("got the request %q, want %q", request, want)
	}
	if want := "\x01\x05\x01\x01c" + string(etagOf(state)) + "\x01b\x01x"; string(answer) != want {
		t.Errorf("got the answer %q, want %q", answer, want)
	}
}
