package inprocess

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/test/testenv"
	"chainmail/workflow"
)

// m1 has missed more data than its link carries in 20 s, and the commits that set reminders and
// began workflows. It becomes the owner of their keys while it is being repaired.
func TestNothingWaitsBehindRepair(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	const (
		missedKeys, valueBytes = 1536, 4 << 10
		linkBytesPerSecond     = 256 << 10
		keysPerKind            = 8
		maxDelay               = 5 * time.Second // after m2 is marked down
	)
	var rings, sleeps, steps atomic.Int64
	var due time.Time
	type alarm struct{}
	alarms := actor.NewType("alarm", actor.Options[alarm]{})
	ring := actor.Handle(alarms, "ring", func(context.Context, *alarm, actor.None) (int64, error) {
		return rings.Add(1), nil
	})
	set := actor.Handle(alarms, "set", func(ctx context.Context, _ *alarm, at time.Time) (int, error) {
		return 0, actor.Remind(ctx, "ring", at, 0, ring, actor.None{})
	})
	sleeper := workflow.New("sleeper", func(ctx workflow.Context, d time.Duration) (int64, error) {
		workflow.Sleep(ctx, "sleep", d)
		return workflow.Step(ctx, "count", func(context.Context) (int64, error) { return sleeps.Add(1), nil })
	}, workflow.Options{})
	worker := workflow.New("worker", func(ctx workflow.Context, _ actor.None) (int64, error) {
		return workflow.Step(ctx, "work", func(ctx context.Context) (int64, error) {
			if time.Now().Before(due) { // the step runs until its first owner dies
				<-ctx.Done()
				return 0, ctx.Err()
			}
			return steps.Add(1), nil
		})
	}, workflow.Options{})

	testenv.VirtualTime(t, func(t *testing.T) {
		ctx := t.Context()
		c := chainmailtest.New(t, chainmailtest.Options{Durable: true, Heartbeat: time.Second,
			Types: []actor.Registered{alarms, sleeper, worker}})
		n := c.Node(0)
		next := 0
		newKey := func(typ string) string {
			for {
				next++
				l, err := n.Admin().Locate(typ, fmt.Sprint(next))
				if err != nil {
					t.Fatal(err)
				}
				if slices.Equal(l.Replicas, []string{"m2", "m1", "m0"}) {
					return l.Key
				}
			}
		}
		c.Stop(1)
		putRandom(t, n, missedKeys, valueBytes)
		due = time.Now().Add(5 * time.Second)
		for range keysPerKind {
			_, err := set.Ask(ctx, n, newKey("alarm"), due)
			err = errors.Join(err, sleeper.Start(ctx, n, newKey("sleeper"), time.Until(due)),
				worker.Start(ctx, n, newKey("worker"), actor.None{}))
			if err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(2 * time.Second) // an outage that outlasts the first resend of these writes
		c.Limit(linkBytesPerSecond)
		c.Restart(1)
		time.Sleep(time.Until(due) - time.Millisecond)
		c.Kill(2)
		if early := rings.Load() + sleeps.Load() + steps.Load(); early > 0 {
			t.Fatalf("got %d runs on the first owner, want none", early)
		}
		isMarkedDown := func(p *membership.Placement) bool { return p.View().IsDown("m2") }
		if err := coordinator.Of(n).Await(ctx, isMarkedDown); err != nil {
			t.Fatal(err)
		}
		time.Sleep(maxDelay)
		if got := [3]int64{rings.Load(), sleeps.Load(), steps.Load()}; slices.Min(got[:]) < keysPerKind {
			t.Errorf("got %v reminders, ended sleeps and resumed steps, want %d of each", got, keysPerKind)
		}
		began := time.Now()
		_, err := ring.Ask(ctx, n, newKey("alarm"), actor.None{})
		if took := time.Since(began); err != nil || took > 2*time.Second {
			t.Errorf("got %v after %s of virtual time, want an answer within 2s", err, took)
		}
		if _, received := c.Traffic(1); received > missedKeys*valueBytes*3/4 {
			t.Errorf("m1 has received %d bytes, want a repair that is far from its end", received)
		}
	})
}
