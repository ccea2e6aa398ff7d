package kinds

import (
	"errors"
	"fmt"
	"testing"

	"chainmail/engine/protocol"
)

func TestWatchWaitsUntilAWatchedPageChanges(t *testing.T) {
	pages := map[string]protocol.Page{}
	var last WatchedState
	for i, step := range []struct{ write, remove, want string }{
		{want: "map[]"},
		{want: "waits"},
		{write: "a", want: "map[a:[2]]"},
		{write: "b", want: "map[a:[2] b:[3]]"},
		{write: "b", want: "map[a:[2] b:[4]]"},
		{write: protocol.FirstRequestPage, want: "waits"},
		{remove: "a", want: "map[b:[4]]"},
		{remove: "b", want: "map[]"},
		{remove: protocol.FirstRequestPage, want: "waits"},
	} {
		stamp := protocol.Stamp{Seq: uint64(i)}
		if step.write != "" {
			pages[step.write] = protocol.Page{Name: step.write, Data: []byte{byte(i)}, Stamp: stamp}
		}
		delete(pages, step.remove)
		x := RunWatch(&protocol.Execute{Request: protocol.Request{Body: last.ETag}, State: pagesOf(pages), Stamp: stamp})
		got := "waits"
		if !x.Waits {
			var err error
			if last, err = ParseWatchedState(x.Body); err != nil {
				t.Fatal(err)
			}
			got = fmt.Sprint(last.Pages)
		}
		if got != step.want || len(x.Changes) > 0 {
			t.Errorf("step %d: got %s and %d changes, want %s and none", i, got, len(x.Changes), step.want)
		}
	}
}

func TestParseStamp(t *testing.T) {
	for _, s := range []protocol.Stamp{{}, {Epoch: protocol.Epoch{Version: 3, Number: 1 << 60, Member: "m@1.2"}, Seq: 7}} {
		if got, err := ParseStamp(s.String()); got != s || err != nil {
			t.Errorf("%s became %s, %v", s, got, err)
		}
	}
	for _, text := range []string{"", "1.2.3", "1.2@m", "1.2.3.4@m", "01.2.3@m", "-1.2.3@m", "x.2.3@m"} {
		if _, err := ParseStamp(text); !errors.As(err, new(*protocol.AppError)) {
			t.Errorf("%q: %v", text, err)
		}
	}
}
