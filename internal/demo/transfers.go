package demo

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/actor"
	"chainmail/internal/api"
	"chainmail/workflow"
)

const (
	accountCount     = 100
	closedAccount    = 0               // refuses deposits, so that some transfers are compensated
	transferTime     = 2 * time.Second // long enough that every event interrupts many runs
	transferInterval = 20 * time.Millisecond
)

type account struct{ Balance int }

var errClosed = errors.New("the account is closed")

var accounts = actor.NewType("account", actor.Options[account]{Errors: map[uint16]error{1: errClosed}})

var book = actor.Handle(accounts, "book", func(ctx context.Context, a *account, amount int) (int, error) {
	if actor.Current(ctx).Key() == strconv.Itoa(closedAccount) {
		return 0, errClosed
	}
	a.Balance += amount
	return a.Balance, nil
})

var _ = actor.Query(accounts, "balance", func(_ context.Context, a *account, _ actor.None) (int, error) {
	return a.Balance, nil
})

// order is the input of the demo's money transfer workflow. From and To are account numbers.
type order struct{ From, To, Amount int }

// orderOf returns the accounts and the amount of the demo's nth money transfer. The amount is
// unique, so a lost booking and a repeated one do not cancel out.
func orderOf(n int) order {
	return order{From: 1 + n%(accountCount-1), To: n * 7 % accountCount, Amount: n + 1}
}

var transfer = workflow.New("transfer", func(ctx workflow.Context, o order) (int, error) {
	from := strconv.Itoa(o.From)
	if _, err := workflow.Call(ctx, "withdraw", book, from, -o.Amount, workflow.Undo(book, from, o.Amount)); err != nil {
		return 0, err
	}
	workflow.Sleep(ctx, "clearing", transferTime)
	to := strconv.Itoa(o.To)
	return workflow.Call(ctx, "deposit", book, to, o.Amount, workflow.Undo(book, to, -o.Amount))
}, workflow.Options{})

// Transfers counts the outcomes of the demo's money transfer workflows, and the wrong balances.
type Transfers struct {
	Started       int `json:"started"`
	Succeeded     int `json:"succeeded"`
	Compensated   int `json:"compensated"`
	WrongBalances int `json:"wrong_balances"` // accounts whose balance differs from the sum of their transfers
}

// transferLoad is a load generator that starts money transfer workflows at a steady rate. Run n
// has the ID n.
type transferLoad struct {
	client  *api.Client
	started atomic.Int64 // number of acknowledged starts
	stop    context.CancelFunc
	wg      sync.WaitGroup
}

func startTransfers(ctx context.Context, c *api.Client) *transferLoad {
	ctx, stop := context.WithCancel(ctx)
	l := &transferLoad{client: c, stop: stop}
	l.wg.Go(func() {
		tick := time.NewTicker(transferInterval)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
				l.startNext(ctx) // after an error, the next tick repeats it; one ID is one run
			case <-ctx.Done():
				return
			}
		}
	})
	return l
}

func (l *transferLoad) startNext(ctx context.Context) error {
	n := int(l.started.Load())
	err := l.client.Ask(ctx, "transfer", strconv.Itoa(n), "start", false, orderOf(n), nil)
	if err == nil {
		l.started.Add(1)
	}
	return err
}

// Stop stops starting new transfers. Those already started continue.
func (l *transferLoad) Stop() {
	l.stop()
	l.wg.Wait()
}

// Verify waits for all money transfers to end, and checks each account's balance against their
// outcomes. It calls progress after each transfer and each account. Call it after Stop.
func (l *transferLoad) Verify(ctx context.Context, progress func()) (Transfers, error) {
	if err := l.startNext(ctx); err != nil { // Stop may have interrupted this start
		return Transfers{}, err
	}
	t := Transfers{Started: int(l.started.Load())}
	var want [accountCount]int
	for n := range t.Started {
		var end *struct{ Status workflow.Status }
		for end == nil { // a long poll
			if err := l.client.Ask(ctx, "transfer", strconv.Itoa(n), "result", true, nil, &end); err != nil {
				return t, fmt.Errorf("await transfer %d: %w", n, err)
			}
		}
		progress()
		// Only transfers to the closed account must fail. Any other outcome is left uncounted, and judge
		// reports the difference from Started.
		switch o := orderOf(n); {
		case o.To == closedAccount && end.Status == workflow.Failed:
			t.Compensated++
		case o.To != closedAccount && end.Status == workflow.Succeeded:
			t.Succeeded++
			want[o.From] -= o.Amount
			want[o.To] += o.Amount
		}
	}
	for i := range want {
		var got int
		if err := l.client.Ask(ctx, "account", strconv.Itoa(i), "balance", true, nil, &got); err != nil {
			return t, fmt.Errorf("read account %d: %w", i, err)
		}
		progress()
		if got != want[i] {
			t.WrongBalances++
		}
	}
	return t, nil
}
