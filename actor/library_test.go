package actor_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/lock"
	"chainmail/actor/queue"
	"chainmail/chainmailtest"
	"chainmail/internal/machine"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

func startWithLibrary(t *testing.T) (context.Context, *chainmail.Node) {
	t.Helper()
	ctx, done := context.WithTimeout(context.Background(), 20*time.Second)
	t.Cleanup(done)
	n, err := chainmail.Start(ctx, chainmail.Config{Dev: true, Types: []actor.Registered{lock.Type, queue.Type}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	return ctx, n
}

func TestLock(t *testing.T) {
	ctx, n := startWithLibrary(t)
	a, err := lock.Acquire.Ask(ctx, n, "l", lock.Request{Holder: "a", TTL: 60_000})
	if err != nil || a.Token == 0 {
		t.Fatal(a, err)
	}
	if _, err := lock.Acquire.Ask(ctx, n, "l", lock.Request{Holder: "b", TTL: 1000}); !errors.Is(err, lock.ErrHeld) {
		t.Errorf("a held lock is given to another: %v", err)
	}
	if again, err := lock.Acquire.Ask(ctx, n, "l", lock.Request{Holder: "a", TTL: 1}); err != nil || again.Token != a.Token {
		t.Error(again, err)
	}
	var b lock.Lease
	for b.Token == 0 && ctx.Err() == nil { // until a's lease has run out
		b, err = lock.Acquire.Ask(ctx, n, "l", lock.Request{Holder: "b", TTL: 60_000})
	}
	if err != nil || b.Token <= a.Token {
		t.Fatal(b, err)
	}
	if _, err := lock.Release.Ask(ctx, n, "l", a); !errors.Is(err, lock.ErrNoHold) {
		t.Errorf("a lease that ran out is released: %v", err)
	}
	if _, err := lock.Release.Ask(ctx, n, "l", b); err != nil {
		t.Error(err)
	}
	if h, err := lock.Holder.Ask(ctx, n, "l", actor.None{}); err != nil || h.Holder != "" || h.Token != b.Token {
		t.Error(h, err)
	}
	for _, w := range []lock.Request{{}, {Holder: "x"}, {Holder: "x", TTL: -1}, {Holder: "x", TTL: 1 << 40}, {TTL: 5}} {
		if _, err := lock.Acquire.Ask(ctx, n, "l", w); !errors.Is(err, lock.ErrTTL) {
			t.Errorf("%+v gives %v", w, err)
		}
	}
}

func TestQueue(t *testing.T) {
	ctx, n := startWithLibrary(t)
	var ids [3]uint64
	for i := range ids {
		var err error
		ids[i], err = queue.Push.Ask(ctx, n, "q", queue.Item{Data: fmt.Sprint(i)})
		if err != nil {
			t.Fatal(err)
		}
	}
	take := func(within int64, maximum int) []queue.Delivery {
		t.Helper()
		out, err := queue.Pull.Ask(ctx, n, "q", queue.PullRequest{Within: within, Max: maximum})
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	first := take(1, 2)
	if len(first) != 2 || first[0].ID != ids[0] || first[1].ID != ids[1] || fmt.Sprint(first[0].Item, first[1].Item) != "{0 1} {1 1}" {
		t.Error(first)
	}
	again := []queue.Delivery{}
	for ctx.Err() == nil && (len(again) == 0 || again[0].ID != ids[0]) { // until their time is up
		again = take(60_000, 1)
		if len(again) > 0 && again[0].ID == ids[2] {
			if _, err := queue.Nack.Ask(ctx, n, "q", ids[2]); err != nil {
				t.Fatal(err)
			}
		}
	}
	if again[0].Item.Tries != 2 {
		t.Error(again)
	}
	if _, err := queue.Ack.Ask(ctx, n, "q", ids[0]); err != nil {
		t.Error(err)
	}
	if _, err := queue.Ack.Ask(ctx, n, "q", ids[0]); !errors.Is(err, queue.ErrNotTaken) {
		t.Errorf("an item is acknowledged twice: %v", err)
	}
	if l, err := queue.Length.Ask(ctx, n, "q", actor.None{}); err != nil || l.Waiting+l.Taken != 2 {
		t.Error(l, err)
	}
	if _, err := queue.Pull.Ask(ctx, n, "q", queue.PullRequest{}); !errors.Is(err, queue.ErrWithin) {
		t.Error(err)
	}
}

func TestQueueCountsOverdueItemAsWaiting(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		ctx, c := t.Context(), chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{queue.Type}})
		for _, within := range []int64{60_000, 600_000} {
			_, notPushed := queue.Push.Ask(ctx, c, "q", queue.Item{})
			_, notPulled := queue.Pull.Ask(ctx, c, "q", queue.PullRequest{Within: within})
			if err := errors.Join(notPushed, notPulled); err != nil {
				t.Fatal(err)
			}
		}
		for _, want := range []queue.Lengths{{Taken: 2}, {Waiting: 1, Taken: 1}, {Waiting: 2}} {
			if got, err := queue.Length.Ask(ctx, c, "q", actor.None{}); err != nil || got != want {
				t.Errorf("got %+v, %v, want %+v", got, err, want)
			}
			c.Skip(6 * time.Minute)
		}
	})
}

