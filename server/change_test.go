package server

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail/internal/api"
	"chainmail/internal/test/testenv"
)

// An idempotency key skips the checks only for a change that exists already.
func TestKeyDoesNotSkipChecks(t *testing.T) {
	inScene(t, 5, func(t *testing.T, s *scene) {
		const first = "cluster change apply --replicas counter=2 --idempotency-key first --detach"
		id := s.do(first)
		s.ended()
		for _, i := range []int{3, 4} {
			s.kill(i)
			s.down(i)
		}
		var msgs bytes.Buffer
		c := cliOver(s, &msgs, &msgs)
		line := "change apply --remove m0 --yes --detach --idempotency-key second"
		code := c.run(t.Context(), strings.Fields(line+" --http-addr inside://localhost"))
		if code != exitGaveUp || !strings.Contains(msgs.String(), "--accept quorums") {
			t.Errorf("code %d\n%s", code, &msgs)
		}
		if again := s.do(first); again != id {
			t.Errorf("the repeat of change %s returns %s", id, again)
		}
	})
}

// slowPerson needs a minute to type a word.
type slowPerson struct {
	word  io.Reader
	ready bool
}

func (p *slowPerson) Read(b []byte) (int, error) {
	if !p.ready {
		time.Sleep(time.Minute) // virtual time
		p.ready = true
	}
	return p.word.Read(b)
}

// punctual refuses requests whose time is up, as a real transport does.
type punctual struct{ http.RoundTripper }

func (p punctual) RoundTrip(r *http.Request) (*http.Response, error) {
	if err := r.Context().Err(); err != nil {
		return nil, err
	}
	return p.RoundTripper.RoundTrip(r)
}

// The time that a person needs to confirm does not count for the timeout.
func TestSlowConfirmation(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	inScene(t, 4, func(t *testing.T, s *scene) {
		s.fill(100 << 10)
		s.do("cluster limits --rate 1KiB") // so that the change still runs when it is aborted
		confirm := func(line, word string) string {
			var out, msgs bytes.Buffer
			in := &slowPerson{word: strings.NewReader(word + "\n")}
			c := cliOver(punctual{s}, &out, &msgs)
			c.stdin = input{Reader: in, isTerminal: true}
			if c.run(t.Context(), strings.Fields(line+" --http-addr inside://localhost")) != exitOK {
				t.Fatalf("%s: %s", line, &msgs)
			}
			return strings.TrimSpace(out.String())
		}
		confirm("change abort", confirm("change apply --remove m3 --detach", "m3"))
	})
}

// hangingProgress is a network on which some hosts never answer a request for the progress of a change.
type hangingProgress struct {
	http.RoundTripper
	hosts []string
}

func (n hangingProgress) RoundTrip(r *http.Request) (*http.Response, error) {
	if slices.Contains(n.hosts, r.URL.Host) && strings.HasPrefix(r.URL.Path, "/v1/changes/") {
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	return n.RoundTripper.RoundTrip(r)
}

// A command that follows a change asks the next member if one does not answer. If none answers, it
// says that the change was not stopped.
func TestChangeIsFollowedAtNextMember(t *testing.T) {
	inScene(t, 4, func(t *testing.T, s *scene) {
		s.remove(3)
		watch := func(hanging ...string) error { // not the command: synctest forbids its signal handler
			c := cliOver(hangingProgress{s, hanging}, io.Discard, io.Discard)
			c.addrs, c.timeout = []string{"inside://a", "inside://b", "inside://c"}, 5*time.Second
			cl, err := c.client()
			if err != nil {
				t.Fatal(err)
			}
			defer cl.Close()
			return c.watch(t.Context(), cl, s.change)
		}
		if err := watch("a", "b"); err != nil {
			t.Errorf("two of three members hang: %v", err)
		}
		if err := watch("a", "b", "c"); err == nil || !strings.Contains(err.Error(), "this does not stop change "+s.change) {
			t.Errorf("all members hang: %v", err)
		}
	})
}

// A change that replaces another one also does what the first request has not asked for.
func TestWatchPrintsTheResultOfTheRequest(t *testing.T) {
	inScene(t, 4, func(t *testing.T, s *scene) {
		s.fill(100 << 10)
		s.do("cluster limits --rate 1KiB")
		s.remove(3)
		first := s.change
		s.do("cluster change apply --retarget --replicas counter=2 --yes --detach")
		s.do("cluster limits --rate 0")
		var out strings.Builder
		c := cliOver(onlyMember{s.Node(0)}, &out, io.Discard)
		c.addrs, c.timeout = []string{"inside://a"}, 5*time.Second
		// Not the command: synctest forbids its signal handler.
		err := c.ask(t.Context(), func(_ context.Context, cl *api.Client) error { return c.watch(t.Context(), cl, first) })
		if got := out.String(); err != nil || !strings.Contains(got, first+", done") || strings.Contains(got, "counter=2") {
			t.Errorf("got %v and\n%s\nwant that %s is done, and only what it has asked for", err, got, first)
		}
	})
}
