package main

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"
)

// A Provider is an external payment service. A call that fails may have had its effect, and is safe to repeat.
type Provider interface {
	// Charge charges a card at most once for each idempotency key. It returns ErrDeclined if the card is refused.
	Charge(ctx context.Context, key, card string, cents int64) error
	// Refund undoes the charge with a key, if there is one, and prevents later charges with that key.
	Refund(ctx context.Context, key string) error
}

// A fakeProvider moves no money. It fails at random, and declines the cards that begin with "bad".
type fakeProvider struct{ failureRate float64 }

func (p fakeProvider) Charge(_ context.Context, _, card string, _ int64) error {
	if strings.HasPrefix(card, "bad") {
		return ErrDeclined
	}
	return p.outcome()
}

func (p fakeProvider) Refund(context.Context, string) error { return p.outcome() }

func (p fakeProvider) outcome() error {
	if rand.Float64() < p.failureRate {
		return errors.New("the payment provider did not answer")
	}
	return nil
}
