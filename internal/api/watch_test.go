package api

import (
	"io"
	"net/http"
	"slices"
	"testing"

	"chainmail/internal/testenv"
)

// hanging members send one event, and then nothing any more. The event tells what they were asked.
type hanging struct{}

func (hanging) RoundTrip(r *http.Request) (*http.Response, error) {
	in, out := io.Pipe()
	go func() {
		event := Watched{Name: MakeName(r.URL.Host + " from " + r.URL.Query().Get("from")), Token: "old", Value: []byte("1")}
		io.WriteString(out, event.event()+Watched{Token: "new"}.event())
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
		for e, err := range c.Watch(t.Context(), "kv", "k", "first") {
			if seen = append(seen, e.Key); err != nil || len(seen) == 2 {
				break
			}
		}
		if want := []string{"a from first", "b from new"}; !slices.Equal(seen, want) {
			t.Errorf("got %q, want %q", seen, want)
		}
	})
}
