package main

import (
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chainmail/chainmailtest"
	"chainmail/rpc"
	"chainmail/workflow"
)

const cents = 2500

// A bank is a Provider that remembers its charges. It charges the card "mute", but never says so.
type bank struct {
	fakeProvider
	charges sync.Map // cents by idempotency key
}

func (b *bank) Charge(ctx context.Context, key, card string, cents int64) error {
	if err := b.fakeProvider.Charge(ctx, key, card, cents); err != nil {
		return err
	}
	b.charges.LoadOrStore(key, cents)
	if card == "mute" {
		return errors.New("no answer")
	}
	return nil
}

func (b *bank) Refund(_ context.Context, key string) error {
	b.charges.Store(key, int64(0))
	return nil
}

// A shop is a cluster with the event "gig" and the customers "ada" and "bob". Its methods are about seat 1.
type shop struct {
	*chainmailtest.Cluster
	t    *testing.T
	bank *bank
}

// run calls f with a new shop, in virtual time.
func run(t *testing.T, o chainmailtest.Options, f func(context.Context, shop)) {
	synctest.Test(t, func(t *testing.T) {
		ctx, b := t.Context(), new(bank)
		o.Types, o.Dependencies = types, []any{b}
		s := shop{chainmailtest.New(t, o), t, b}
		s.want(openBooks(ctx, s), nil)
		_, err := CreateEvent.Ask(ctx, s, "gig", Event{Seats: 10, Cents: cents})
		s.want(errors.Join(err, s.signUp("ada", "ada@example.com"), s.signUp("bob", "bob@example.com")), nil)
		f(ctx, s)
	})
}

func (s shop) signUp(id, email string) error {
	_, err := SignUp.Ask(s.t.Context(), s, id, Customer{email})
	return err
}

func (s shop) hold(customer string) error {
	_, err := Hold.Ask(s.t.Context(), s, "gig/1", customer)
	return err
}

func (s shop) buy(id, customer, card string) error {
	_, err := Purchase.Run(s.t.Context(), s, id, Order{Event: "gig", Seat: 1, Customer: customer, Card: card})
	return err
}

func (s shop) want(got, want error) {
	s.t.Helper()
	if !errors.Is(got, want) {
		s.t.Fatalf("got error %v, want %v", got, want)
	}
}

// wantBooks waits for all messages, audits the cluster, and compares it with the bank.
func (s shop) wantBooks(want Takings) {
	s.t.Helper()
	s.Skip(0)
	if got, err := checkBooks(s.t.Context(), s, ""); got != want || err != nil {
		s.t.Fatalf("checkBooks = %+v, %v, want %+v", got, err, want)
	}
	var balance int64
	for _, cents := range s.bank.charges.Range {
		balance += cents.(int64)
	}
	if balance != want.Sold-want.Refunded {
		s.t.Fatalf("the bank has %d cents, want %d", balance, want.Sold-want.Refunded)
	}
}

func TestHoldExpires(t *testing.T) {
	run(t, chainmailtest.Options{}, func(_ context.Context, s shop) {
		s.want(s.hold("ada"), nil)
		s.Skip(holdTime / 2)
		s.want(s.hold("bob"), ErrTaken)
		s.Skip(holdTime)
		s.want(s.buy("t1", "ada", "good"), ErrNotHeld)
		s.want(s.hold("bob"), nil)
		s.wantBooks(Takings{})
	})
}

func TestDeclinedCard(t *testing.T) {
	run(t, chainmailtest.Options{}, func(_ context.Context, s shop) {
		s.want(s.hold("ada"), nil)
		s.want(s.buy("t1", "ada", "bad"), ErrDeclined)
		s.want(s.hold("bob"), nil)
		s.wantBooks(Takings{})
	})
}

func TestCanceledPurchase(t *testing.T) {
	run(t, chainmailtest.Options{}, func(ctx context.Context, s shop) {
		s.want(s.hold("ada"), nil)
		s.want(Purchase.Start(ctx, s, "t1", Order{Event: "gig", Seat: 1, Customer: "ada", Card: "mute"}), nil)
		s.Skip(2 * time.Second)
		s.want(Purchase.Cancel(ctx, s, "t1"), nil)
		s.want(s.buy("t1", "ada", "mute"), workflow.ErrCanceled)
		s.want(s.hold("bob"), nil)
		s.wantBooks(Takings{})
	})
}

func TestRefund(t *testing.T) {
	run(t, chainmailtest.Options{}, func(ctx context.Context, s shop) {
		s.want(errors.Join(s.hold("ada"), s.buy("t1", "ada", "good")), nil)
		for range 2 {
			_, err := Return.Ask(ctx, s, "t1", None{})
			s.want(err, nil)
		}
		s.wantBooks(Takings{Sold: cents, Refunded: cents})
		s.want(s.hold("bob"), nil)
	})
}

func TestDuplicateEmail(t *testing.T) {
	run(t, chainmailtest.Options{}, func(_ context.Context, s shop) {
		s.want(s.signUp("eve", "ADA@example.com"), rpc.ErrDuplicate)
		s.want(s.hold("eve"), rpc.ErrNotFound)
	})
}

func TestSettlement(t *testing.T) {
	run(t, chainmailtest.Options{}, func(ctx context.Context, s shop) {
		s.want(errors.Join(s.hold("ada"), s.buy("t1", "ada", "good")), nil)
		day := date(s.Now())
		s.Skip(25 * time.Hour)
		if got, err := GetSettlement.Ask(ctx, s, day, None{}); got != (Takings{Sold: cents}) || err != nil {
			s.t.Fatalf("settlement of %s = %+v, %v, want %d sold", day, got, err, cents)
		}
		s.wantBooks(Takings{Sold: cents})
	})
}

func TestPurchaseSurvivesCrashes(t *testing.T) {
	run(t, chainmailtest.Options{CrashAfterEachStep: true}, func(_ context.Context, s shop) {
		s.want(errors.Join(s.hold("ada"), s.buy("t1", "ada", "good")), nil)
		s.wantBooks(Takings{Sold: cents})
	})
}

func TestTwoBuyersForOneSeat(t *testing.T) {
	run(t, chainmailtest.Options{}, func(ctx context.Context, s shop) {
		errs := make(chan error)
		for _, name := range []string{"ada", "bob"} {
			go func() { errs <- errors.Join(s.hold(name), s.buy(name, name, "good")) }()
		}
		s.want(errors.Join(<-errs, <-errs), ErrTaken)
		s.wantBooks(Takings{Sold: cents})
		if page, _, err := search(ctx, s, "gig", ""); len(page) != 1 || err != nil {
			s.t.Fatalf("search = %+v, %v, want one ticket", page, err)
		}
	})
}
