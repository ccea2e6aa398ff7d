package whole

import (
	"cmp"
	"context"
	"fmt"
	"math/rand/v2"
	"time"

	"chainmail/actor"
	"chainmail/internal/syncx"
	"chainmail/workflow"
)

const (
	// invoiceAmount is what both programs pay for an invoice.
	invoiceAmount = 30
	// invoiceWait is how long a run waits before it pays, and after that. Each restart catches some runs there.
	invoiceWait = 3 * time.Second
)

// The result of the step "quote" in the two programs.
type (
	oldQuote struct{ Price int }
	newQuote struct{ Price, Discount int }
)

func (q oldQuote) amount() int { return q.Price }
func (q newQuote) amount() int { return q.Price - q.Discount }

// invoices has two programs of a workflow whose author has not used workflow.Version. A run that meets both
// may pause, but must never pay twice, or another amount.
var invoices = [...]*workflow.Workflow[bool, actor.None]{
	newInvoices(oldQuote{invoiceAmount}, "pay"),
	newInvoices(newQuote{invoiceAmount + 70, 70}, "charge"),
}

// newInvoices returns a program. Its runs enter their payments into a call log. The input selects either
// the quote or the name of the payment, because a pause for one difference would hide the other.
func newInvoices[Q interface{ amount() int }](quote Q, payStep string) *workflow.Workflow[bool, actor.None] {
	return workflow.New("invoice", func(ctx workflow.Context, testsName bool) (none actor.None, err error) {
		name, amount := payStep, invoiceAmount
		if !testsName {
			q, err := workflow.Step(ctx, "quote", func(context.Context) (Q, error) { return quote, nil })
			if err != nil {
				return none, err
			}
			name = "pay"
			amount = q.amount()
		}
		workflow.Sleep(ctx, "before", invoiceWait)
		_, err = workflow.Call(ctx, name, logCall, workflow.ID(ctx), fmt.Sprint(amount, ";"))
		workflow.Sleep(ctx, "after", invoiceWait)
		return none, err
	}, workflow.Options{})
}

// invoiceType returns the workflow of p. It changes with its schema version, and in some rolling updates.
func (p program) invoiceType() actor.Registered {
	if p.release.hasNote == (p.schema > 0) {
		return invoices[0]
	}
	return invoices[1]
}

// startedInvoice is what is known of one run.
type startedInvoice struct {
	id    string
	began phase
}

// startInvoices starts runs until ctx ends, if the script changes programs.
func (f *featureRun) startInvoices(ctx context.Context) {
	w := &worker{f: f, rnd: rand.New(rand.NewPCG(f.script.Seed, 8000))}
	for f.script.hasStep(Canary, RollOut, RollingUpdate) && syncx.Sleep(ctx, invoiceWait/3) {
		w.n++
		w.key = fmt.Sprint("invoice", w.n)
		began := f.phase()
		start := func(ctx context.Context, a actor.Asker) error { return invoices[0].Start(ctx, a, w.key, w.n%2 == 0) }
		if w.ask("start", start) == nil {
			f.invoices = append(f.invoices, startedInvoice{w.key, began})
		}
	}
}

// checkInvoice waits until a run has succeeded, or has paused after a change of programs. It checks its payments.
func (f *featureRun) checkInvoice(x startedInvoice) bool {
	return f.lostSince(x.began) || f.retry("wait for the end of "+x.id, dueTimeout, func(ctx context.Context) error {
		h, err := invoices[0].Describe(ctx, f.client, x.id)
		isPaused := h.Status == workflow.Paused && f.rollouts.anySince(x.began.rollouts)
		if h.Status != workflow.Succeeded && !isPaused {
			return cmp.Or(err, fmt.Errorf("got %+v", h.Info))
		}
		paid, err := logCall.Ask(ctx, f.client, x.id, "")
		if err == nil && paid != fmt.Sprint(invoiceAmount, ";") && (paid != "" || !isPaused) {
			f.found.add("invoice", "%s has paid %q, want %d once: %+v", x.id, paid, invoiceAmount, h.Info)
		}
		return err
	})
}
