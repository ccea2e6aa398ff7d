package command

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"chainmail/chainmailtest"
	"chainmail/internal/virtualtime"
)

// An idempotency key skips the checks only for a change that exists already.
func TestKeyDoesNotSkipChecks(t *testing.T) {
	now := time.Now()
	virtualtime.Test(t, func(t *testing.T) {
		time.Sleep(time.Until(now)) // as in TestStuckChange
		s := &scene{t: t, Cluster: chainmailtest.New(t, chainmailtest.Options{Members: 5})}
		const first = "cluster change apply --replicas counter=2 --idempotency-key first --detach"
		id := s.do(first)
		s.ended()
		for _, i := range []int{3, 4} {
			s.kill(i)
			s.down(i)
		}
		var talk bytes.Buffer
		c := &cli{name: "cluster", out: &talk, talk: &talk, inside: s}
		line := "change apply --remove m0 --yes --detach --idempotency-key second"
		code := c.run(t.Context(), strings.Fields(line+" --http-addr inside://localhost"))
		if code != exitPreflight || !strings.Contains(talk.String(), "preflight quorums") {
			t.Errorf("code %d\n%s", code, &talk)
		}
		if again := s.do(first); again != id {
			t.Errorf("the repeat of change %s returns %s", id, again)
		}
	})
}
