package command

import (
	"bytes"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"chainmail/internal/testenv"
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
		if code != exitPreflight || !strings.Contains(msgs.String(), "preflight quorums") {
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
