package inprocess

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/internal/testenv"
	"chainmail/rpc"
)

type alarm struct{ Set, Rung int }

var alarms = actor.NewType("alarm", actor.Options[alarm]{DedupTTL: 5 * time.Minute})

var ringBell = actor.Handle(alarms, "ring", func(_ context.Context, a *alarm, _ actor.None) (int, error) { a.Rung++; return a.Rung, nil })

var set = actor.Handle(alarms, "set", func(ctx context.Context, a *alarm, in time.Duration) (int, error) {
	a.Set++
	return a.Set, actor.Remind(ctx, "ring", time.Now().Add(in), 0, ringBell, actor.None{})
})

var see = actor.Query(alarms, "see", func(_ context.Context, a *alarm, _ actor.None) (alarm, error) { return *a, nil })

// restoreAll restores all keys of a type from one cluster to another one.
func restoreAll(t *testing.T, from, to *chainmailtest.Cluster, typ string, overwrite bool) map[admin.Restored]int {
	t.Helper()
	out := map[admin.Restored]int{}
	for after, more := "", true; more; {
		p, err := from.Any().List(t.Context(), admin.ListQuery{Type: typ, After: after, Limit: 3, Backup: true})
		if err != nil {
			t.Fatal(err)
		}
		for _, x := range p.Items {
			after = x.Key
			done, err := to.Any().Admin().Restore(t.Context(), typ, x.Key, x.Pages, overwrite)
			if err != nil {
				t.Fatal(err)
			}
			out[done]++
		}
		more = p.More
	}
	return out
}

// A key that is restored in another cluster keeps its reminder and its dedup table. The time
// between backup and restore does not count towards the retention of idempotency keys.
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
			if n, err := set.Ask(ctx, from, fmt.Sprint(i), 10*time.Minute, rpc.WithIdempotencyKey("id", first)); n != 1 || err != nil {
				t.Fatal(n, err)
			}
		}
		time.Sleep(3 * time.Minute)
		if got := restoreAll(t, from, to, "alarm", false); got[admin.RestoreWritten] != 10 {
			t.Fatal(got)
		}
		again := func(want int, class error) {
			t.Helper()
			for i := range 10 {
				n, err := set.Ask(ctx, to, fmt.Sprint(i), 10*time.Minute, rpc.WithIdempotencyKey("id", first))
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
	saved, err := c.Any().List(ctx, admin.ListQuery{Type: "alarm", Limit: 10, Backup: true})
	if err != nil || len(saved.Items) != 3 {
		t.Fatal(saved, err)
	}
	if n, err := set.Ask(ctx, c, "b", time.Hour); n != 2 || err != nil {
		t.Fatal(n, err)
	}
	for i, want := range []admin.Restored{admin.RestoreSame, admin.RestoreKept, admin.RestoreSame} {
		x := saved.Items[i]
		if got, err := c.Any().Admin().Restore(ctx, "alarm", x.Key, x.Pages, false); got != want || err != nil {
			t.Errorf("restore %s: %d, want %d; %v", x.Key, got, want, err)
		}
	}
	x := saved.Items[1]
	once := rpc.WithIdempotencyKey("restore", time.Now())
	if got, err := c.Any().Admin().Restore(ctx, "alarm", x.Key, x.Pages, true, once); got != admin.RestoreWritten || err != nil {
		t.Errorf("%d %v", got, err)
	}
	if n, err := set.Ask(ctx, c, "b", time.Hour); n != 2 || err != nil {
		t.Errorf("after the restore, b is set for the %dth time, want 2; %v", n, err)
	}
	if got, err := c.Any().Admin().Restore(ctx, "alarm", x.Key, x.Pages, true, once); got != admin.RestoreWritten || err != nil {
		t.Errorf("%d %v", got, err)
	}
	if a, err := see.Ask(ctx, c, "b", actor.None{}); a.Set != 2 || err != nil {
		t.Errorf("a repeat of the restore has changed b to %+v, %v", a, err)
	}
}
