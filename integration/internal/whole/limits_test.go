package whole

import (
	"context"
	"testing"
	"time"

	"chainmail"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// A message with a distant deadline may stay queued after its call has failed, unless its actor has answered.
func TestLimitModelAfterError(t *testing.T) {
	for _, c := range []struct {
		name string
		err  error
		took time.Duration
		want int
	}{
		{"caller gave up", &rpc.Error{Class: rpc.ErrUnknownOutcome, Cause: context.Canceled}, waitTimeout, 1},
		{"caller's member stopped", rpc.ErrClosed, time.Second, 1},
		{"caller's member stopped in the same instant", rpc.ErrClosed, 0, 1},
		{"connection lost", &rpc.Error{Class: rpc.ErrUnknownOutcome}, time.Second, 1},
		{"inner call failed", &rpc.Error{Class: rpc.ErrUnknownOutcome, AppCode: 1}, time.Second, 0},
		{"success", nil, time.Second, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				l := newLimitModel(&Script{})
				m := l.begin(nil, 0, "kv/k0")
				time.Sleep(c.took)
				l.end(m, time.Now().Add(century), c.err)
				time.Sleep(maxTimeout)
				if got := l.waited(l.begin(nil, 0, "kv/k0")); got != c.want {
					t.Errorf("got %d queued messages, want %d", got, c.want)
				}
			})
		})
	}
}

// After a node has returned ErrClosed, its later messages are not counted. Those of other nodes still are.
func TestLimitModelAfterClose(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		l, a, b := newLimitModel(&Script{}), new(chainmail.Node), new(chainmail.Node)
		for _, from := range []*chainmail.Node{a, a, a, b} {
			l.end(l.begin(from, 0, "kv/k0"), time.Now().Add(century), rpc.ErrClosed)
			time.Sleep(time.Second)
		}
		if got := l.waited(l.begin(a, 0, "kv/k0")); got != 2 {
			t.Errorf("got %d queued messages, want 2: the first of each node", got)
		}
	})
}
