package main

import (
	"context"
	"fmt"
	"net/mail"
	"strings"

	"chainmail/actor"
	"chainmail/rpc"
)

// A Customer has an e-mail address that no other customer has.
type Customer struct {
	Email string `json:"email"`
}

var Customers = actor.NewType("customer", actor.Options[Customer]{})

var _ = actor.Unique(Customers, "email", func(c *Customer) []string { return []string{c.Email} })

// SignUp creates or updates a customer. It fails with rpc.ErrDuplicate if the address is taken.
var SignUp = actor.Handle(Customers, "sign-up", func(_ context.Context, c *Customer, to Customer) (Customer, error) {
	addr, err := mail.ParseAddress(to.Email)
	if err != nil {
		return Customer{}, fmt.Errorf("%w: %v", rpc.ErrRejected, err)
	}
	c.Email = strings.ToLower(addr.Address)
	return *c, nil
})

var GetCustomer = actor.Getter(Customers)
