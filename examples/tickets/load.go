package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"log"
	mathrand "math/rand/v2"
	"os"
	"strings"
	"sync"
	"time"

	"chainmail/actor"
	"chainmail/client"
	"chainmail/rpc"
)

const (
	seatsPerEvent    = 200
	visitorsPerEvent = 100
	maxVisitors      = 1000 // at once; further ones are dropped
)

// A crowd is a stream of visitors.
type crowd struct {
	cluster  actor.Asker
	receipts *os.File
	pdfSize  int

	mu     sync.Mutex
	counts map[string]int // by outcome
}

// load runs the subcommand load.
func load(ctx context.Context, args []string) error {
	flags := flag.NewFlagSet("load", flag.ExitOnError)
	rate := flags.Float64("rate", 20, "visitors per second")
	duration := flags.Duration("duration", time.Minute, "how long to run")
	pdfSize := flags.Int("pdf-size", defaultPDFSize, "size of each ticket's document in `bytes`")
	name := flags.String("receipts", "receipts.txt", "`file` to append the acknowledged purchases and refunds to")
	flags.Parse(args)
	if *rate <= 0 {
		return errors.New("the rate must be positive")
	}
	cluster, err := client.Dial(ctx, client.ConfigFromEnv())
	if err != nil {
		return err
	}
	defer cluster.Close()
	receipts, err := os.OpenFile(*name, os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o644)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, *duration)
	defer cancel()

	c := &crowd{cluster: cluster, receipts: receipts, pdfSize: *pdfSize, counts: map[string]int{}}
	c.run(ctx, time.Duration(float64(time.Second) / *rate))
	return receipts.Close()
}

// run starts a visitor at each interval until ctx ends, and then waits for the visitors.
func (c *crowd) run(ctx context.Context, interval time.Duration) {
	var visitors sync.WaitGroup
	slots := make(chan None, maxVisitors)
	arrivals, reports := time.Tick(interval), time.Tick(10*time.Second)
	run := rand.Text()[:8]
	for n := 0; ; {
		select {
		case <-ctx.Done():
			visitors.Wait()
			c.report()
			return
		case <-reports:
			c.report()
		case <-arrivals:
			if len(slots) == cap(slots) {
				c.count("dropped", nil)
				continue
			}
			slots <- None{}
			event, id := fmt.Sprint(run, "-e", n/visitorsPerEvent), fmt.Sprint(run, "-", n)
			visitors.Go(func() { c.count(c.visit(event, id)); <-slots })
			n++
		}
	}
}

// visit plays one visitor, whose id is also that of the order, and returns the outcome.
func (c *crowd) visit(event, id string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
	defer cancel()
	_, err := GetEvent.Ask(ctx, c.cluster, event, None{})
	if errors.Is(err, rpc.ErrNotFound) {
		_, err = CreateEvent.Ask(ctx, c.cluster, event, Event{Seats: seatsPerEvent, Cents: 2500})
	}
	if err != nil {
		return "", err
	}
	if chance(0.1) {
		_, _, err := search(ctx, c.cluster, event, "")
		return "searched", err
	}
	if _, err := SignUp.Ask(ctx, c.cluster, id, Customer{id + "@example.com"}); err != nil {
		return "", err
	}
	o := Order{Event: event, Seat: 1 + mathrand.N(seatsPerEvent), Customer: id, Card: "good", PDFSize: c.pdfSize}
	if _, err := Hold.Ask(ctx, c.cluster, seatKey(event, o.Seat), id); err != nil || chance(0.15) {
		return "abandoned", err
	}
	if chance(0.05) {
		o.Card = "bad"
	}
	if _, err := Purchase.Run(ctx, c.cluster, id, o); c.record("paid", id, err) != nil || chance(0.9) {
		return "bought", err
	}
	_, err = Return.Ask(ctx, c.cluster, id, None{})
	return "returned", c.record("refunded", id, err)
}

func chance(p float64) bool { return mathrand.Float64() < p }

// record appends a line to the receipts if err is nil. It returns err.
func (c *crowd) record(what, ticket string, err error) error {
	if err == nil {
		if _, err := fmt.Fprintln(c.receipts, what, ticket); err != nil {
			log.Fatal(err)
		}
	}
	return err
}

// count counts an outcome, or the class of err if that is not nil.
func (c *crowd) count(outcome string, err error) {
	switch {
	case errors.Is(err, ErrTaken):
		outcome = "taken"
	case errors.Is(err, ErrDeclined):
		outcome = "declined"
	case rpc.ClassOf(err) == "" && errors.Is(err, context.DeadlineExceeded):
		outcome = "error/timeout"
	case err != nil:
		outcome = "error/" + cmp.Or(string(rpc.ClassOf(err)), "other")
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.counts[outcome]++
}

func (c *crowd) report() {
	c.mu.Lock()
	defer c.mu.Unlock()
	log.Print(strings.TrimPrefix(fmt.Sprint(c.counts), "map"))
}
