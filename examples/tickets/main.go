// Tickets sells numbered seats. The binary is the server (tickets agent), the operator's tool (tickets status and
// so on), a load generator (tickets load) and an auditor (tickets audit).
package main

import (
	"context"
	"errors"
	"net/http"
	"os"

	"chainmail"
	"chainmail/actor"
	"chainmail/actor/cron"
	"chainmail/server"
	_ "chainmail/server/s3" // backup.to can be a bucket
)

var types = []actor.Registered{
	Events, Customers, Seats, Tickets, Documents, Purchase, Refund, Sales, Ledgers, Settlements, cron.Type,
}

// Errors that callers can test for with errors.Is.
var (
	ErrExists   = errors.New("the ID is in use")
	ErrTaken    = errors.New("the seat is taken")
	ErrNotHeld  = errors.New("the customer does not hold the seat")
	ErrDeclined = errors.New("the card was declined")
	ErrInvalid  = errors.New("the order is invalid")
)

// codes gives each error its number on the wire. The numbers must never change.
var codes = map[uint16]error{1: ErrExists, 2: ErrTaken, 3: ErrNotHeld, 4: ErrDeclined, 5: ErrInvalid}

// None is an empty message or answer.
type None = actor.None

func main() {
	os.Exit(server.Run(server.Program{
		Types: types,
		Configure: func(c *chainmail.Config) error {
			c.Dependencies = []any{fakeProvider{failureRate: 0.05}}
			return nil
		},
		Setup: func(_ context.Context, node *chainmail.Node, mux *http.ServeMux) error {
			api{node}.register(mux)
			return nil
		},
		OnReady: openBooks,
		Commands: []server.Command{
			{Name: "load", Summary: "Play visitors who hold, buy and return tickets", Example: "--rate 20 --duration 1m", Run: load},
			{Name: "audit", Summary: "Check that money and seats add up", Run: audit},
		},
	}))
}
