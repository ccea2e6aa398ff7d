package types

import (
	"context"
	"fmt"
	"os"

	"chainmail/actor"
)

// Account is the state of a key of type account. All balances add up to 0 once the messages are delivered.
type Account struct{ Balance, Paid, Received int }

// Payment is the message of the method pay.
type Payment struct {
	To     string
	Amount int
}

// FatalAmount is an amount that kills the process of its receiver.
const FatalAmount = -1

var accounts = actor.NewType("account", actor.Options[Account]{})

func init() {
	refund := actor.Handle(accounts, "refund", func(_ context.Context, a *Account, amount int) (actor.None, error) {
		a.Balance = a.Balance + amount
		a.Paid = a.Paid - 1
		return actor.None{}, nil
	})
	book := actor.Handle(accounts, "book", func(_ context.Context, a *Account, amount int) (actor.None, error) {
		if amount == FatalAmount {
			fmt.Fprintln(os.Stderr, "the amount is fatal")
			os.Exit(1)
		}
		a.Balance = a.Balance + amount
		a.Received = a.Received + 1
		return actor.None{}, nil
	})
	actor.Handle(accounts, "pay", func(ctx context.Context, a *Account, p Payment) (actor.None, error) {
		if p.Amount == FatalAmount {
			return actor.None{}, actor.Send(ctx, book, p.To, p.Amount)
		}
		a.Balance = a.Balance - p.Amount
		a.Paid = a.Paid + 1
		return actor.None{}, actor.Send(ctx, book, p.To, p.Amount, actor.OnFailure(refund))
	})
}
