package coordinator

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"chainmail/coordinator/membership"
	"chainmail/internal/msgpack"
	"chainmail/internal/peer"
)

// hang stops the main loop of a leader's Raft for a time, as a write to a hanging disk does. That
// loop calls the filter of an observer when a server is added.
func (m *member) hang(d time.Duration) {
	end := time.Now().Add(d)
	m.raft.RegisterObserver(raft.NewObserver(nil, false, func(*raft.Observation) bool {
		m.c.sleepUntil(end)
		return false
	}))
	m.raft.AddNonvoter("x", raft.ServerAddress(addrOf("x")), 0, 0)
	synctest.Wait()
}

// makeReadsNeedLog commits an entry that is no command. The leader then cannot tell that its
// placement is up to date; see appliedAll.
func (m *member) makeReadsNeedLog() {
	if err := m.raft.Barrier(0).Error(); err != nil {
		m.c.t.Fatal(err)
	}
}

// A leader with an up-to-date placement answers reads, and commands without an effect, even while
// its log hangs.
func TestVirtualReadsWhileTheLogHangs(t *testing.T) {
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		c.grown("a")
		a := c.leader()
		a.hang(time.Minute)
		ctx, done := context.WithTimeout(c.ctx, time.Second)
		defer done()
		_, err := a.LeaderPlacement(ctx)
		if err := errors.Join(err, a.SetLimits(ctx, a.Placement().Limits)); err != nil {
			c.t.Error(err)
		}
		c.pass(time.Minute)
	})
}

// A call at a leader whose log hangs ends at its deadline. Only a command that was given to Raft
// has an unknown outcome.
func TestVirtualDeadlinesWhileTheLogHangs(t *testing.T) {
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		c.grown("a")
		a := c.leader()
		a.makeReadsNeedLog()
		a.hang(time.Minute)
		for _, x := range []struct {
			name    string
			unknown bool
			call    func(context.Context) error
		}{
			{"placement", false, func(ctx context.Context) error { _, err := a.LeaderPlacement(ctx); return err }},
			{"new limits", true, func(ctx context.Context) error {
				return a.SetLimits(WithSeenRevision(ctx, a.Placement().Revision), membership.Limits{Rate: 5})
			}},
		} {
			ctx, done := context.WithTimeout(c.ctx, time.Second)
			at := time.Now()
			err := x.call(ctx)
			done()
			if d := time.Since(at); d != time.Second || !errors.Is(err, context.DeadlineExceeded) ||
				errors.Is(err, ErrUnknownOutcome) != x.unknown {
				c.t.Errorf("%s: %v after %s", x.name, err, d)
			}
			for _, cause := range []error{ErrUnknownOutcome, context.DeadlineExceeded} {
				if strings.Count(fmt.Sprint(err), cause.Error()) > 1 {
					c.t.Errorf("%s: the error repeats itself: %v", x.name, err)
				}
			}
		}
		if err := a.SetLimits(c.ctx, membership.Limits{Rate: 6}); err != nil {
			c.t.Errorf("a command that waits for the log: %v", err)
		}
	})
}

// Calls that were abandoned while the log hangs do not pile up. Further calls are told what to do,
// and their commands do not reach the log.
func TestVirtualAbandonedCallsAreBounded(t *testing.T) {
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		c.grown("a")
		a := c.leader()
		a.makeReadsNeedLog()
		a.hang(time.Minute)
		read := func(ctx context.Context) error { _, err := a.LeaderPlacement(ctx); return err }
		write := func(ctx context.Context) error { return a.SetLimits(ctx, membership.Limits{Rate: 5}) }
		briefly := func(call func(context.Context) error) error {
			ctx, done := context.WithTimeout(c.ctx, time.Microsecond) // all calls fit into one queueTimeout
			defer done()
			return call(ctx)
		}
		abandon := func() (goroutines int) {
			for range maxPendingCalls {
				_ = briefly(read)
			}
			synctest.Wait()
			return runtime.NumGoroutine()
		}
		// The count includes goroutines outside this test. A leak adds at least one for each call.
		if first, second := abandon(), abandon(); second-first >= maxPendingCalls {
			c.t.Errorf("%d goroutines have become %d", first, second)
		}
		for _, call := range []func(context.Context) error{read, write} {
			err := briefly(call)
			if !errors.Is(err, ErrBusy) || !notAppended(err) || !strings.Contains(err.Error(), "check its disk") {
				c.t.Errorf("a call above the limit: %v", err)
			}
		}
		if err := a.SetLimits(c.ctx, membership.Limits{Rate: 6}); err != nil {
			c.t.Errorf("a command that waits for the log: %v", err)
		}
	})
}

// banned is the Requester of a member that the others refuse once isBanned is set.
type banned struct {
	Requester
	isBanned atomic.Bool
}

func (b *banned) At(addr, member string) peer.Destination {
	if member != "" {
		return b.Requester.At(addr, member)
	}
	return func(ctx context.Context, kind uint8, payload []byte) ([]byte, error) {
		if b.isBanned.Load() {
			return nil, ErrRemoved
		}
		return b.Requester.At(addr, member)(ctx, kind, payload)
	}
}

// A member that knows no leader relays its requests through another one, which may just have left.
// The sender must retry then. It must not conclude that it was removed itself.
func TestVirtualRelayThatWasRemoved(t *testing.T) {
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		requesters := map[string]*banned{}
		c.grownWith(func(cfg *Config) {
			requesters[cfg.Self.ID] = &banned{Requester: cfg.Requests}
			cfg.Requests = requesters[cfg.Self.ID]
		}, "a", "b", "c")
		relay := c.follower()
		requesters[relay.id].isBanned.Store(true)
		_, err := relay.HandleRequest(c.ctx, c.leader().id, RequestRelay.Kind,
			msgpack.Marshal(RelayedRequest{RequestPlacement.Kind, msgpack.Marshal(peer.None{})}))
		if errors.Is(err, ErrRemoved) || !notAppended(err) {
			c.t.Errorf("got %v, want an error after which the sender retries", err)
		}
	})
}
