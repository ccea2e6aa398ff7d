package inprocess

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/actors/calls"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

// mail is a message from a sender to a ledger. Each sender numbers its mails in order.
type mail struct {
	From string
	Seq  int
}

// ledger keeps mails in the order in which they took effect, until they are taken.
type ledger struct{ Log actor.List[mail] }

type ledgers struct {
	t    *actor.Type[ledger]
	post *actor.Method[mail, actor.None]
	take *actor.Method[actor.None, []mail]
}

func newLedgers() *ledgers {
	l := &ledgers{t: actor.NewType("ledger", actor.Options[ledger]{})}
	l.post = actor.Handle(l.t, "post", func(_ context.Context, s *ledger, m mail) (actor.None, error) {
		s.Log.Append(m)
		return actor.None{}, nil
	})
	l.take = actor.Handle(l.t, "take", func(_ context.Context, s *ledger, _ actor.None) (out []mail, _ error) {
		for _, m := range s.Log.All() {
			out = append(out, m)
		}
		s.Log.Trim(s.Log.Next())
		return out, nil
	})
	return l
}

// sender posts its numbers in order, and records the outcome of each.
type sender struct {
	name  string
	once  bool // posts have an idempotency key, and are sent again while the outcome is unknown
	acked map[int]bool
	maybe map[int]bool // the outcome is unknown
	err   error        // the first error
	slow  time.Duration
}

// post posts one mail, with an idempotency key or without.
func (s *sender) post(l *ledgers, a actor.Asker, key string, seq int) {
	ctx, done := context.WithTimeout(context.Background(), 5*time.Second)
	defer done()
	c, err := l.post.Request(key, mail{s.name, seq})
	if err == nil {
		began := time.Now()
		err = send(ctx, a, c, s.once)
		s.slow = max(s.slow, time.Since(began))
	}
	switch {
	case err == nil:
		s.acked[seq] = true
	case errors.Is(err, rpc.ErrUnknownOutcome):
		s.maybe[seq] = true
	}
	if err != nil && s.err == nil {
		s.err = err
	}
}

// checkDelivery compares a log with the answers that the senders got. An acknowledged mail must be there
// once. A refused mail must not be there. The numbers of each sender must be in order.
func checkDelivery(t *testing.T, log []mail, senders []*sender) {
	t.Helper()
	seen, last := map[mail]int{}, map[string]int{}
	for _, m := range log {
		seen[m]++
		if before, ok := last[m.From]; ok && m.Seq <= before {
			t.Errorf("%s: %d is logged after %d", m.From, m.Seq, before)
		}
		last[m.From] = m.Seq
	}
	for _, s := range senders {
		for seq := range s.acked {
			if n := seen[mail{s.name, seq}]; n != 1 {
				t.Errorf("%s: %d was acknowledged and is logged %d times", s.name, seq, n)
			}
			delete(seen, mail{s.name, seq})
		}
		for seq := range s.maybe {
			if n := seen[mail{s.name, seq}]; n > 1 {
				t.Errorf("%s: %d has an unknown outcome and is logged %d times", s.name, seq, n)
			}
			delete(seen, mail{s.name, seq})
		}
	}
	for m, n := range seen {
		t.Errorf("%s: %d was refused and is logged %d times", m.From, m.Seq, n)
	}
}

// TestBackAndForth moves one key up to fifty times between three members and a fourth one, which
// leaves and comes back. Meanwhile senders post a thousand messages a second to the key. Most
// senders use members that stay. The others use any member, including the fourth when it has only
// begun to follow the Raft log.
func TestBackAndForth(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	// longest is how long a post may take. Messages take no time in the bubble. So a longer wait
	// means that a timer ran out, because a member was not told something.
	const longest = 50 * time.Millisecond
	const rounds = 25
	const senders, steady, pause = 10, 8, 10 * time.Millisecond
	l := newLedgers()
	inBubble(t, chainmailtest.Options{Types: []actor.Registered{l.t}}, func(t *testing.T, c *chainmailtest.Cluster) {
		guest := c.Add(1)[0]
		key := ownedBy(t, c, "ledger", guest)
		all := make([]*sender, senders)
		var over atomic.Bool
		var wg sync.WaitGroup
		began := time.Now()
		for i := range all {
			s := &sender{name: fmt.Sprint("s", i), once: i%2 == 0, acked: map[int]bool{}, maybe: map[int]bool{}}
			all[i] = s
			wg.Go(func() {
				for seq := 0; !over.Load(); seq++ {
					next := time.Now().Add(pause)
					if i < steady {
						s.post(l, c.Node(i%3), key, seq)
					} else {
						s.post(l, c, key, seq)
					}
					time.Sleep(time.Until(next))
				}
			})
		}
		moves := 0
		moved := func(to bool) {
			if o := c.Owner("ledger", key); (o == guest) != to {
				t.Fatalf("the key is at %d, the guest is %d and should have it: %t", o, guest, to)
			}
			moves++
		}
		var log []mail
		drain := func() {
			part, err := l.take.Ask(t.Context(), c, key, actor.None{})
			if err != nil {
				t.Fatal(err)
			}
			log = append(log, part...)
		}
		for range rounds {
			c.Remove(guest)
			moved(false)
			comeBack(t, c, guest)
			moved(true)
			drain()
		}
		took := time.Since(began)
		over.Store(true)
		wg.Wait()
		drain()
		checkDelivery(t, log, all)
		sent := 0
		for i, s := range all {
			sent += len(s.acked)
			if i < steady && s.slow > longest {
				t.Errorf("%s waited %s for an answer", s.name, s.slow)
			}
			if s.err != nil {
				t.Errorf("%s, of a planned change: %v", s.name, s.err)
			}
		}
		t.Logf("%d moves in %s, %d messages acknowledged, %d logged", moves, took, sent, len(log))
	})
}

