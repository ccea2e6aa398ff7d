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
	Card     string `json:"card"`     // the provider's token, not the card's number
	PDFSize  int    `json:"pdf_size"` // in bytes; 0 means defaultPDFSize
}

// Purchase turns a hold into a paid ticket. If it fails or is canceled, the money is returned and the seat is freed.
var Purchase = workflow.New("purchase", purchase, workflow.Options{Errors: codes})

func purchase(ctx workflow.Context, o Order) (Ticket, error) {
	if o.PDFSize < 0 || o.PDFSize > maxPDFSize {
		return Ticket{}, fmt.Errorf("%w: pdf_size must be 0 to %d", ErrInvalid, maxPDFSize)
	}
	id, seat := workflow.ID(ctx), seatKey(o.Event, o.Seat)
	cents, err := workflow.Call(ctx, "claim", ClaimSeat, seat, Claim{o.Customer, id})
	if err != nil {
		return Ticket{}, err
	}
	workflow.Compensate(ctx, "free", FreeSeat, seat, id)

	// An attempt that fails may have charged the card, so the refund is registered first.
	charge := workflow.StepIDOf(ctx, "charge")
	workflow.Compensate(ctx, "refund", Refund, charge, charge)
	_, err = workflow.Step(ctx, "charge", func(ctx context.Context) (None, error) {
		return None{}, actor.Dependency[Provider](ctx).Charge(ctx, charge, o.Card, cents)
	}, workflow.Retry{MaxAttempts: 8, Timeout: 10 * time.Second})
	if err != nil {
		return Ticket{}, err
	}
	return workflow.Call(ctx, "issue", Issue, id, Ticket{
		Event: o.Event, Seat: o.Seat, Customer: o.Customer, Cents: cents, Charge: charge, PDFSize: o.PDFSize,
	})
}

// Refund returns the money of a charge. It retries until the provider answers.
var Refund = workflow.New("refund", func(ctx workflow.Context, charge string) (None, error) {
	return workflow.Step(ctx, "refund", func(ctx context.Context) (None, error) {
		return None{}, actor.Dependency[Provider](ctx).Refund(ctx, charge)
	}, workflow.Retry{Timeout: 10 * time.Second})
}, workflow.Options{})