// A queue that has no room for another item can still be emptied, also if items come back.
func TestFullQueue(t *testing.T) {
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true,
		Types: []actor.Registered{lock.Type, queue.Type}, Limits: chainmail.Limits{State: 64 << 10}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	ctx, left := t.Context(), -1
	for ; err == nil; left++ {
		_, err = queue.Push.Ask(ctx, n, "q", queue.Item{})
	}
	if !errors.Is(err, queue.ErrFull) {
		t.Errorf("after %d items: %v", left, err)
	}
	for left > 0 {
		all, err := queue.Pull.Ask(ctx, n, "q", queue.PullRequest{Within: 3_600_000, Max: 1000})
		if err != nil || len(all) == 0 {
			t.Fatalf("%d items are left, and none is taken: %v", left, err)
		}
		for _, d := range all {
			answer := queue.Nack
			if d.Item.Tries > 1 {
				answer, left = queue.Ack, left-1
			}
			if _, err := answer.Ask(ctx, n, "q", d.ID); err != nil {
				t.Fatal(err)
			}
		}
	}
}

// If a queue has no room for another taken item, Pull returns none. The call is not wrong.
func TestPullWithoutRoom(t *testing.T) {
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true,
		Types: []actor.Registered{lock.Type, queue.Type}, Limits: chainmail.Limits{State: 16 << 10}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	ctx := t.Context()
	for err == nil {
		_, err = queue.Push.Ask(ctx, n, "q", queue.Item{})
	}
	for more := true; more; {
		all, err := queue.Pull.Ask(ctx, n, "q", queue.PullRequest{Within: 3_600_000, Max: 1000})
		if err != nil {
			t.Fatal(err)
		}
		more = len(all) > 0
	}
	if l, err := queue.Length.Ask(ctx, n, "q", actor.None{}); err != nil || l.Waiting == 0 || l.Taken == 0 {
		t.Error(l, err)
	}
}

// The receipt of an earlier delivery does not take an item away from its present receiver.
func TestLateReceipt(t *testing.T) {
	ctx, n := startWithLibrary(t)
	if _, err := queue.Push.Ask(ctx, n, "q", queue.Item{}); err != nil {
		t.Fatal(err)
	}
	take := func() queue.Receipt {
		t.Helper()
		all, err := queue.Pull.Ask(ctx, n, "q", queue.PullRequest{Within: 3_600_000})
		if err != nil || len(all) != 1 {
			t.Fatal(all, err)
		}
		return all[0].Receipt()
	}
	send := func(m *actor.Method[queue.Receipt, actor.None], r queue.Receipt, want error) {
		t.Helper()
		if _, err := m.Ask(ctx, n, "q", r); !errors.Is(err, want) {
			t.Errorf("%s %+v: %v, want %v", m.Name(), r, err, want)
		}
	}
	first := take()
	send(queue.NackDelivery, first, nil)
	second := take()
	send(queue.AckDelivery, first, queue.ErrNotTaken)
	send(queue.NackDelivery, first, queue.ErrNotTaken)
	send(queue.AckDelivery, second, nil)
	if l, err := queue.Length.Ask(ctx, n, "q", actor.None{}); err != nil || l != (queue.Lengths{}) {
		t.Error(l, err)
	}
}

func TestLeasesFollowTheMembersClock(t *testing.T) {
	bubble(t, 1, []actor.Registered{lock.Type, queue.Type}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx, day := t.Context(), (24 * time.Hour).Milliseconds()
		must(queue.Push.Ask(ctx, c, "q", queue.Item{}))
		for _, holder := range []string{"a", "b"} {
			if _, err := lock.Acquire.Ask(ctx, c, "l", lock.Request{Holder: holder, TTL: day}); err != nil {
				t.Errorf("%s: got %v, want the lock", holder, err)
			}
			if got := must(queue.Pull.Ask(ctx, c, "q", queue.PullRequest{Within: day})); len(got) != 1 {
				t.Errorf("%s: got %v, want the item", holder, got)
			}
			c.Skip(25 * time.Hour)
			if got := must(lock.Holder.Ask(ctx, c, "l", actor.None{})); got.Holder != "" {
				t.Errorf("after the lease of %s: got %v, want no holder", holder, got)
			}
		}
	})
}

// usedPercent is a machine.Memory whose usage a test sets.
type usedPercent struct{ atomic.Uint64 }

func (p *usedPercent) Usage() (used, limit uint64) { return p.Load() << 30 / 100, 1 << 30 }

func TestHolderKeepsLockWhileMemoryIsShort(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		memory := new(usedPercent)
		ctx, c := t.Context(), chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{lock.Type},
			Config: func(_ int, c *chainmail.Config) { machine.Of(c).Memory = memory }})
		request := lock.Request{Holder: "a", TTL: 60_000}
		first := must(lock.Acquire.Ask(ctx, c, "l", request))
		callers := []actor.Asker{c.Node(0), c.Node(1), c.Node(2), c.Client()}
		memory.Store(91)
		for i := range c.Len() {
			testenv.Eventually(t, "the member refuses calls", func() bool {
				_, err := lock.Holder.Ask(ctx, c.Node(i), keyOwnedBy(c, "lock", i), actor.None{})
				return errors.Is(err, rpc.ErrOverloaded)
			})
		}
		for i, a := range callers {
			if got, err := lock.Acquire.Ask(ctx, a, "l", request); err != nil || got.Token != first.Token {
				t.Errorf("caller %d renews: got %v and %v, want the token %d", i, got, err, first.Token)
			}
			if _, err := lock.Acquire.Ask(ctx, a, "new", request); !errors.Is(err, rpc.ErrOverloaded) {
				t.Errorf("caller %d takes a new lock: got %v, want %v", i, err, rpc.ErrOverloaded)
			}
		}
		if _, err := lock.Release.Ask(ctx, c, "l", first); err != nil {
			t.Errorf("release: got %v, want no error", err)
		}
		memory.Store(0)
	})
}
