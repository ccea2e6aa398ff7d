package main

import (
	"context"
	"fmt"
	"time"

	"chainmail/actor"
	"chainmail/workflow"
)

// An Order asks to buy a seat that the customer holds. Its ID becomes the ID of the ticket.
type Order struct {
	Event    string `json:"event"`
	Seat     int    `json:"seat"`
	Customer string `json:"customer"`
	Card     string `json:"card"`               // the provider's token, not the card's number
	PDFSize  int    `json:"pdf_size,omitempty"` // in bytes; 0 means defaultPDFSize
}

// Purchase turns a hold into a paid ticket. If it fails, is canceled or takes an hour, the money is
// returned and the seat is freed.
var Purchase = workflow.New("purchase", purchase, workflow.Options{
	Errors: codes, UndoFuncs: []workflow.AnyUndoFunc{undoCharge}, Timeout: time.Hour,
})

func purchase(ctx workflow.Context, o Order) (Ticket, error) {
	if o.PDFSize < 0 || o.PDFSize > maxPDFSize {
		return Ticket{}, fmt.Errorf("%w: pdf_size must be 0 to %d", ErrInvalid, maxPDFSize)
	}
	id, seat := workflow.ID(ctx), seatKey(o.Event, o.Seat)
	cents, err := workflow.Call(ctx, "claim", ClaimSeat, seat, Claim{o.Customer, id}, workflow.Undo(FreeSeat, seat, id))
	if err != nil {
		return Ticket{}, err
	}
	charge, err := workflow.Step(ctx, "charge", func(ctx context.Context) (string, error) {
		charge := workflow.StepID(ctx)
		return charge, actor.Dependency[Provider](ctx).Charge(ctx, charge, o.Card, cents)
	}, undoCharge.With(None{}), workflow.Retry{MaxAttempts: 8, Timeout: 10 * time.Second})
	if err != nil {
		return Ticket{}, err
	}
	return workflow.Call(ctx, "issue", Issue, id, Ticket{
		Event: o.Event, Seat: o.Seat, Customer: o.Customer, Cents: cents, Charge: charge, PDFSize: o.PDFSize,
	}, workflow.Undo(Return, id, None{}))
}

// undoCharge also runs if the charge has failed, because such an attempt may have charged the card.
var undoCharge = workflow.NewUndoFunc("refund", func(ctx context.Context, charge string, _ None) error {
	return actor.Dependency[Provider](ctx).Refund(ctx, charge)
}, workflow.Retry{Timeout: 10 * time.Second})

// Refund returns the money for a ticket that was given back. It retries until the provider answers.
var Refund = workflow.New("refund", func(ctx workflow.Context, charge string) (None, error) {
	return workflow.Step(ctx, "refund", func(ctx context.Context) (None, error) {
		return None{}, actor.Dependency[Provider](ctx).Refund(ctx, charge)
	}, workflow.Retry{Timeout: 10 * time.Second})
}, workflow.Options{Private: true})
