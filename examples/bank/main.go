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
	"chainmail/examples/internal/local"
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
	cfg := chainmail.Config{Types: []actor.Registered{accounts, transfers}}
	nodes, err := local.Start(ctx, cfg, "a", "b", "c")
	if err != nil {
		return err
	}
	b := &bank{nodes: slices.Clone(nodes)}
	defer func() { local.Close(b.nodes) }()
	for i := range people {
		if _, err := book.Ask(ctx, nodes[0], owner(i), booking{"opening", opening}); err != nil {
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
	next    atomic.Int64 // number of the next transfer
	retries atomic.Int64 // calls that failed and were repeated
}

func owner(i int) string { return fmt.Sprint("owner-", i%people) }

// orderOf returns the i-th transfer. Some ask for more money than there is.
func orderOf(i int) order {
	return order{owner(i), owner(i + 1 + i/people%7), int64(1 + (7*i+i/people)%23)}
}

func id(i int) string { return fmt.Sprint("transfer-", i) }

// isAbandoned reports whether the caller disappears as soon as transfer i is placed.
func isAbandoned(i int) bool { return i%10 == 3 }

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

// transfer tries one member after the other until transfer i has ended, or is placed if it is
// abandoned. Each attempt has the default timeout.
func (b *bank) transfer(ctx context.Context, i int) {
	for try := i; ctx.Err() == nil; try++ {
		n := b.member(try)
		var err error
		if isAbandoned(i) {
			_, err = place.Ask(ctx, n, id(i), orderOf(i))
		} else {
			_, err = pay(ctx, n, id(i), orderOf(i))
		}
		if err == nil {
			return
		}
		b.retries.Add(1)
	}
}

// check waits until all transfers have ended, and compares the balances with the transfers.
func (b *bank) check(ctx context.Context) error {
	n := b.member(0)
	want := map[string]int64{}
	for i := range people {
		want[owner(i)] = opening
	}
	count := map[string]int{}
	for i := range int(b.next.Load()) {
		out, err := awaitOutcome(ctx, n, id(i))
		if err != nil {
			return err
		}
		count[out]++
		if o := orderOf(i); out == done {
			want[o.From] -= o.Amount
			want[o.To] += o.Amount
		}
	}
	fmt.Println("every transfer has ended")
	log.Printf("%d done, %d refused, %d asks made again", count[done], count[refused], b.retries.Load())
	total, wrong := int64(0), 0
	for a, err := range accounts.List(ctx, n, "") {
		if err != nil {
			return err
		}
		total += a.State.Balance
		if a.State.Balance != want[a.Key] {
			wrong++
		}
		delete(want, a.Key)
	}
	wrong += len(want) // accounts that were lost
	fmt.Printf("balances that are not what the transfers make of them: %d\n", wrong)
	fmt.Printf("total %d\n", total)
	if wrong > 0 || total != people*opening {
		return errors.New("money was made or lost")
	}
	return nil
}

// awaitOutcome waits for a transfer's outcome. A transfer without a caller continues by its reminder.
func awaitOutcome(ctx context.Context, n *chainmail.Node, id string) (string, error) {
	for {
		out, err := outcome.Ask(ctx, n, id, actor.None{})
		if err != nil || out != "" {
			return out, err
		}
		select {
		case <-time.After(retryInterval / 10):
		case <-ctx.Done():
			return "", ctx.Err()
		}
	}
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
