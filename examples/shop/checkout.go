package main

import (
	"context"
	"errors"
	"sync"
	"time"

	"chainmail/actor"
	"chainmail/workflow"
)

type order struct {
	Article string `json:"article"`
	Pieces  int    `json:"pieces"`
	Card    string `json:"card"`
}

// shipped is sent by the warehouse. Its value is the tracking number.
var shipped = workflow.NewSignal[string]("shipped")

// paymentLimit protects the payment service from a rush of orders.
var paymentLimit = workflow.NewLimit("payments", 10)

// checkout reserves the goods, charges the card, and waits for the warehouse. If a step fails, or the order is
// canceled, the money is refunded and the goods go back.
var checkout = workflow.New("checkout", func(ctx workflow.Context, o order) (string, error) {
	if _, err := workflow.Call(ctx, "reserve", sell, o.Article, amount{o.Pieces}); err != nil {
		return "", err
	}
	workflow.Compensate(ctx, "put back", deliver, o.Article, amount{o.Pieces})
	workflow.Compensate(ctx, "refund", refund, "", workflow.StepIDOf(ctx, "charge")) // first: a failed attempt may have charged
	_, err := workflow.Step(ctx, "charge", func(ctx context.Context) (actor.None, error) {
		return actor.None{}, actor.Dependency[payments](ctx).Charge(workflow.StepID(ctx), o.Card)
	}, paymentLimit)
	if err != nil {
		return "", err
	}
	return workflow.Await(ctx, "shipment", shipped, 30*24*time.Hour)
}, workflow.Options{Signals: []workflow.AnySignal{shipped}, Errors: map[uint16]error{1: errDeclined, 2: errTooFew}})

var refund = workflow.New("refund", func(ctx workflow.Context, charge string) (actor.None, error) {
	return workflow.Step(ctx, "refund", func(ctx context.Context) (actor.None, error) {
		return actor.None{}, actor.Dependency[payments](ctx).Refund(charge)
	})
}, workflow.Options{})

// payments is a service outside the cluster. Charges with the same idempotency key are one charge.
type payments interface {
	Charge(idempotencyKey, card string) error
	Refund(idempotencyKey string) error // does nothing if there is no such charge
}

var errDeclined = errors.New("the card was declined")

// flakyPayments stands in for that service. It makes each charge, but loses the first answer.
type flakyPayments struct{ charges sync.Map }

func (p *flakyPayments) Charge(idempotencyKey, card string) error {
	if card == "stolen" {
		return errDeclined
	}
	if _, isRepeat := p.charges.LoadOrStore(idempotencyKey, card); !isRepeat {
		return errors.New("the payment service has not answered")
	}
	return nil
}

func (p *flakyPayments) Refund(idempotencyKey string) error {
	p.charges.Delete(idempotencyKey)
	return nil
}
