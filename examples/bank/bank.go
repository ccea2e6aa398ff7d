package main

import (
	"context"
	"errors"

	"chainmail/actor"
)

// account is one account. Its key is the owner's name.
type account struct{ Balance int64 }

// payment moves money from the account that is called to another one.
type payment struct {
	To     string
	Amount int64
}

var (
	errBadAmount = errors.New("the amount must be above 0")
	errNoFunds   = errors.New("insufficient funds")
)

var accounts = actor.NewType("bank.account", actor.Options[account]{Errors: map[uint16]error{1: errBadAmount, 2: errNoFunds}})

// pay takes the money and sends it on in one commit. If it returns an error, neither happens.
var pay = actor.Handle(accounts, "pay", func(ctx context.Context, a *account, p payment) (actor.None, error) {
	if p.Amount <= 0 {
		return actor.None{}, errBadAmount
	}
	if a.Balance -= p.Amount; a.Balance < 0 {
		return actor.None{}, errNoFunds
	}
	// If the other account cannot take the money, this one gets it back.
	return actor.None{}, actor.Send(ctx, deposit, p.To, p.Amount, actor.OnFailure(deposit))
})

var deposit = actor.Handle(accounts, "deposit", func(_ context.Context, a *account, amount int64) (actor.None, error) {
	if a.Balance+amount <= a.Balance { // not positive, or an overflow
		return actor.None{}, errBadAmount
	}
	a.Balance += amount
	return actor.None{}, nil
})

var balance = actor.Query(accounts, "balance", func(_ context.Context, a *account, _ actor.None) (int64, error) {
	return a.Balance, nil
})
