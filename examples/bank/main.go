// Command bank moves money between accounts while members join, leave and die. It checks that no
// money is created or lost.
package main

import (
	"context"
	"errors"
	"fmt"
	"log"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/examples/internal/local"
	"chainmail/rpc"
)

const (
	people  = 10
	opening = 100
	workers = 4
)

func main() {
	ctx, done := context.WithTimeout(context.Background(), time.Minute)
	defer done()
	if err := run(ctx); err != nil {
		log.Fatal(err)
	}
}

func run(ctx context.Context) error {
	cfg := chainmail.Config{Types: []actor.Registered{accounts}}
	nodes, err := local.Start(ctx, cfg, "a", "b", "c")
	if err != nil {
		return err
	}
	b := &bank{nodes: slices.Clone(nodes)}
	defer func() { local.Close(b.nodes) }()
	for i := range people {
		if _, err := deposit.Ask(ctx, nodes[0], owner(i), opening); err != nil {
			return err
		}
	}
	fmt.Printf("%d accounts with %d each\n", people, opening)
	if err := b.during(ctx, "d enters", func() error {
		d, err := local.Add(ctx, cfg, "d", nodes...)
		if err == nil {
			b.add(d)
		}
		return err
	}); err != nil {
		return err
	}
	if err := b.during(ctx, "b leaves", func() error {
		n := b.take("b")
		defer n.Close()
		if err := n.Leave(ctx); err != nil {
			return err
		}
		return local.WaitVoters(ctx, nodes[0], 3) // three voters survive the loss of one
	}); err != nil {
		return err
	}
	if err := b.during(ctx, "c is killed", func() error {
		b.take("c").Admin().Crash()
		for i := range people { // wait until the other members serve every account
			if _, err := balance.Ask(ctx, nodes[0], owner(i), actor.None{}); err != nil {
				return err
			}
		}
		return nil
	}); err != nil {
		return err
	}
	return b.check(ctx)
}

// bank makes transfers through any of its members.
type bank struct {
	mu      sync.Mutex
	nodes   []*chainmail.Node
	next    atomic.Int64         // number of the next transfer
	changes [people]atomic.Int64 // of the balances, by the transfers that were accepted
}

func owner(i int) string { return fmt.Sprint("owner-", i%people) }

// during makes transfers while event runs. The first transfer completes before event begins.
func (b *bank) during(ctx context.Context, what string, event func() error) error {
	fmt.Printf("%s while transfers run\n", what)
	var over atomic.Bool
	var wg sync.WaitGroup
	first := make(chan struct{}, workers)
	for range workers {
		wg.Go(func() {
			for n := 0; !over.Load(); n++ {
				b.transfer(ctx, int(b.next.Add(1)-1))
				if n == 0 {
					first <- struct{}{}
				}
			}
		})
	}
	<-first
	err := event()
	over.Store(true)
	wg.Wait()
	return err
}

// transfer tries one member after the other until transfer i is accepted or refused. Its idempotency key
// makes that safe.
func (b *bank) transfer(ctx context.Context, i int) {
	to, amount := i+1+i/people%7, int64(1+(7*i+i/people)%23)
	for try := i; ctx.Err() == nil; try++ {
		_, err := pay.Ask(ctx, b.member(try), owner(i), payment{owner(to), amount}, rpc.WithIdempotencyKey(fmt.Sprint(i)))
		if err == nil {
			b.changes[i%people].Add(-amount)
			b.changes[to%people].Add(amount)
		}
		if err == nil || errors.Is(err, errNoFunds) {
			return
		}
	}
}

// check waits until all money has arrived, and compares the balances with the transfers.
func (b *bank) check(ctx context.Context) error {
	n := b.member(0)
	for waiting := true; waiting; {
		page, err := n.Admin().Messages().List(ctx, admin.MessageQuery{Limit: people})
		if err != nil {
			return err
		}
		waiting = len(page.Messages) > 0 || page.Next != ""
	}
	fmt.Println("every transfer has ended")
	total, wrong := int64(0), 0
	for i := range people {
		got, err := balance.Ask(ctx, n, owner(i), actor.None{})
		if err != nil {
			return err
		}
		if total += got; got != opening+b.changes[i].Load() {
			wrong++
		}
	}
	fmt.Printf("balances that are not what the transfers make of them: %d\n", wrong)
	fmt.Printf("total %d\n", total)
	if wrong > 0 || total != people*opening {
		return errors.New("money was made or lost")
	}
	return nil
}

func (b *bank) member(i int) *chainmail.Node {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.nodes[i%len(b.nodes)]
}

func (b *bank) add(n *chainmail.Node) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.nodes = append(b.nodes, n)
}

// take removes a member from those that transfers use, and returns it.
func (b *bank) take(id string) *chainmail.Node {
	b.mu.Lock()
	defer b.mu.Unlock()
	i := slices.IndexFunc(b.nodes, func(n *chainmail.Node) bool { return n.ID() == id })
	n := b.nodes[i]
	b.nodes = slices.Delete(b.nodes, i, i+1)
	return n
}