// ownedBy returns a key of type typ that member i owns.
func ownedBy(t *testing.T, c *chainmailtest.Cluster, typ string, i int) string {
	t.Helper()
	for k := range 10000 {
		if key := fmt.Sprint("key-", k); c.Owner(typ, key) == i {
			return key
		}
	}
	t.Fatalf("member %d owns nothing", i)
	return ""
}

// comeBack starts a removed member and puts it on the ring again.
func comeBack(t *testing.T, c *chainmailtest.Cluster, i int) {
	t.Helper()
	c.Restart(i)
	var addrs []string
	for j := range c.Len() {
		if j != i {
			addrs = append(addrs, c.Node(j).Addr())
		}
	}
	ctx, done := context.WithTimeout(t.Context(), 5*time.Minute)
	defer done()
	for err := errors.New(""); err != nil; {
		if err = coordinator.Of(c.Node(i)).Join(ctx, addrs); err != nil {
			if time.Sleep(10 * time.Millisecond); ctx.Err() != nil {
				t.Fatal(err)
			}
		}
	}
	if err := c.Node(i).JoinRing(ctx); err != nil {
		t.Fatal(err)
	}
}

// TestDelayedRequestRunsOnce delays a request in the network. The same request is sent again by
// another route and takes effect. Many other requests follow. When the network heals, the delayed
// request must not take effect again.
func TestDelayedRequestRunsOnce(t *testing.T) {
	type tally struct{ N int }
	typ := actor.NewType("tally", actor.Options[tally]{})
	add := actor.Handle(typ, "add", func(_ context.Context, s *tally, n int) (int, error) { s.N += n; return s.N, nil })
	inBubble(t, chainmailtest.Options{Types: []actor.Registered{typ}}, func(t *testing.T, c *chainmailtest.Cluster) {
		leader := -1
		for i := range 3 {
			if c.Node(i).ID() == coordinator.Of(c.Node(0)).Status().LeaderID {
				leader = i
			}
		}
		asker := (leader + 1) % 3
		owner := 3 - leader - asker
		ctx, key := t.Context(), ownedBy(t, c, "tally", owner)
		for range 3 {
			if _, err := add.Ask(ctx, c.Node(asker), key, 1); err != nil {
				t.Fatal(err)
			}
		}
		call, err := add.Request(key, 100)
		if err != nil {
			t.Fatal(err)
		}
		call.IdempotencyKey = "the one"
		c.Cut(asker, owner)
		held := make(chan error, 1)
		go func() {
			ctx, done := context.WithTimeout(ctx, time.Minute)
			defer done()
			err := send(ctx, c.Node(asker), call, false)
			held <- err
		}()
		synctest.Wait()
		if err := send(ctx, c.Node(leader), call, false); err != nil {
			t.Fatal(err)
		}
		for i := range 300 {
			if _, err := add.Ask(ctx, c.Node(leader), key, 1, rpc.WithIdempotencyKey(fmt.Sprint(i))); err != nil {
				t.Fatal(err)
			}
		}
		c.Heal()
		// The asker stops waiting if it detects the cut first. The request still arrives.
		if err := <-held; err != nil && !errors.Is(err, rpc.ErrUnknownOutcome) {
			t.Errorf("the request that was held up gives %v", err)
		}
		synctest.Wait()
		if n, err := add.Ask(ctx, c.Node(leader), key, 0); err != nil || n != 403 {
			t.Errorf("the sum is %d, not 403: %v", n, err)
		}
	})
}

// send makes a call. Unless retry is set, it gets no request ID and is sent only once.
func send(ctx context.Context, a actor.Asker, r rpc.Request, retry bool) error {
	c, err := calls.FromRequest(&r)
	c.Idempotent = retry
	if err == nil {
		_, err = calls.Of(a).Do(ctx, c)
	}
	return err
}
