package builtin_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/builtin"
)

func start(t *testing.T) (context.Context, *chainmail.Node) {
	t.Helper()
	ctx, done := context.WithTimeout(context.Background(), 20*time.Second)
	t.Cleanup(done)
	n, err := chainmail.Start(ctx, chainmail.Config{Dev: true, Types: builtin.Types()})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { n.Close() })
	return ctx, n
}

func TestLock(t *testing.T) {
	ctx, n := start(t)
	a, err := builtin.Acquire.Ask(ctx, n, "l", builtin.Want{Holder: "a", TTL: 60_000})
	if err != nil || a.Token == 0 {
		t.Fatal(a, err)
	}
	if _, err := builtin.Acquire.Ask(ctx, n, "l", builtin.Want{Holder: "b", TTL: 1000}); !errors.Is(err, builtin.ErrHeld) {
		t.Errorf("a held lock is given to another: %v", err)
	}
	if again, err := builtin.Acquire.Ask(ctx, n, "l", builtin.Want{Holder: "a", TTL: 1}); err != nil || again.Token != a.Token {
		t.Error(again, err)
	}
	var b builtin.Lease
	for b.Token == 0 && ctx.Err() == nil { // until a's lease has run out
		b, err = builtin.Acquire.Ask(ctx, n, "l", builtin.Want{Holder: "b", TTL: 60_000})
	}
	if err != nil || b.Token <= a.Token {
		t.Fatal(b, err)
	}
	if _, err := builtin.Release.Ask(ctx, n, "l", a); !errors.Is(err, builtin.ErrNoHold) {
		t.Errorf("a lease that ran out is released: %v", err)
	}
	if _, err := builtin.Release.Ask(ctx, n, "l", b); err != nil {
		t.Error(err)
	}
	if h, err := builtin.Holder.Ask(ctx, n, "l", actor.None{}); err != nil || h.Holder != "" || h.Token != b.Token {
		t.Error(h, err)
	}
	for _, w := range []builtin.Want{{}, {Holder: "x"}, {Holder: "x", TTL: -1}, {Holder: "x", TTL: 1 << 40}, {TTL: 5}} {
		if _, err := builtin.Acquire.Ask(ctx, n, "l", w); !errors.Is(err, builtin.ErrTTL) {
			t.Errorf("%+v gives %v", w, err)
		}
	}
}

func TestQueue(t *testing.T) {
	ctx, n := start(t)
	var ids [3]uint64
	for i := range ids {
		var err error
		if ids[i], err = builtin.Push.Ask(ctx, n, "q", builtin.Item{Data: fmt.Sprint(i)}); err != nil {
			t.Fatal(err)
		}
	}
	take := func(within int64, maximum int) []builtin.Delivery {
		t.Helper()
		out, err := builtin.Pull.Ask(ctx, n, "q", builtin.Take{Within: within, Max: maximum})
		if err != nil {
			t.Fatal(err)
		}
		return out
	}
	first := take(1, 2)
	if len(first) != 2 || first[0].ID != ids[0] || first[1].ID != ids[1] || fmt.Sprint(first[0].Item, first[1].Item) != "{0 1} {1 1}" {
		t.Error(first)
	}
	again := []builtin.Delivery{}
	for ctx.Err() == nil && (len(again) == 0 || again[0].ID != ids[0]) { // until their time is up
		again = take(60_000, 1)
		if len(again) > 0 && again[0].ID == ids[2] {
			if _, err := builtin.Nack.Ask(ctx, n, "q", ids[2]); err != nil {
				t.Fatal(err)
			}
		}
	}
	if again[0].Item.Tries != 2 {
		t.Error(again)
	}
	if _, err := builtin.Ack.Ask(ctx, n, "q", ids[0]); err != nil {
		t.Error(err)
	}
	if _, err := builtin.Ack.Ask(ctx, n, "q", ids[0]); !errors.Is(err, builtin.ErrNotTaken) {
		t.Errorf("an item is acknowledged twice: %v", err)
	}
	if l, err := builtin.Length.Ask(ctx, n, "q", actor.None{}); err != nil || l.Waiting+l.Taken != 2 {
		t.Error(l, err)
	}
	if _, err := builtin.Pull.Ask(ctx, n, "q", builtin.Take{}); !errors.Is(err, builtin.ErrWithin) {
		t.Error(err)
	}
}

