package main

import (
	"context"
	"errors"
	"time"

	"chainmail/actor"
	"chainmail/actor/cron"
	"chainmail/topic"
)

// Takings are the cents of one sale or refund, or the sum of many.
type Takings struct {
	Sold     int64 `json:"sold"`
	Refunded int64 `json:"refunded"`
}

func (t Takings) plus(u Takings) Takings { return Takings{t.Sold + u.Sold, t.Refunded + u.Refunded} }

// Sales has an event for each sale and each refund.
var Sales = topic.New[Takings]("sales", topic.Options{})

// A Ledger has the takings of the days that are not settled yet, by their dates in UTC.
type Ledger struct {
	Open map[string]Takings `json:"open"`
}

// ledgerKey is the key of the only ledger. It gets its events in batches, and no purchase waits for it.
const ledgerKey = "main"

var Ledgers = actor.NewType("ledger", actor.Options[Ledger]{})

var GetLedger = actor.Query(Ledgers, "get", func(_ context.Context, l *Ledger, _ None) (Ledger, error) {
	return *l, nil
})

var OnSale = topic.Handle(Sales, Ledgers, func(_ context.Context, l *Ledger, e topic.Event[Takings]) error {
	if l.Open == nil {
		l.Open = map[string]Takings{}
	}
	l.Open[date(e.Time)] = l.Open[date(e.Time)].plus(e.Value)
	return nil
})

// CloseDays moves each past day to its settlement. An event that arrives later is added the next night.
var CloseDays = actor.Handle(Ledgers, "close", func(ctx context.Context, l *Ledger, _ None) (_ None, err error) {
	for day, takings := range l.Open {
		if day < date(actor.Now(ctx)) {
			err = errors.Join(err, actor.Send(ctx, Settle, day, takings))
			delete(l.Open, day)
		}
	}
	return None{}, err
}, actor.Private)

func date(t time.Time) string { return t.UTC().Format(time.DateOnly) }

// Settlements has a key for each closed day, such as 2026-12-31.
var Settlements = actor.NewType("settlement", actor.Options[Takings]{})

var Settle = actor.Handle(Settlements, "settle", func(_ context.Context, t *Takings, more Takings) (None, error) {
	*t = t.plus(more)
	return None{}, nil
}, actor.Private)

var GetSettlement = actor.Getter(Settlements)

// openBooks subscribes the ledger and schedules the settlement. Every member calls it at each start.
func openBooks(ctx context.Context, a actor.Asker) error {
	return errors.Join(
		OnSale.Subscribe(ctx, a, ledgerKey),
		cron.Schedule(ctx, a, "settlement", "5 0 * * *", "UTC", CloseDays, ledgerKey, None{}))
}
