package chainmail_test

import (
	"context"
	"errors"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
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

// A program can back up its cluster, and restore it after all disks are lost. It needs no HTTP API for that.
func Example_backup() {
	ctx, done := context.WithTimeout(context.Background(), time.Minute)
	defer done()
	check := func(_ any, err error) {
		if err != nil {
			log.Fatal(err)
		}
	}
	dir, err := os.MkdirTemp("", "bank")
	check(dir, err)
	defer os.RemoveAll(dir)
	disk, monday, tuesday := filepath.Join(dir, "data"), filepath.Join(dir, "monday.snap"), filepath.Join(dir, "tuesday.snap")
	start := func() *chainmail.Node {
		node, err := chainmail.Start(ctx, chainmail.Config{DataDir: disk, BindAddr: "127.0.0.1:0",
			BootstrapExpect: 1, Replicas: 1, Types: []actor.Registered{Accounts}})
		check(node, err)
		check(node, node.WaitReady(ctx))
		return node
	}

	node := start()
	check(Book.Ask(ctx, node, "alice", 10))
	check(node.Admin().Save(ctx, monday, admin.SaveOptions{}))
	check(Book.Ask(ctx, node, "bob", 20))
	check(node.Admin().Save(ctx, tuesday, admin.SaveOptions{Base: monday})) // only what has changed

	node.Close()
	check(disk, os.RemoveAll(disk))

	node = start() // a new, empty cluster
	defer node.Close()
	restored, err := node.Admin().Restore(ctx, tuesday, admin.RestoreOptions{Overwrite: true})
	fmt.Println(restored.Written, "keys", err)
	fmt.Println(Book.Ask(ctx, node, "alice", 1))
	fmt.Println(Book.Ask(ctx, node, "bob", 1))
	// Output:
	// 2 keys <nil>
	// 11 <nil>
	// 21 <nil>
}
