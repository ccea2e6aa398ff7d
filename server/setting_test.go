package server

import (
	"bytes"
	"errors"
	"io"
	"net/http"
	"strings"
	"testing"
)

// delayingNetwork keeps the first modifying request, and fails it as a broken connection would.
type delayingNetwork struct {
	http.RoundTripper
	delayed *http.Request
}

func (n *delayingNetwork) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Method == http.MethodGet || n.delayed != nil {
		return n.RoundTripper.RoundTrip(r)
	}
	body, err := io.ReadAll(r.Body)
	n.delayed = r.Clone(r.Context())
	n.delayed.Body = io.NopCloser(bytes.NewReader(body))
	return nil, errors.Join(err, io.ErrUnexpectedEOF)
}

func TestDelayedAttemptDoesNotUndoLaterCommand(t *testing.T) {
	inScene(t, 4, func(t *testing.T, s *scene) {
		s.fill(10 << 10)
		s.do("cluster limits --rate 1KiB")
		s.remove(3) // a change that does not end
		for _, c := range [][2]string{
			{"messages pause", "messages resume"},
			{"messages resume", "messages pause"}, // the first has no effect
			{"change pause", "change resume"},
			{"change resume", "change pause"},
			{"removals suspend", "removals resume"},
			{"cordon m1", "uncordon m1"},
			{"limits --rate 2KiB", "limits --rate 1KiB"},
		} {
			network := &delayingNetwork{RoundTripper: onlyMember{s.Node(1)}}
			var out strings.Builder
			args := strings.Fields(c[0] + " --http-addr inside://localhost")
			if code := cliOver(network, &out, &out).run(t.Context(), args); code != exitOK {
				t.Fatalf("%s: got exit code %d, want that the retry succeeds\n%s", c[0], code, &out)
			}
			s.expect(c[1], exitOK)
			if got := serveAPI(s.Node(2), network.delayed.WithContext(t.Context())).StatusCode; got != http.StatusConflict {
				t.Errorf("%s, delayed until after %s: got status %d, want 409", c[0], c[1], got)
			}
		}
		s.do("cluster change abort --yes")
	})
}
