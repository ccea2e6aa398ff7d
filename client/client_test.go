package client_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"go.uber.org/goleak"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/rpc"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

var errPoor = errors.New("not enough money")

// account is an actor type with a method of each sort.
type account struct{ Balance int }

type accounts struct {
	t       *actor.Type[account]
	book    *actor.Method[int, int]
	balance *actor.Method[actor.None, int]
}

func newAccounts() *accounts {
	a := &accounts{t: actor.NewType("account", actor.Options[account]{Errors: map[uint16]error{1: errPoor}})}
	a.book = actor.Handle(a.t, "book", func(_ context.Context, s *account, n int) (int, error) {
		s.Balance += n
		if s.Balance < 0 {
			return 0, errPoor
		}
		return s.Balance, nil
	})
	a.balance = actor.Query(a.t, "balance", func(_ context.Context, s *account, _ actor.None) (int, error) { return s.Balance, nil })
	return a
}

// patience is how long tests wait for something that takes a second on an idle machine.
const patience = 2 * time.Minute

// until waits for a condition.
func until(t *testing.T, what string, ok func() bool) {
	t.Helper()
	look := time.NewTicker(10 * time.Millisecond)
	defer look.Stop()
	for end := time.Now().Add(patience); !ok(); <-look.C {
		if time.Now().After(end) {
			t.Fatalf("not within %s: %s", patience, what)
		}
	}
}

// TestCalls uses everything that an actor.Asker can do.
func TestCalls(t *testing.T) {
	t.Parallel()
	a := newAccounts()
	c := chainmailtest.New(t, chainmailtest.Options{Types: []actor.Registered{a.t}})
	x, ctx := c.Client(), t.Context()
	for i := range 30 { // keys of all members
		key := fmt.Sprint("k", i)
		if n, err := a.book.Ask(ctx, x, key, 10); n != 10 || err != nil {
			t.Fatalf("book %s: %d, %v", key, n, err)
		}
		if _, err := a.book.Ask(ctx, x, key, -11); !errors.Is(err, errPoor) || !errors.Is(err, rpc.ErrFailed) {
			t.Errorf("book too much: %v", err)
		}
		if n, err := a.balance.Ask(ctx, x, key, actor.None{}); n != 10 || err != nil {
			t.Errorf("balance of %s: %d, %v", key, n, err)
		}
		for range 2 {
			if n, err := a.book.Ask(ctx, x, key, 5, rpc.WithIdempotencyKey("once")); n != 15 || err != nil {
				t.Errorf("book once: %d, %v", n, err)
			}
		}
		if err := a.book.Tell(ctx, x, key, 1); err != nil {
			t.Errorf("tell %s: %v", key, err)
		}
		until(t, "the told message has taken effect", func() bool {
			n, err := a.balance.Ask(ctx, x, key, actor.None{})
			return n == 16 && err == nil
		})
	}
	stamp, err := x.KV().Put(ctx, "k", []byte("v"))
	if err != nil {
		t.Fatal(err)
	}
	if v, s, err := x.KV().Get(ctx, "k"); string(v) != "v" || s != stamp || err != nil {
		t.Errorf("%q %s %v, want the stamp %s", v, s, err, stamp)
	}
	if _, _, err := x.KV().Get(ctx, "other"); !errors.Is(err, rpc.ErrNotFound) {
		t.Error(err)
	}
	if n, err := x.Counter().Add(ctx, "c", 3); n != 3 || err != nil {
		t.Error(n, err)
	}
	if _, err := x.KV().Put(ctx, "", nil); !errors.Is(err, rpc.ErrRejected) {
		t.Errorf("an empty key: %v", err)
	}
	if err := x.Tell(ctx, rpc.Request{Type: "unknown", Key: "k", Method: "m"}); !errors.Is(err, rpc.ErrRejected) {
		t.Errorf("an unknown type: %v", err)
	}
	x.Close()
	if _, err := x.Counter().Add(ctx, "c", 3); !errors.Is(err, rpc.ErrClosed) {
		t.Errorf("after Close: %v", err)
	}
}
