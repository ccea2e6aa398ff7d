// Command shop is a complete program for a cluster with an actor type and a checkout workflow. It runs the
// members, and it is also their command line.
package main

import (
	"context"
	"errors"
	"math"
	"os"

	"chainmail"
	"chainmail/actor"
	"chainmail/command"
)

// stock is how much of an article the shop has. Its key is the article.
type stock struct{ Pieces int }

type amount struct {
	Pieces int `json:"pieces"`
}

var (
	errTooFew    = errors.New("the shop does not have that many")
	errBadAmount = errors.New("the amount is negative or too large")
)

var stocks = actor.NewType("stock", actor.Options[stock]{Errors: map[uint16]error{1: errTooFew, 2: errBadAmount}})

var (
	deliver = actor.Handle(stocks, "deliver", func(_ context.Context, s *stock, a amount) (amount, error) {
		if a.Pieces < 0 || s.Pieces > math.MaxInt-a.Pieces {
			return amount{}, errBadAmount
		}
		s.Pieces += a.Pieces
		return amount{s.Pieces}, nil
	})
	sell = actor.Handle(stocks, "sell", func(_ context.Context, s *stock, a amount) (amount, error) {
		if a.Pieces < 0 {
			return amount{}, errBadAmount
		}
		if a.Pieces > s.Pieces {
			return amount{}, errTooFew
		}
		s.Pieces -= a.Pieces
		return amount{s.Pieces}, nil
	})
	_ = actor.Query(stocks, "count", func(_ context.Context, s *stock, _ actor.None) (amount, error) { return amount{s.Pieces}, nil })
)

var types = []actor.Registered{stocks, checkout, refund, paymentLimit}

func main() {
	os.Exit(command.Run(command.Program{Types: types, Configure: func(c *chainmail.Config) error {
		c.Dependencies = []any{new(flakyPayments)}
		return nil
	}}))
}
