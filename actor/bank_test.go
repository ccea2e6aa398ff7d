package actor_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"chainmail/actor"
	"chainmail/rpc"
)

var errPoor = errors.New("not enough money")

type account struct {
	Owner   string
	Balance int64
	Tags    []string
	Moves   actor.List[int64]
	Limits  actor.Map[string, int]
	asks    int `page:"-"`
}

// bank is an actor type with all kinds of methods. Each test creates its own.
type bank struct {
	t       *actor.Type[account]
	deposit *actor.Method[int64, int64]
	balance *actor.Method[actor.None, int64]
	panics  *actor.Method[string, actor.None]
	pay     *actor.Method[payment, int64]
	spoil   *actor.Method[actor.None, actor.None]
	moves   *actor.Method[actor.None, []int64]
	remove  *actor.Method[actor.None, actor.None]
}

type payment struct {
	To     string
	Amount int64
}

func newBank(o actor.Options[account]) *bank {
	o.Errors = map[uint16]error{1: errPoor}
	b := &bank{t: actor.NewType("bank.account", o)}
	b.deposit = actor.Handle(b.t, "deposit", func(ctx context.Context, a *account, amount int64) (int64, error) {
		a.Balance += amount
		a.Moves.Append(amount)
		a.asks++
		if a.Balance < 0 {
			return 0, fmt.Errorf("%d: %w", a.Balance, errPoor)
		}
		return a.Balance, nil
	})
	b.balance = actor.Query(b.t, "balance", func(ctx context.Context, a *account, _ actor.None) (int64, error) { return a.Balance, nil })
	b.panics = actor.Handle(b.t, "panic", func(ctx context.Context, a *account, text string) (actor.None, error) {
		a.Tags = append(a.Tags, text)
		a.Limits.Set(text, 1)
		a.Balance = 1 << 40
		panic(text)
	})
	b.pay = actor.Handle(b.t, "pay", func(ctx context.Context, a *account, p payment) (int64, error) {
		if a.Balance < p.Amount {
			return 0, errPoor
		}
		a.Balance -= p.Amount
		return b.deposit.Ask(ctx, actor.Node(ctx), p.To, p.Amount)
	})
	b.spoil = actor.Query(b.t, "spoil", func(ctx context.Context, a *account, _ actor.None) (actor.None, error) {
		a.Balance++
		return actor.None{}, nil
	})
	b.moves = actor.Query(b.t, "moves", func(_ context.Context, a *account, _ actor.None) (all []int64, _ error) {
		for _, v := range a.Moves.All() {
			all = append(all, v)
		}
		return all, nil
	})
	b.remove = actor.Handle(b.t, "remove", func(ctx context.Context, a *account, _ actor.None) (actor.None, error) {
		actor.Current(ctx).Delete()
		return actor.None{}, nil
	})
	return b
}

func TestOwnType(t *testing.T) {
	b := newBank(actor.Options[account]{})
	ctx, n := devNode(t, b.t)
	for i := range 3 {
		if sum, err := b.deposit.Ask(ctx, n, "alice", 10); err != nil || sum != int64(10*(i+1)) {
			t.Fatal(sum, err)
		}
	}
	if _, err := b.deposit.Ask(ctx, n, "alice", -100); !errors.Is(err, errPoor) || !errors.Is(err, rpc.ErrFailed) ||
		strings.Count(err.Error(), errPoor.Error()) != 1 {
		t.Errorf("a refused deposit gives %v", err)
	}
	if _, err := b.panics.Ask(ctx, n, "alice", "oops"); !errors.Is(err, rpc.ErrFailed) {
		t.Errorf("a panic gives %v", err)
	}
	if _, err := b.spoil.Ask(ctx, n, "alice", actor.None{}); !errors.Is(err, rpc.ErrFailed) {
		t.Errorf("a query that changes the state gives %v", err)
	}
	if sum, err := b.balance.Ask(ctx, n, "alice", actor.None{}); err != nil || sum != 30 {
		t.Errorf("after failures the balance is %d, %v", sum, err)
	}
	if sum, err := b.pay.Ask(ctx, n, "alice", payment{"bob", 25}); err != nil || sum != 25 {
		t.Error(sum, err)
	}
	// the class of the handler's call to its own actor
	if _, err := b.pay.Ask(ctx, n, "bob", payment{"bob", 5}); !errors.Is(err, rpc.ErrRejected) || errors.Is(err, rpc.ErrFailed) {
		t.Errorf("paying oneself gives %v", err)
	}
	got := must(b.moves.Ask(ctx, n, "alice", actor.None{}))
	if fmt.Sprint(got) != "[10 10 10]" {
		t.Errorf("moves are %v", got)
	}
	sum, err := b.deposit.Ask(ctx, n, "carol", 2000)
	if err != nil || sum != 2000 {
		t.Error(sum, err)
	}
	if _, err := b.remove.Ask(ctx, n, "carol", actor.None{}); err != nil {
		t.Error(err)
	}
	if sum, err := b.balance.Ask(ctx, n, "carol", actor.None{}); err != nil || sum != 0 {
		t.Error(sum, err)
	}
}
