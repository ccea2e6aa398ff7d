package actor_test

import (
	"context"
	"fmt"
	"slices"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
)

// A query sees what the handler has stored, before and after the key moves, whatever earlier queries did.
func TestStateIsTheSameAfterAMove(t *testing.T) {
	type plan struct {
		Due   time.Time
		Extra map[string]any
		Rows  []int
	}
	plans := actor.NewType("plan", actor.Options[plan]{})
	set := actor.Handle(plans, "set", func(_ context.Context, p *plan, _ actor.None) (actor.None, error) {
		oslo, err := time.LoadLocation("Europe/Oslo")
		*p = plan{time.Date(2027, 3, 1, 0, 0, 0, 0, oslo), map[string]any{"seats": 3}, []int{1, 2}}
		return actor.None{}, err
	})
	next := actor.Query(plans, "next", func(_ context.Context, p *plan, _ actor.None) (string, error) {
		seats, _ := p.Extra["seats"].(int)
		slices.Reverse(p.Rows)
		return fmt.Sprint(p.Due.AddDate(0, 1, 0), ", ", seats, " seats in ", p.Rows), nil
	})
	bubble(t, 3, []actor.Registered{plans}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := within(t, time.Hour)
		check := func(when string) {
			const want = "2027-04-01 00:00:00 +0200 CEST, 3 seats in [2 1]"
			if got := must(next.Ask(ctx, c, "p", actor.None{})); got != want {
				t.Errorf("%s: got %q, want %q", when, got, want)
			}
		}
		must(set.Ask(ctx, c, "p", actor.None{}))
		check("after the write")
		check("after a query")
		c.Stop(c.Owner("plan", "p"))
		check("after a move")
	})
}
