package chainmailtest_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/machine"
	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
)

// Before upgrade.CommitTimes, the other replicas store such a write. So must the owner, which a listing reads.
func TestWriteDuringSkipIsListed(t *testing.T) {
	type meter struct{ N int }
	meters := actor.NewType("meter", actor.Options[meter]{})
	add := actor.Handle(meters, "add", func(_ context.Context, m *meter, takes time.Duration) (int, error) {
		time.Sleep(takes)
		m.N++
		return m.N, nil
	})
	for _, version := range []int{upgrade.CommitTimes - 1, upgrade.CommitTimes} {
		t.Run(fmt.Sprint(version), func(t *testing.T) {
			testenv.VirtualTime(t, func(t *testing.T) {
				c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{meters},
					Config: func(_ int, cfg *chainmail.Config) {
						machine.Of(cfg).Supports = struct{ Oldest, Newest int }{1, version}
					}})
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				defer cancel()
				var wg sync.WaitGroup
				wg.Go(func() {
					time.Sleep(100 * time.Millisecond) // the second handler is running
					c.Skip(time.Hour)
				})
				defer wg.Wait()
				for _, takes := range []time.Duration{0, time.Second} {
					if _, err := add.Ask(ctx, c, "a", takes); err != nil {
						t.Fatal(err)
					}
				}
				synctest.Wait() // the answer needs only two copies; no time passes, so no repair begins
				copies, err := c.Any().Admin().Explain(ctx, "meter", "a")
				if err != nil || len(copies) != 3 {
					t.Fatalf("got %+v, %v, want three copies", copies, err)
				}
				for i, x := range copies {
					if x.Stamp != copies[0].Stamp {
						t.Errorf("member %s has the stamp %s, want %s", x.Member, x.Stamp, copies[0].Stamp)
					}
					if e, err := testenv.First(meters.List(ctx, c.Node(i), "")); err != nil || e.State.N != 2 {
						t.Errorf("member %d lists %+v, %v, want the count 2", i, e.State, err)
					}
				}
			})
		})
	}
}
