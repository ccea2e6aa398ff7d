package chainmail_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/rpc"
)

// A single member in memory is enough for tests and experiments.
func ExampleStart() {
	ctx, done := context.WithTimeout(context.Background(), 10*time.Second)
	defer done()
	node, err := chainmail.Start(ctx, chainmail.Config{Dev: true})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()
	for range 3 {
		if _, err := node.Counter().Add(ctx, "visits", 2); err != nil {
			log.Fatal(err)
		}
	}
	sum, err := node.Counter().Get(ctx, "visits")
	fmt.Println(sum, err)
	// Output: 6 <nil>
}

// CompareAndSwap replaces a value only if the caller has seen the current one.
func ExampleNode_KV() {
	ctx, done := context.WithTimeout(context.Background(), 10*time.Second)
	defer done()
	node, err := chainmail.Start(ctx, chainmail.Config{Dev: true})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()
	kv := node.KV()
	stamp, err := kv.CompareAndSwap(ctx, "leader", "", []byte("a"))
	fmt.Println("first:", err)
	_, err = kv.CompareAndSwap(ctx, "leader", "", []byte("b"))
	fmt.Println("second:", errors.Is(err, rpc.ErrStampMismatch))
	_, err = kv.CompareAndSwap(ctx, "leader", stamp, []byte("c"))
	fmt.Println("third:", err)
	value, _, err := kv.Get(ctx, "leader")
	fmt.Println(string(value), err)
	// Output:
	// first: <nil>
	// second: true
	// third: <nil>
	// c <nil>
}

type Account struct{ Balance int64 }

var errOverdrawn = errors.New("not enough money")

var Accounts = actor.NewType("bank.account", actor.Options[Account]{Errors: map[uint16]error{1: errOverdrawn}})

var Book = actor.Handle(Accounts, "book", func(ctx context.Context, a *Account, amount int64) (int64, error) {
	a.Balance += amount
	if a.Balance < 0 {
		return 0, errOverdrawn // the handler fails, so the balance stays as it was
	}
	return a.Balance, nil
})

// An application can define its own actor types. A handler that fails changes nothing.
func Example_ownType() {
	ctx, done := context.WithTimeout(context.Background(), 10*time.Second)
	defer done()
	node, err := chainmail.Start(ctx, chainmail.Config{Dev: true, Types: []actor.Registered{Accounts}})
	if err != nil {
		log.Fatal(err)
	}
	defer node.Close()
	fmt.Println(Book.Ask(ctx, node, "alice", 10))
	_, err = Book.Ask(ctx, node, "alice", -15)
	fmt.Println(errors.Is(err, errOverdrawn))
	fmt.Println(Book.Ask(ctx, node, "alice", -5))
	// Output:
	// 10 <nil>
	// true
	// 5 <nil>
}
