package inprocess

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/kinds"
	"chainmail/rpc"
)

type wallet struct {
	Balance int
	Card    string
}

var (
	errNoFunds = errors.New("no funds")
	wallets    = actor.NewType("wallet", actor.Options[wallet]{Errors: map[uint16]error{1: errNoFunds}})
	_          = actor.Unique(wallets, "card", func(w *wallet) []string { return []string{w.Card} })

	pay = actor.Handle(wallets, "pay", func(_ context.Context, w *wallet, n int) (int, error) {
		if n > w.Balance {
			return 0, errNoFunds
		}
		w.Balance -= n
		return w.Balance, nil
	})
	setWallet = actor.Handle(wallets, "set", func(_ context.Context, w *wallet, to wallet) (actor.None, error) {
		*w = to
		return actor.None{}, nil
	})
	getWallet = actor.Query(wallets, "get", func(_ context.Context, w *wallet, _ actor.None) (wallet, error) {
		return *w, nil
	})
)

// lateCase is a call that has no effect, but would have one after another call.
type lateCase struct {
	name, typ string
	prepare   func(ctx context.Context, n *chainmail.Node, key string) error // may be nil
	call      func(ctx context.Context, n *chainmail.Node, key string) error
	want      error
	enable    func(ctx context.Context, n *chainmail.Node, key string) error
	read      func(ctx context.Context, n *chainmail.Node, key string) string
}

func lateCases() []lateCase {
	put := func(ctx context.Context, n *chainmail.Node, key string) error {
		_, err := n.KV().Put(ctx, key, []byte("acknowledged"))
		return err
	}
	remove := func(ctx context.Context, n *chainmail.Node, key string) error {
		_, err := n.KV().Delete(ctx, key)
		return err
	}
	create := func(ctx context.Context, n *chainmail.Node, key string) error {
		_, err := n.KV().CompareAndSwap(ctx, key, "", []byte("refused"))
		return err
	}
	get := func(ctx context.Context, n *chainmail.Node, key string) string {
		value, _, err := n.KV().Get(ctx, key)
		return fmt.Sprintf("%q, %s", value, rpc.ClassOf(err))
	}
	set := func(suffix string, to wallet) func(context.Context, *chainmail.Node, string) error {
		return func(ctx context.Context, n *chainmail.Node, key string) error {
			_, err := setWallet.Ask(ctx, n, key+suffix, to)
			return err
		}
	}
	withdraw := func(ctx context.Context, n *chainmail.Node, key string) error {
		_, err := pay.Ask(ctx, n, key, 100)
		return err
	}
	show := func(ctx context.Context, n *chainmail.Node, key string) string {
		return fmt.Sprint(getWallet.Ask(ctx, n, key, actor.None{}))
	}
	return []lateCase{
		{name: "delete of nothing", typ: kinds.KV, call: remove, enable: put, read: get},
		{name: "compare-and-swap", typ: kinds.KV, prepare: put, call: create, want: rpc.ErrStampMismatch,
			enable: remove, read: get},
		{name: "handler's error", typ: wallets.Name(), call: withdraw, want: errNoFunds,
			enable: set("", wallet{Balance: 100, Card: "own"}), read: show},
		{name: "unique value", typ: wallets.Name(), prepare: set("/other", wallet{Card: "taken"}),
			call: set("", wallet{Card: "taken"}), want: rpc.ErrDuplicate,
			enable: set("/other", wallet{Card: "new"}), read: show},
	}
}

// The link to the owner stalls with the first attempt of a call in it. The repeat goes through a third
// member, and has no effect. The first attempt must have none either when it arrives.
func TestLateAttemptHasNoEffect(t *testing.T) {
	const caller, owner, third = 0, 1, 2
	inBubble(t, chainmailtest.Options{Types: []actor.Registered{wallets}}, func(t *testing.T, c *chainmailtest.Cluster) {
		c.Settle() // until the unique index is ready
		for _, x := range lateCases() {
			ctx, other := t.Context(), c.Node(third)
			key := x.name
			for c.Owner(x.typ, key) != owner {
				key += "+"
			}
			if x.prepare != nil {
				if err := x.prepare(ctx, other, key); err != nil {
					t.Fatalf("%s: %v", x.name, err)
				}
			}
			x.read(ctx, c.Node(caller), key) // opens the connection
			c.Cut(caller, owner)
			if err := x.call(ctx, c.Node(caller), key); !errors.Is(err, x.want) {
				t.Fatalf("%s: got %v, want %v", x.name, err, x.want)
			}
			if err := x.enable(ctx, other, key); err != nil {
				t.Fatalf("%s: %v", x.name, err)
			}
			want := x.read(ctx, other, key)
			c.Heal()
			time.Sleep(protocol.DefaultTimeout)
			if got := x.read(ctx, other, key); got != want {
				t.Errorf("%s: got %s after the link has recovered, want %s", x.name, got, want)
			}
		}
	})
}
