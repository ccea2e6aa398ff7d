package actor_test

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"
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

// unorderedSet encodes itself differently each time, as one that iterates over a map does.
type unorderedSet struct{ members map[byte]bool }

func (s unorderedSet) MarshalBinary() ([]byte, error) {
	return slices.Collect(maps.Keys(s.members)), nil
}

func (s *unorderedSet) UnmarshalBinary(b []byte) error {
	s.members = map[byte]bool{}
	for _, member := range b {
		s.members[member] = true
	}
	return nil
}

// A write through a cache would be lost if undoing a query had left the cache behind.
func TestWriteThroughACacheSurvivesAQuery(t *testing.T) {
	type item struct {
		Stock int
		Sizes unorderedSet
	}
	type shop struct {
		Items []*item
		first *item `page:"-"`
	}
	var activations atomic.Int32
	shops := actor.NewType("shop", actor.Options[shop]{OnActivate: func(_ context.Context, s *shop) error {
		activations.Add(1)
		if s.Items == nil {
			s.Items = []*item{{}, {}}
			s.Items[0].Sizes.UnmarshalBinary([]byte("abcdefghijklmnopqrstuvwxyz"))
		}
		s.first = s.Items[0]
		return nil
	}})
	add := actor.Handle(shops, "add", func(_ context.Context, s *shop, _ actor.None) (int, error) {
		s.first.Stock++
		return s.Items[0].Stock, nil
	})
	reverse := actor.Query(shops, "reverse", func(_ context.Context, s *shop, _ actor.None) (actor.None, error) {
		slices.Reverse(s.Items)
		return actor.None{}, nil
	})
	bubble(t, 1, []actor.Registered{shops}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx := within(t, time.Hour)
		wantStock := func(want int) {
			t.Helper()
			if got := must(add.Ask(ctx, c, "s", actor.None{})); got != want {
				t.Errorf("got the stock %d, want %d", got, want)
			}
		}
		wantStock(1)
		before := activations.Load()
		wantStock(2)
		if got := activations.Load() - before; got != 0 {
			t.Errorf("got %d more activations although nothing had changed the state, want none", got)
		}
		must(reverse.Ask(ctx, c, "s", actor.None{}))
		wantStock(3)
	})
}
