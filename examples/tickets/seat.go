package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"chainmail/actor"
	"chainmail/rpc"
)

// holdTime is how long a customer has to begin a purchase.
const holdTime = time.Minute

// The statuses of a seat.
const (
	Free   = ""
	Held   = "held"
	Paying = "paying"
	Sold   = "sold"
)

// A Seat has the key EVENT/NUMBER, so buyers of different seats never wait for each other. A free seat has no state.
type Seat struct {
	Status   string `json:"status"`
	Customer string `json:"customer"`
	Cents    int64  `json:"cents"`
	Ticket   string `json:"ticket,omitempty"` // set once the customer begins to pay
}

var Seats = actor.NewType("seat", actor.Options[Seat]{Errors: codes})

func seatKey(event string, number int) string { return event + "/" + strconv.Itoa(number) }

// Hold reserves a free seat for a customer for holdTime. It is safe to repeat, which does not extend the hold.
var Hold = actor.Handle(Seats, "hold", func(ctx context.Context, s *Seat, customer string) (Seat, error) {
	if s.Status == Held && s.Customer == customer {
		return *s, nil
	}
	if s.Status != Free {
		return Seat{}, ErrTaken
	}
	if _, err := GetCustomer.Ask(ctx, actor.Node(ctx), customer, None{}); err != nil {
		return Seat{}, err
	}
	cents, err := price(ctx, actor.Current(ctx).Key())
	if err != nil {
		return Seat{}, err
	}
	*s = Seat{Status: Held, Customer: customer, Cents: cents}
	actor.ExpireAt(ctx, actor.Now(ctx).Add(holdTime))
	return *s, nil
})

// price returns the price of the seat with a key, or rpc.ErrNotFound if there is no such seat.
func price(ctx context.Context, key string) (int64, error) {
	event, number, _ := strings.Cut(key, "/")
	e, err := GetEvent.Ask(ctx, actor.Node(ctx), event, None{})
	if err != nil {
		return 0, err
	}
	if n, _ := strconv.Atoi(number); n < 1 || n > e.Seats || key != seatKey(event, n) {
		return 0, fmt.Errorf("%w: no such seat", rpc.ErrNotFound)
	}
	return e.Cents, nil
}

// A Claim asks to keep a held seat while its ticket is paid for.
type Claim struct{ Customer, Ticket string }

// ClaimSeat stops a hold from expiring, and returns the price.
var ClaimSeat = actor.Handle(Seats, "claim", func(ctx context.Context, s *Seat, c Claim) (int64, error) {
	if s.Status != Held || s.Customer != c.Customer {
		return 0, ErrNotHeld
	}
	s.Status = Paying
	s.Ticket = c.Ticket
	actor.ExpireAt(ctx, time.Time{})
	return s.Cents, nil
}, actor.Private)

// SellSeat marks a seat that was claimed for a ticket as sold.
var SellSeat = actor.Handle(Seats, "sell", func(_ context.Context, s *Seat, ticket string) (None, error) {
	if s.Ticket != ticket {
		return None{}, ErrNotHeld
	}
	s.Status = Sold
	return None{}, nil
}, actor.Private)

// FreeSeat frees a seat if it belongs to a ticket.
var FreeSeat = actor.Handle(Seats, "free", func(ctx context.Context, s *Seat, ticket string) (None, error) {
	if s.Ticket == ticket {
		actor.Current(ctx).Delete()
	}
	return None{}, nil
}, actor.Private)
