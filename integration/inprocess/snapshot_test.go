package inprocess

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/test/restoretest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

type alarm struct{ Set, Rung int }

var alarms = actor.NewType("alarm", actor.Options[alarm]{})

var ringBell = actor.Handle(alarms, "ring", func(_ context.Context, a *alarm, _ actor.None) (int, error) { a.Rung++; return a.Rung, nil })

var set = actor.Handle(alarms, "set", func(ctx context.Context, a *alarm, in time.Duration) (int, error) {
	a.Set++
	return a.Set, actor.Remind(ctx, "ring", time.Now().Add(in), 0, ringBell, actor.None{})
})

var see = actor.Query(alarms, "see", func(_ context.Context, a *alarm, _ actor.None) (alarm, error) { return *a, nil })

// restoreAll restores all keys of a type from one cluster to another one.
func restoreAll(t *testing.T, from, to *chainmailtest.Cluster, typ string, overwrite bool) map[kinds.Restored]int {
	t.Helper()
	out := map[kinds.Restored]int{}
	for after, more := "", true; more; {
		p, err := member.Of(from.Any()).List(t.Context(),
			raw.ListQuery{Type: typ, After: after, Limit: testenv.ByTier(3, 3, 1000), Backup: true})
		if err != nil {
			t.Fatal(err)
		}
		for _, x := range p.Items {
			after = x.Key
			done, err := restoretest.Key(t.Context(), to.Any(), typ, x.Key, x.Pages, overwrite)
			if err != nil {
				t.Fatal(err)
			}
			out[done]++
		}
		more = p.More
	}
	return out
}

// A key that is restored in another cluster keeps its reminder, and repeats get their first outcomes.
func TestRestoredKeysAreWhole(t *testing.T) {
	testenv.SkipIfRace(t)
	testenv.SkipIfShort(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		ctx := t.Context()
		types := []actor.Registered{alarms}
		from := chainmailtest.New(t, chainmailtest.Options{Types: types})
		to := chainmailtest.New(t, chainmailtest.Options{Types: types, Members: 1})
		first := time.Now()
		for i := range 10 {
			if n, err := set.Ask(ctx, from, fmt.Sprint(i), 10*time.Minute, rpc.WithIdempotencyKey("id")); n != 1 || err != nil {
				t.Fatal(n, err)
			}
		}
		time.Sleep(3 * time.Minute)
		if got := restoreAll(t, from, to, "alarm", false); got[kinds.Written] != 10 {
			t.Fatal(got)
		}
		again := func(want int, class error) {
			t.Helper()
			for i := range 10 {
				n, err := set.Ask(ctx, to, fmt.Sprint(i), 10*time.Minute, rpc.WithIdempotencyKey("id"))
				if n != want || !errors.Is(err, class) {
					t.Errorf("a repeat of alarm %d, %s after the first attempt: %d, %v", i, time.Since(first), n, err)
				}
			}
		}
		again(1, nil)
		time.Sleep(4 * time.Minute)
		again(1, nil)
		time.Sleep(5 * time.Minute)
		for i := range 10 {
			if a, err := see.Ask(ctx, to, fmt.Sprint(i), actor.None{}); err != nil || a != (alarm{1, 1}) {
				t.Errorf("alarm %d has %+v after its time, want one ring; %v", i, a, err)
			}
		}
	})
}

// A restore does not change newer states unless overwrite is set. Then the activation ends, and the
// next message sees the restored state.
func TestRestoreKeepsNewerStates(t *testing.T) {
	t.Parallel()
	c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{alarms}})
	ctx := t.Context()
	for _, key := range []string{"a", "b", "gone"} {
		if _, err := set.Ask(ctx, c, key, time.Hour); err != nil {
			t.Fatal(err)
		}
	}
	saved, err := member.Of(c.Any()).List(ctx, raw.ListQuery{Type: "alarm", Limit: 10, Backup: true})
	if err != nil || len(saved.Items) != 3 {
		t.Fatal(saved, err)
	}
	if n, err := set.Ask(ctx, c, "b", time.Hour); n != 2 || err != nil {
		t.Fatal(n, err)
	}
	for i, want := range []kinds.Restored{kinds.Same, kinds.Kept, kinds.Same} {
		x := saved.Items[i]
		if got, err := restoretest.Key(ctx, c.Any(), "alarm", x.Key, x.Pages, false); got != want || err != nil {
			t.Errorf("restore %s: %d, want %d; %v", x.Key, got, want, err)
		}
	}
	x := saved.Items[1]
	if got, err := restoretest.Key(ctx, c.Any(), "alarm", x.Key, x.Pages, true); got != kinds.Written || err != nil {
		t.Errorf("%d %v", got, err)
	}
	if n, err := set.Ask(ctx, c, "b", time.Hour); n != 2 || err != nil {
		t.Errorf("after the restore, b is set for the %dth time, want 2; %v", n, err)
	}
}

// One key takes any number of calls with different idempotency keys. After a failover and a restore,
// repeats of the first and the last ones return their first outcomes, errors of the handler included.
func TestManyIdempotencyKeysOfOneKey(t *testing.T) {
	t.Parallel()
	calls, ctx := testenv.ByTier(400, 400, testenv.Size(20_000, 200_000)), t.Context()
	typ := actor.NewType("tally", actor.Options[alarm]{})
	count := actor.Handle(typ, "count", func(_ context.Context, a *alarm, fails bool) (int, error) {
		a.Set++
		if fails {
			return 0, fmt.Errorf("failed at %d", a.Set)
		}
		return a.Set, nil
	})
	outcome := func(c *chainmailtest.Cluster, i int) string {
		ctx, done := context.WithTimeout(ctx, time.Minute)
		defer done()
		n, err := count.Ask(ctx, c, "k", i%2 == 1, rpc.WithIdempotencyKey(fmt.Sprint(i)))
		if call, ok := errors.AsType[*rpc.Error](err); ok && call.Class == rpc.ErrFailed {
			return call.Text
		} else if err != nil {
			t.Errorf("call %d: %v", i, err)
		}
		return fmt.Sprint(n)
	}
	from := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ}})
	ends := func(c *chainmailtest.Cluster) []string {
		return []string{outcome(c, 0), outcome(c, 1), outcome(c, calls-2), outcome(c, calls-1)}
	}
	outcome(from, 0)
	outcome(from, 1)
	var next atomic.Int64
	var wg sync.WaitGroup
	for range 32 {
		wg.Go(func() {
			for i := int(next.Add(1)); i < calls-2 && !t.Failed(); i = int(next.Add(1)) {
				outcome(from, i)
			}
		})
	}
	wg.Wait()
	want := []string{"1", "failed at 2", fmt.Sprint(calls / 2), fmt.Sprint("failed at ", calls/2+1)}
	check := func(when string, c *chainmailtest.Cluster) {
		if got := ends(c); !slices.Equal(got, want) {
			t.Errorf("%s: got %q, want %q", when, got, want)
		}
	}
	check("at first", from)
	from.Kill(from.Owner("tally", "k"))
	check("after a failover", from)
	to := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{typ}, Members: 1})
	for page := (raw.SnapshotPage{More: true}); page.More; {
		page = must(member.Of(from.Any()).ReadSnapshot(ctx, raw.SnapshotQuery{Types: []string{"tally"}, From: page.Next}))
		for _, k := range page.Keys {
			must(restoretest.Key(ctx, to.Any(), k.Type, k.Key, k.Pages, false))
		}
	}
	check("after a restore", to)
}
