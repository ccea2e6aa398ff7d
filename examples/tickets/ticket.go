package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"

	"chainmail/actor"
	"chainmail/rpc"
)

const (
	defaultPDFSize = 1 << 10
	maxPDFSize     = 2 << 20
)

// A Ticket is the record of a paid order. It is kept after a refund.
type Ticket struct {
	ID       string `json:"id"`
	Event    string `json:"event"`
	Seat     int    `json:"seat"`
	Customer string `json:"customer"`
	Cents    int64  `json:"cents"`
	Charge   string `json:"charge"` // the idempotency key at the provider
	PDFSize  int    `json:"pdf_size"`
	Refunded bool   `json:"refunded"`
}

var Tickets = actor.NewType("ticket", actor.Options[Ticket]{Errors: codes})

var ByEvent = actor.Index(Tickets, "event", func(t *Ticket) []string { return []string{t.Event} })

var GetTicket = actor.Getter(Tickets)

// Issue creates a ticket. Its messages are committed with it, so the seat, the document and the ledger all follow.
var Issue = actor.Handle(Tickets, "issue", func(ctx context.Context, t *Ticket, paid Ticket) (Ticket, error) {
	if t.ID != "" {
		return Ticket{}, ErrExists
	}
	*t = paid
	t.ID = actor.Current(ctx).Key()
	t.PDFSize = cmp.Or(t.PDFSize, defaultPDFSize)
	return *t, errors.Join(
		actor.Send(ctx, SellSeat, seatKey(t.Event, t.Seat), t.ID),
		actor.Send(ctx, Render, t.ID, t.PDFSize),
		Sales.Publish(ctx, t.ID, Takings{Sold: t.Cents}))
}, actor.Private)

// Return takes a ticket back, frees its seat and starts the refund. It is safe to repeat.
var Return = actor.Handle(Tickets, "return", func(ctx context.Context, t *Ticket, _ None) (Ticket, error) {
	if t.ID == "" {
		return Ticket{}, rpc.ErrNotFound
	}
	if t.Refunded {
		return *t, nil
	}
	t.Refunded = true
	return *t, errors.Join(
		actor.Send(ctx, FreeSeat, seatKey(t.Event, t.Seat), t.ID),
		actor.Send(ctx, Refund.Starter, t.Charge, t.Charge),
		Sales.Publish(ctx, t.ID, Takings{Refunded: t.Cents}))
})

// search returns up to 100 tickets of an event, and the cursor of the next page, or "" if there is none.
func search(ctx context.Context, a actor.Asker, event, cursor string) ([]*Ticket, string, error) {
	hits, next, err := actor.Page(ByEvent.Find(ctx, a, event, actor.StartAfter(cursor)), 100)
	tickets := make([]*Ticket, len(hits))
	for i, hit := range hits {
		tickets[i] = hit.State
	}
	return tickets, next, err
}

// A Document belongs to the ticket with the same key. It is separate, because a search returns whole states.
type Document struct{ PDF []byte }

var Documents = actor.NewType("document", actor.Options[Document]{})

// Render fills a document with random bytes, which stand for a real PDF.
var Render = actor.Handle(Documents, "render", func(_ context.Context, d *Document, size int) (None, error) {
	d.PDF = make([]byte, size)
	rand.Read(d.PDF)
	return None{}, nil
}, actor.Private)

var GetDocument = actor.Getter(Documents)
