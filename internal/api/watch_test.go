package api

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"testing"

	"chainmail/internal/test/testenv"
)

// hanging members send one event, and then nothing any more. The event tells what they were asked.
type hanging struct{}

func (hanging) RoundTrip(r *http.Request) (*http.Response, error) {
	in, out := io.Pipe()
	go func() {
		fmt.Fprintf(out, "id: old\ndata: \"%s from %s\"\n\nid: new\n\n", r.URL.Host, r.URL.Query().Get("from"))
		<-r.Context().Done()
		out.Close()
	}()
	return &http.Response{StatusCode: http.StatusOK, Body: in}, nil
}

func TestWatchLeavesSilentMember(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		inside := &http.Transport{}
		inside.RegisterProtocol("inside", hanging{})
		c := NewClient([]string{"inside://a", "inside://b"}, "", inside)
		defer c.Close()
		var seen []string
		path := func(from string) string { return "/?from=" + from }
		for e, err := range decodeEvents[string](c.follow(t.Context(), "first", path)) {
			if seen = append(seen, e); err != nil || len(seen) == 2 {
				break
			}
		}
		if want := []string{"a from first", "b from new"}; !slices.Equal(seen, want) {
			t.Errorf("got %q, want %q", seen, want)
		}
	})
}
