package integration

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/client"
	"chainmail/integration/internal/member/types"
	"chainmail/internal/process"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// A program that is not a member uses one client while the owner of its key is killed, all members
// are restarted one after the other, and all are replaced by new ones. It may see an unknown outcome
// when a member is killed. No call fails in the planned events, and nothing is lost or doubled.
func TestClientOutlivesMembers(t *testing.T) {
	testenv.SkipUnlessIntegration(t)
	t.Parallel()
	c := startActorCluster(t, 3, process.Settings{Store: chainmail.StorePebble})
	seeds := []string{c.members[0].Cluster, c.members[1].Cluster, c.members[2].Cluster}
	x, err := client.Dial(waitContext(t), client.Config{Members: seeds})
	c.must(err)
	t.Cleanup(func() { x.Close() })
	typed := withLongTimeout(func(ctx context.Context, key string, m types.Mail) error {
		_, err := types.Post.Ask(ctx, x, key, m)
		return err
	})
	repeated := withLongTimeout(func(ctx context.Context, key string, m types.Mail) error { return repeat(ctx, x, key, m) })
	l := c.mailWith(typed, typed, typed, typed, repeated, repeated)
	r := follow(x, sharedKey)
	t.Cleanup(r.end)
	going := func() { t.Helper(); l.awaitMails(300); c.until("the follower goes on", r.longer()) }
	going()

	owner := c.locate("ledger", sharedKey).Owner
	m := c.members[slices.IndexFunc(c.members, func(m *process.Member) bool { return m.ID == owner })]
	c.must(m.Kill())
	going()
	c.must(m.Start())
	c.awaitReady(c.members...)
	going()
	failed := len(l.failed())
	for _, err := range l.failed() {
		if !errors.Is(err, rpc.ErrUnknownOutcome) {
			t.Errorf("when %s was killed: %v", m.ID, err)
		}
	}

	for _, m := range c.members {
		c.must(m.Signal(syscall.SIGTERM))
		c.awaitExit(m)
		going()
		c.must(m.Start())
		c.awaitReady(c.members...)
	}
	old := slices.Clone(c.members)
	c.must(c.apply(admin.ChangeRequest{Add: ids(c.join(3)), Remove: ids(old)}))
	c.awaitExit(old...)
	going()

	r.end()
	for _, err := range r.errs {
		t.Errorf("a query: %v", err)
	}
	l.check()
	if log := c.ledger(sharedKey); len(r.seen) > len(log) || !slices.Equal(r.seen, log[:len(r.seen)]) {
		t.Errorf("the follower had %d mails, which are not the first of the ledger's %d", len(r.seen), len(log))
	}
	for _, err := range l.failed()[min(failed, len(l.failed())):] {
		t.Errorf("in a planned event: %v", err)
	}
}

// withLongTimeout gives each mail so much time that a busy machine causes no errors.
func withLongTimeout(send sender) sender {
	return func(_ context.Context, key string, m types.Mail) error {
		ctx, done := context.WithTimeout(context.Background(), waitTimeout)
		defer done()
		return send(ctx, key, m)
	}
}

// repeat posts a mail under an idempotency key of its own until the outcome is known.
func repeat(ctx context.Context, x *client.Client, key string, m types.Mail) error {
	for id := fmt.Sprint(m.From, "-", m.Seq); ; {
		_, err := types.Post.Ask(ctx, x, key, m, rpc.WithIdempotencyKey(id))
		if !errors.Is(err, rpc.ErrUnknownOutcome) || ctx.Err() != nil {
			return err
		}
	}
}

// follower reads a ledger with queries. Each begins where the one before has ended.
type follower struct {
	stop context.CancelFunc
	wg   sync.WaitGroup
	mu   sync.Mutex
	seen []types.Mail
	errs []error // of the queries that failed
}

func follow(x *client.Client, key string) *follower {
	ctx, stop := context.WithCancel(context.Background())
	f := &follower{stop: stop}
	f.wg.Go(func() {
		for ctx.Err() == nil {
			call, done := context.WithTimeout(ctx, waitTimeout)
			mails, err := types.Tail.Ask(call, x, key, uint64(len(f.seen)))
			done()
			f.mu.Lock()
			if err == nil {
				f.seen = append(f.seen, mails...)
			} else if ctx.Err() == nil {
				f.errs = append(f.errs, err)
			}
			f.mu.Unlock()
			select {
			case <-ctx.Done():
			case <-time.After(time.Millisecond): // limits the rate
			}
		}
	})
	return f
}

// longer returns a condition: the follower has read more than it has now.
func (f *follower) longer() func(context.Context) (bool, string) {
	f.mu.Lock()
	before := len(f.seen)
	f.mu.Unlock()
	return func(context.Context) (bool, string) {
		f.mu.Lock()
		defer f.mu.Unlock()
		return len(f.seen) > before, fmt.Sprintf("%d mails, errors: %v", len(f.seen), f.errs)
	}
}

func (f *follower) end() {
	f.stop()
	f.wg.Wait()
}
