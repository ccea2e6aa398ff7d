package actor_test

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"strings"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

type greeter interface{ Greet(name string) string }

type polite string

func (p polite) Greet(name string) string { return string(p) + ", " + name }

// Each member gives its handlers its own dependencies. A missing one fails only the call.
func TestDependency(t *testing.T) {
	typ := actor.NewType("guest", actor.Options[steps]{})
	greet := actor.Query(typ, "greet", func(ctx context.Context, _ *steps, name string) (string, error) {
		return actor.Dependency[greeter](ctx).Greet(name), nil
	})
	ask := func(dependencies ...any) (answer string, err error) {
		testenv.VirtualTime(t, func(t *testing.T) {
			c := chainmailtest.New(t, chainmailtest.Options{Members: 1, Types: []actor.Registered{typ}, Dependencies: dependencies})
			answer, err = greet.Ask(t.Context(), c, "k", "Ada")
		})
		return answer, err
	}
	if got, err := ask(7, nil, polite("Hello"), polite("Hi")); got != "Hello, Ada" || err != nil {
		t.Errorf("got %q, %v, want the greeting of the first greeter", got, err)
	}
	if _, err := ask(7); !errors.Is(err, rpc.ErrFailed) || !strings.Contains(err.Error(), "no dependency of type actor_test.greeter") {
		t.Errorf("without a greeter: got %v, want ErrFailed with the name of the type", err)
	}
}

var (
	countdowns = actor.NewType("countdown", actor.Options[steps]{})
	// countDown schedules itself, although it is a package variable.
	countDown = actor.Handle(countdowns, "down", func(ctx context.Context, s *steps, left int) (int, error) {
		s.N++
		if left == 0 {
			return s.N, nil
		}
		return s.N, actor.Remind(ctx, "next", time.Now().Add(time.Minute), 0, actor.MethodOf[int, int](ctx, "down"), left-1)
	})
	wrongTypes = actor.Handle(countdowns, "wrong", func(ctx context.Context, _ *steps, _ actor.None) (actor.None, error) {
		return actor.None{}, actor.After(ctx, "next", 0, actor.MethodOf[string, int](ctx, "down"), "")
	})
)

func TestMethodOf(t *testing.T) {
	bubble(t, 1, []actor.Registered{countdowns}, func(t *testing.T, c *chainmailtest.Cluster) {
		must(countDown.Ask(t.Context(), c, "k", 3))
		time.Sleep(4 * time.Minute)
		if n := must(countDown.Ask(t.Context(), c, "k", 0)); n != 5 {
			t.Errorf("got %d runs, want 5", n)
		}
		_, err := wrongTypes.Ask(t.Context(), c, "k", actor.None{})
		if !errors.Is(err, rpc.ErrFailed) || !strings.Contains(err.Error(), `no method "down" from string to int`) {
			t.Errorf("got %v, want ErrFailed with the types", err)
		}
	})
}

// auditTrail is a reusable struct with containers.
type auditTrail struct {
	Count   int
	Entries actor.List[string]
	Index   struct{ ByText actor.Map[string, uint64] }
}

func (a *auditTrail) add(text string) {
	a.Count++
	a.Index.ByText.Set(text, a.Entries.Next())
	a.Entries.Append(text)
}

type audited struct{ Current, Previous auditTrail }

// Containers in nested structs are stored, undone, assigned and listed like those of the state itself.
func TestNestedContainers(t *testing.T) {
	typ := actor.NewType("audited", actor.Options[audited]{})
	add := actor.Handle(typ, "add", func(_ context.Context, s *audited, text string) (actor.None, error) {
		if s.Current.add(text); text == "fail" {
			return actor.None{}, errors.New("undone")
		}
		return actor.None{}, nil
	})
	rotate := actor.Handle(typ, "rotate", func(_ context.Context, s *audited, _ actor.None) (actor.None, error) {
		s.Previous, s.Current = s.Current, auditTrail{}
		return actor.None{}, nil
	})
	show := func(a *auditTrail) string {
		return fmt.Sprint(a.Count, maps.Collect(a.Entries.All()), maps.Collect(a.Index.ByText.All()))
	}
	bubble(t, 3, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		for _, text := range []string{"a", "fail", "b"} {
			add.Ask(t.Context(), c, "k", text)
		}
		must(rotate.Ask(t.Context(), c, "k", actor.None{}))
		c.Kill(c.Owner("audited", "k"))
		must(add.Ask(t.Context(), c, "k", "c"))
		e := must(testenv.First(typ.List(t.Context(), c.Any(), "")))
		if got, want := show(&e.State.Previous)+show(&e.State.Current), "2 map[0:a 1:b] map[a:0 b:1]1 map[0:c] map[c:0]"; got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}

// List pages through more keys than one request returns, and skips deleted keys and other prefixes.
func TestListYieldsTypedStates(t *testing.T) {
	typ := actor.NewType("listed", actor.Options[steps]{})
	set := actor.Handle(typ, "set", func(ctx context.Context, s *steps, n int) (actor.None, error) {
		s.N = n
		if n < 0 {
			actor.Current(ctx).Delete()
		}
		return actor.None{}, nil
	})
	bubble(t, 1, []actor.Registered{typ}, func(t *testing.T, c *chainmailtest.Cluster) {
		const keys = 510
		for n := range keys + 1 { // the state of the first key is the zero value
			must(set.Ask(t.Context(), c, fmt.Sprintf("a/%03d", n), n))
		}
		must(set.Ask(t.Context(), c, fmt.Sprintf("a/%03d", keys), -1))
		must(set.Ask(t.Context(), c, "b", 1))
		n := 0
		for e, err := range typ.List(t.Context(), c.Any(), "a/") {
			if err != nil || e.Key != fmt.Sprintf("a/%03d", n) || e.State.N != n || e.Stamp == "" {
				t.Fatalf("entry %d: got %+v, %v", n, e, err)
			}
			n++
		}
		if n != keys {
			t.Errorf("got %d keys, want %d", n, keys)
		}
	})
}

func TestBackward(t *testing.T) {
	var m actor.Map[int, int]
	var l actor.List[int]
	for _, k := range []int{0, -5, 9, 3} {
		m.Set(k, k)
		l.Append(k)
	}
	l.PopFront()
	values := func(all iter.Seq2[int, int]) (out []int) {
		for _, v := range all {
			out = append(out, v)
		}
		return out
	}
	var fromList []int
	for _, v := range l.Backward() {
		fromList = append(fromList, v)
	}
	got := fmt.Sprint(values(m.Backward()), values(m.Before(3)), values(m.Before(4)), values(m.Before(-5)), fromList)
	if want := "[9 3 0 -5] [0 -5] [3 0 -5] [] [3 9 -5]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	for k := range m.Backward() {
		m.Delete(k)
	}
	if m.Len() != 0 {
		t.Errorf("%d entries are left after each was deleted during the iteration", m.Len())
	}
}
