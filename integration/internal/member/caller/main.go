// Command caller is a Go client of the program member. Its arguments are cluster addresses. It calls
// in rounds until its standard input ends, and prints a line for each. It exits with an error as soon
// as a call fails or has a wrong result.
//
// TestUpgrade builds it with the source of each release. So it imports only promised packages, and
// declares the types of member again, without their behavior.
package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"strconv"
	"time"

	"chainmail/actor"
	"chainmail/client"
	"chainmail/rpc"
	"chainmail/workflow"
)

const (
	roundInterval = 50 * time.Millisecond
	// timeout bounds a round, and the wait for its effects at the end.
	timeout = time.Minute
)

type (
	account struct{ Balance, Paid, Received int }
	payment struct {
		To     string
		Amount int
	}
	user struct {
		Mail string
		Age  int
	}
	book struct{ Text string }
)

var (
	accounts = actor.NewType("account", actor.Options[account]{})
	pay      = actor.Handle(accounts, "pay", onMember[account, payment])
	users    = actor.NewType("user", actor.Options[user]{})
	signUp   = actor.Handle(users, "sign-up", onMember[user, user])
	byMail   = actor.Unique(users, "mail", func(u *user) []string { return []string{u.Mail} })
	books    = actor.NewType("book", actor.Options[book]{})
	orders   = workflow.New("order", func(workflow.Context, bool) (actor.None, error) {
		return actor.None{}, errors.ErrUnsupported
	}, workflow.Options{})
)

// onMember stands for a handler. A client runs none.
func onMember[S, Req any](context.Context, *S, Req) (actor.None, error) {
	return actor.None{}, errors.ErrUnsupported
}

func main() {
	c, err := client.Dial(context.Background(), client.Config{Members: os.Args[1:]})
	check("dial", err)
	running, stop := context.WithCancel(context.Background())
	go func() {
		defer stop()
		_, err := io.Copy(io.Discard, os.Stdin)
		check("read the standard input", err)
	}()
	received := make(chan int)
	go watchPayee(c, received)

	rounds := 0
	for tick := time.Tick(roundInterval); running.Err() == nil; <-tick {
		rounds++
		runRound(c, rounds, received)
		fmt.Println("round", rounds)
	}
	checkOrders(c, rounds)
}

// watchPayee sends each new number of payments that the payee has received. One watch lasts for the
// whole upgrade.
func watchPayee(c *client.Client, received chan<- int) {
	last := 0
	for e, err := range accounts.Watch(context.Background(), c, "payee") {
		check("watch the payee", err)
		if e.State != nil && e.State.Received != last {
			last = e.State.Received
			received <- last
		}
	}
}

func runRound(c *client.Client, n int, received <-chan int) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	key := strconv.Itoa(n)

	// The outcome of the round before may have been stored by another program.
	for _, round := range []int{max(n-1, 1), n} {
		count, err := c.Counter().Add(ctx, "rounds", 1, rpc.WithIdempotencyKey(strconv.Itoa(round)))
		want("count of rounds", count, int64(round), err)
	}

	_, err := signUp.Ask(ctx, c, key, user{Mail: "mail " + key})
	check("sign up", err)
	entry, err := byMail.Get(ctx, c, "mail "+key)
	want("user of a mail address", entry.Key, key, err)
	// Before 0.7.0, a member gave up if the key with the value did not answer within half a second.
	for err = rpc.ErrUnavailable; errors.Is(err, rpc.ErrUnavailable) && ctx.Err() == nil; {
		_, err = signUp.Ask(ctx, c, key, user{Mail: "mail 1"})
	}
	if errors.Is(err, rpc.ErrDuplicate) != (n > 1) {
		log.Fatalf("sign up with the mail address of round 1: got %v in round %d", err, n)
	}

	check("start an order", orders.Start(ctx, c, key, orderFails(n)))

	_, err = pay.Ask(ctx, c, "payer "+key, payment{To: "payee", Amount: 1})
	check("pay", err)
	select {
	case payments := <-received:
		want("received payments", payments, n, nil)
	case <-ctx.Done():
		check("await a payment", ctx.Err())
	}
}

func orderFails(round int) bool { return round%2 == 0 }

// checkOrders checks that each order has ended, and that each call and compensation has run once.
func checkOrders(c *client.Client, rounds int) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	for n := 1; n <= rounds; n++ {
		_, err := orders.Result(ctx, c, strconv.Itoa(n))
		if orderFails(n) {
			want("order has failed", errors.Is(err, rpc.ErrFailed), true, nil)
		} else {
			check("await an order", err)
		}
	}
	texts := map[string]int{}
	for entry, err := range books.List(ctx, c, "") {
		check("list the books", err)
		texts[entry.State.Text]++
	}
	want("books of successful orders", texts["ab"], rounds-rounds/2, nil)
	want("books of compensated orders", texts["abBA"], rounds/2, nil)
}

func want[T comparable](what string, got, want T, err error) {
	check(what, err)
	if got != want {
		log.Fatalf("%s: got %v, want %v", what, got, want)
	}
}

func check(what string, err error) {
	if err != nil {
		log.Fatalf("%s: %v", what, err)
	}
}
