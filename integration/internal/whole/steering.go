package whole

import (
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/internal/actors/kinds"
)

// drawSteering adds events with steeringFaults to two scripts in three. They overlap all other faults.
func (s *Script) drawSteering() {
	r := rand.New(rand.NewPCG(s.Seed, 117)) // separate, so that the rest of the script stays
	if r.IntN(3) == 0 {
		return
	}
	span := max(s.Length, time.Duration(len(s.Steps))*20*time.Second)
	for range 2 + r.IntN(3) {
		s.Events = append(s.Events, Event{At: time.Duration(r.Int64N(int64(span))).Truncate(time.Millisecond),
			What: pick(r, steeringFaults...), Who: r.IntN(s.Founders), Whom: 2 + r.IntN(2), Lasts: time.Duration(r.IntN(40)) * time.Second})
	}
}

// attempt sends an operator's request to a member, and reports whether it has succeeded. Other
// faults may prevent that, and no model depends on it.
func (w injector) attempt(request func(context.Context, *coordinator.Coordinator) error) bool {
	n := w.newest()
	if n == nil {
		return false
	}
	ctx, done := context.WithTimeout(context.Background(), defaultTimeout)
	defer done()
	return request(ctx, coordinator.Of(n)) == nil
}

// cordon cordons a member for some time. In a third of the cases it stays so.
func (w injector) cordon(e Event) {
	w.attempt(func(ctx context.Context, c *coordinator.Coordinator) error { return c.Cordon(ctx, memberID(e.Who)) })
	time.Sleep(e.Lasts)
	if e.Lasts%(3*time.Second) != 0 {
		w.attempt(func(ctx context.Context, c *coordinator.Coordinator) error { return c.Uncordon(ctx, memberID(e.Who)) })
	}
}

// moveKeys names owners for the keys of the callers. The preferences stay, whatever happens to their members.
func (w injector) moveKeys(e Event) {
	r := rand.New(rand.NewPCG(w.script.Seed, uint64(e.At)))
	for end := time.Now().Add(e.Lasts); !time.Now().After(end); time.Sleep(pick[time.Duration](r, 5, 300, 3000) * time.Millisecond) {
		typ, key := kinds.KV, fmt.Sprint("k", r.IntN(w.script.Keys))
		if r.IntN(2) == 0 {
			typ, key = ledgerType, fmt.Sprint(pick(r, "l", "v"), r.IntN(w.script.Keys))
		}
		n := w.newest()
		if n == nil {
			continue
		}
		if at, err := n.Admin().Locate(typ, key); err == nil && len(at.Replicas) > 0 {
			member := pick(r, at.Replicas...)
			w.attempt(func(ctx context.Context, c *coordinator.Coordinator) error { return c.SetOwner(ctx, typ, key, member) })
		}
	}
}

// reweigh sets a member's weight to e.Whom, and later to 1 again. It aborts some of these changes.
func (w injector) reweigh(e Event) {
	for _, weight := range []int{e.Whom, 1} {
		w.attempt(func(ctx context.Context, c *coordinator.Coordinator) error {
			q := admin.ChangeRequest{Weights: []admin.Weight{{Member: memberID(e.Who), Weight: weight}}, By: "whole"}
			change, err := c.Submit(ctx, q)
			if err == nil && e.Lasts%(4*time.Second) == 0 {
				_, err = c.Abort(ctx, change.ID)
			}
			return err
		})
		time.Sleep(e.Lasts / 2)
	}
}
