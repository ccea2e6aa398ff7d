package main

import (
	"context"
	"errors"
	"time"

	"chainmail"
	"chainmail/actor"
)

// account is one account. Its key is the owner's name. The ledger makes bookings idempotent: it has
// the result for each transfer.
type account struct {
	Balance int64
	Ledger  actor.Map[string, int64] // by transfer; 0: refused
}

// booking changes a balance as part of a transfer.
type booking struct {
	Transfer string
	Amount   int64
}

var accounts = actor.NewType("bank.account", actor.Options[account]{})

// book reports whether the balance was changed. It records refusals too, because a delayed call
// from an earlier activation of the transfer must get the same answer.
var book = actor.Handle(accounts, "book", func(_ context.Context, a *account, b booking) (bool, error) {
	if was, known := a.Ledger.Get(b.Transfer); known {
		return was != 0, nil
	}
	if a.Balance+b.Amount < 0 {
		b.Amount = 0
	}
	a.Balance += b.Amount
	a.Ledger.Set(b.Transfer, b.Amount)
	return b.Amount != 0, nil
})

var balance = actor.Query(accounts, "balance", func(_ context.Context, a *account, _ actor.None) (int64, error) {
	return a.Balance, nil
})

// transfer is one transfer, run as a saga. Its key is the transfer's id. Once it is placed, it
// completes even if its caller disappears.
type transfer struct {
	From, To string
	Amount   int64
	Outcome  string // "", done or refused
}

// order describes a transfer before it begins.
type order struct {
	From, To string
	Amount   int64
}

const (
	done    = "done"
	refused = "refused"
)

// retryInterval is the time after which an interrupted transfer continues by itself.
const retryInterval = 500 * time.Millisecond

var errBadOrder = errors.New("an order needs two different accounts and an amount above 0")

var transfers = actor.NewType("bank.transfer", actor.Options[transfer]{Errors: map[uint16]error{1: errBadOrder}})

// valid reports whether the second booking of an order always succeeds after the first. An account
// books only once for each transfer, and it may refuse a negative amount.
func (o order) valid() bool {
	return isKey(o.From) && isKey(o.To) && o.From != o.To && o.Amount > 0
}

// maxKey is the largest length of a key, in bytes.
const maxKey = 1 << 10

func isKey(name string) bool { return name != "" && len(name) <= maxKey }

// place commits the order, and a reminder to carry it out, before any money moves.
var place = actor.Handle(transfers, "place", func(ctx context.Context, t *transfer, o order) (actor.None, error) {
	if t.From != "" { // the caller asks again
		return actor.None{}, nil
	}
	if !o.valid() {
		return actor.None{}, errBadOrder
	}
	t.From, t.To, t.Amount = o.From, o.To, o.Amount
	return actor.None{}, actor.Remind(ctx, "carry", time.Now().Add(retryInterval), retryInterval, carry, actor.None{})
})

// carry makes both bookings. If it fails halfway, or its member dies, the reminder runs it again.
// Each booking takes effect once.
var carry = actor.Handle(transfers, "carry", func(ctx context.Context, t *transfer, _ actor.None) (string, error) {
	id, node := actor.Current(ctx).Key(), actor.Node(ctx)
	if t.Outcome != "" {
		return t.Outcome, nil
	}
	taken, err := book.Ask(ctx, node, t.From, booking{id, -t.Amount})
	if err != nil {
		return "", err
	}
	t.Outcome = refused
	if taken {
		if _, err := book.Ask(ctx, node, t.To, booking{id, t.Amount}); err != nil {
			return "", err // and the outcome is undone
		}
		t.Outcome = done
	}
	actor.StopReminder(ctx, "carry")
	return t.Outcome, nil
})

// pay transfers money and returns the outcome. After an error, the transfer may still be running.
// Paying again with the same id is safe. A placed transfer ends even without that.
func pay(ctx context.Context, n *chainmail.Node, id string, o order) (string, error) {
	if _, err := place.Ask(ctx, n, id, o); err != nil {
		return "", err
	}
	return carry.Ask(ctx, n, id, actor.None{})
}

var outcome = actor.Query(transfers, "outcome", func(_ context.Context, t *transfer, _ actor.None) (string, error) {
	return t.Outcome, nil
})