// A queue that has no room for another item can still be emptied, also if items come back.
func TestFullQueue(t *testing.T) {
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, Types: builtin.Types(), Limits: chainmail.Limits{State: 64 << 10}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	ctx, left := t.Context(), -1
	for ; err == nil; left++ {
		_, err = builtin.Push.Ask(ctx, n, "q", builtin.Item{})
	}
	if !errors.Is(err, builtin.ErrFull) {
		t.Errorf("after %d items: %v", left, err)
	}
	for left > 0 {
		all, err := builtin.Pull.Ask(ctx, n, "q", builtin.Take{Within: 3_600_000, Max: 1000})
		if err != nil || len(all) == 0 {
			t.Fatalf("%d items are left, and none is taken: %v", left, err)
		}
		for _, d := range all {
			answer := builtin.Nack
			if d.Item.Tries > 1 {
				answer, left = builtin.Ack, left-1
			}
			if _, err := answer.Ask(ctx, n, "q", d.ID); err != nil {
				t.Fatal(err)
			}
		}
	}
}

func TestMap(t *testing.T) {
	ctx, n := start(t)
	for _, k := range []string{"b", "a", "c"} {
		if _, err := builtin.Set.Ask(ctx, n, "m", builtin.Entry{Key: k, Value: "v" + k}); err != nil {
			t.Fatal(err)
		}
	}
	if v, err := builtin.Get.Ask(ctx, n, "m", "b"); err != nil || v != "vb" {
		t.Error(v, err)
	}
	if _, err := builtin.Get.Ask(ctx, n, "m", "x"); !errors.Is(err, builtin.ErrNoEntry) {
		t.Error(err)
	}
	if had, err := builtin.Remove.Ask(ctx, n, "m", "b"); err != nil || !had {
		t.Error(had, err)
	}
	list, err := builtin.List.Ask(ctx, n, "m", builtin.Range{After: "a"})
	if err != nil || fmt.Sprint(list) != "[{c vc}]" {
		t.Error(list, err)
	}
	if size, err := builtin.Size.Ask(ctx, n, "m", actor.None{}); err != nil || size != 2 {
		t.Error(size, err)
	}
	if _, err := builtin.Set.Ask(ctx, n, "m", builtin.Entry{}); !errors.Is(err, builtin.ErrKey) {
		t.Error(err)
	}
}

// If a queue has no room for another taken item, Pull returns none. The call is not wrong.
func TestPullWithoutRoom(t *testing.T) {
	n, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, Types: builtin.Types(), Limits: chainmail.Limits{State: 16 << 10}})
	if err != nil {
		t.Fatal(err)
	}
	defer n.Close()
	ctx := t.Context()
	for err == nil {
		_, err = builtin.Push.Ask(ctx, n, "q", builtin.Item{})
	}
	for more := true; more; {
		all, err := builtin.Pull.Ask(ctx, n, "q", builtin.Take{Within: 3_600_000, Max: 1000})
		if err != nil {
			t.Fatal(err)
		}
		more = len(all) > 0
	}
	if l, err := builtin.Length.Ask(ctx, n, "q", actor.None{}); err != nil || l.Waiting == 0 || l.Taken == 0 {
		t.Error(l, err)
	}
}

// The receipt of an earlier delivery does not take an item away from its present receiver.
func TestLateReceipt(t *testing.T) {
	ctx, n := start(t)
	if _, err := builtin.Push.Ask(ctx, n, "q", builtin.Item{}); err != nil {
		t.Fatal(err)
	}
	take := func() builtin.Receipt {
		t.Helper()
		all, err := builtin.Pull.Ask(ctx, n, "q", builtin.Take{Within: 3_600_000})
		if err != nil || len(all) != 1 {
			t.Fatal(all, err)
		}
		return all[0].Receipt()
	}
	send := func(m *actor.Method[builtin.Receipt, actor.None], r builtin.Receipt, want error) {
		t.Helper()
		if _, err := m.Ask(ctx, n, "q", r); !errors.Is(err, want) {
			t.Errorf("%s %+v: %v, want %v", m.Name(), r, err, want)
		}
	}
	first := take()
	send(builtin.NackDelivery, first, nil)
	second := take()
	send(builtin.AckDelivery, first, builtin.ErrNotTaken)
	send(builtin.NackDelivery, first, builtin.ErrNotTaken)
	send(builtin.AckDelivery, second, nil)
	if l, err := builtin.Length.Ask(ctx, n, "q", actor.None{}); err != nil || l != (builtin.Lengths{}) {
		t.Error(l, err)
	}
}
