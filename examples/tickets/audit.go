package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"iter"
	"log"
	"os"
	"strings"
	"time"

	"chainmail/actor"
	"chainmail/client"
)

// audit runs the subcommand audit. Lists are not snapshots, so it is meant for a cluster without load, and it
// tries again while purchases and messages may be under way.
func audit(ctx context.Context, args []string) error {
	flags := flag.NewFlagSet("audit", flag.ExitOnError)
	wait := flags.Duration("wait", time.Minute, "how long to try again while the books do not add up")
	name := flags.String("receipts", "receipts.txt", "`file` that load has written")
	flags.Parse(args)
	cluster, err := client.Dial(ctx, client.ConfigFromEnv())
	if err != nil {
		return err
	}
	defer cluster.Close()
	receipts, err := os.ReadFile(*name)
	if err != nil {
		return err
	}
	deadline := time.Now().Add(*wait)
	for retry := time.Tick(5 * time.Second); ; <-retry {
		total, err := checkBooks(ctx, cluster, string(receipts))
		if err == nil {
			fmt.Printf("ok: %d cents sold, %d refunded\n", total.Sold, total.Refunded)
		}
		if err == nil || ctx.Err() != nil || time.Now().After(deadline) {
			return err
		}
		log.Printf("not yet: %.200v", err)
	}
}

// checkBooks compares the tickets with the seats, the documents, the ledger and the receipts, and returns their sum.
func checkBooks(ctx context.Context, a actor.Asker, receipts string) (total Takings, _ error) {
	var errs []error
	check := func(ok bool, format string, args ...any) {
		if !ok && len(errs) < 20 {
			errs = append(errs, fmt.Errorf(format, args...))
		}
	}
	tickets, err1 := collect(Tickets.List(ctx, a, ""), func(t *Ticket) Ticket { return *t })
	seats, err2 := collect(Seats.List(ctx, a, ""), func(s *Seat) Seat { return *s })
	sizes, err3 := collect(Documents.List(ctx, a, ""), func(d *Document) int { return len(d.PDF) })
	booked, err4 := bookedTakings(ctx, a)
	if err := errors.Join(err1, err2, err3, err4); err != nil {
		return total, err
	}
	for id, t := range tickets {
		total.Sold += t.Cents
		if t.Refunded {
			total.Refunded += t.Cents
		}
		s := seats[seatKey(t.Event, t.Seat)]
		check(t.Refunded || s.Status == Sold && s.Ticket == id, "ticket %s is paid, but its seat is %+v", id, s)
		check(sizes[id] == t.PDFSize, "document %s has %d bytes, want %d", id, sizes[id], t.PDFSize)
	}
	for key, s := range seats {
		t := tickets[s.Ticket]
		paid := seatKey(t.Event, t.Seat) == key && !t.Refunded
		check(s.Status == Held || paid, "seat %s is %s without a paid ticket", key, s.Status)
	}
	for line := range strings.Lines(receipts) {
		what, id, _ := strings.Cut(strings.TrimSpace(line), " ")
		t, ok := tickets[id]
		check(ok && (what == "paid" || t.Refunded), "lost: %s %s", what, id)
	}
	check(booked == total, "the books have %+v, but the tickets %+v", booked, total)
	return total, errors.Join(errs...)
}

// bookedTakings returns the sum of all days, open and settled.
func bookedTakings(ctx context.Context, a actor.Asker) (sum Takings, _ error) {
	ledger, err1 := GetLedger.Ask(ctx, a, ledgerKey, None{})
	settled, err2 := collect(Settlements.List(ctx, a, ""), func(t *Takings) Takings { return *t })
	for _, days := range []map[string]Takings{ledger.Open, settled} {
		for _, t := range days {
			sum = sum.plus(t)
		}
	}
	return sum, errors.Join(err1, err2)
}

// collect maps each key of a list to f of its state.
func collect[S, V any](list iter.Seq2[actor.Entry[S], error], f func(*S) V) (map[string]V, error) {
	m := map[string]V{}
	for e, err := range list {
		if err != nil {
			return nil, err
		}
		m[e.Key] = f(e.State)
	}
	return m, nil
}
