package whole

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"chainmail/actor"
	"chainmail/internal/raw"
	"chainmail/internal/restore"
	"chainmail/internal/syncx"
	"chainmail/rpc"
	"chainmail/workflow"
)

const (
	// payoutDelay is how long a payout waits in its payer or its run, so that snapshots catch it there.
	payoutDelay = 2 * time.Second
	// payerTTL is short enough to pass between the snapshot of a payer and its restore.
	payerTTL = time.Second
	// keptSnapshots is the number of snapshots from which a restore is drawn.
	keptSnapshots = 3
)

// payout is an order to pay. Its number is never used again.
type payout struct {
	Payee  string
	Number int
	Closes bool // the payer deletes itself, and keeps only its message
}

// payer owes payouts.
type payer struct{ Last int }

// payee counts the effects of each payout. No restore of a single type selects it.
type payee struct{ Paid map[int]int }

var (
	payees = actor.NewType("payee", actor.Options[payee]{})
	credit = actor.Handle(payees, "credit", func(_ context.Context, p *payee, x payout) (actor.None, error) {
		if p.Paid == nil {
			p.Paid = map[int]int{}
		}
		p.Paid[x.Number]++
		return actor.None{}, nil
	})
	readPayee = actor.Getter(payees)

	payers = actor.NewType("payer", actor.Options[payer]{})
	owe    = actor.Handle(payers, "owe", func(ctx context.Context, p *payer, x payout) (actor.None, error) {
		p.Last = x.Number
		if x.Closes {
			actor.Current(ctx).Delete()
		}
		return actor.None{}, actor.Send(ctx, credit, x.Payee, x, actor.Delay(payoutDelay))
	})
	// renewPayer sets the TTL of a payer, or removes it with 0.
	renewPayer = actor.Handle(payers, "renew", func(ctx context.Context, p *payer, ttl time.Duration) (actor.None, error) {
		p.Last++
		var at time.Time
		if ttl > 0 {
			at = actor.Now(ctx).Add(ttl)
		}
		actor.ExpireAt(ctx, at)
		return actor.None{}, nil
	})
	readPayer = actor.Getter(payers)

	// payoutRuns expire soon after their end, so that a restore often finds no live run.
	payoutRuns = workflow.New("payout", func(ctx workflow.Context, x payout) (actor.None, error) {
		workflow.Sleep(ctx, "wait", payoutDelay)
		return workflow.Call(ctx, "credit", credit, x.Payee, x)
	}, workflow.Options{Retention: time.Second})
)

// treasurer orders payouts, saves them while they wait, and restores them after they were paid. It retries no dead
// letter and resumes no run, so no payout may take effect twice.
type treasurer struct {
	*worker
	began phase // since when it uses its payee
	saved []savedPayout
}

// savedPayout is a snapshot of a type, and a key of it that was about to pay.
type savedPayout struct {
	typ, key string
	keys     []raw.SavedKey
}

func (f *featureRun) newTreasurer() *treasurer {
	return &treasurer{worker: &worker{f: f, key: "treasurer", rnd: rand.New(rand.NewPCG(f.script.Seed, 5000))}}
}

// payee returns the key that is paid. A declared loss may repeat work, so another key follows it.
func (t *treasurer) payee() string { return fmt.Sprint("p", t.began.losses) }

func (t *treasurer) run(ctx context.Context) {
	for syncx.Sleep(ctx, payoutDelay) {
		if now := t.f.phase(); now.losses != t.began.losses {
			t.began = now
			t.saved = nil
		}
		pick(t.rnd, t.order, t.order, t.restorePayout, t.restorePayout, t.restoreExpired)()
		t.check()
	}
}

// order orders a payout by a message or by a run, and saves it.
func (t *treasurer) order() {
	t.n++
	x := payout{Payee: t.payee(), Number: t.n, Closes: t.rnd.IntN(2) == 0}
	s := pick(t.rnd, savedPayout{typ: payers.Name(), key: fmt.Sprint(t.n % keptSnapshots)},
		savedPayout{typ: payoutRuns.Name(), key: fmt.Sprint(t.n)})
	err := t.ask("order a payout as", func(ctx context.Context, a actor.Asker) error {
		if s.typ == payoutRuns.Name() {
			return payoutRuns.Start(ctx, a, s.key, x)
		}
		_, err := owe.Ask(ctx, a, s.key, x)
		return err
	})
	if err != nil {
		return
	}
	if s.keys, err = t.f.save(s.typ); err == nil {
		t.saved = append(t.saved[max(len(t.saved)+1-keptSnapshots, 0):], s)
	}
}

func (t *treasurer) restorePayout() {
	if len(t.saved) > 0 {
		s := pick(t.rnd, t.saved...)
		t.f.restore(s.keys, restore.Options{Type: s.typ, Key: pick(t.rnd, "", s.key), Overwrite: t.rnd.IntN(2) == 0})
	}
}

// restoreExpired overwrites a payer with a state whose TTL has passed. The payer must stay.
func (t *treasurer) restoreExpired() {
	t.n++
	key := fmt.Sprint("renewed", t.n)
	renew := func(ttl time.Duration) error {
		return t.ask("renew a payer as", func(ctx context.Context, a actor.Asker) error {
			_, err := renewPayer.Ask(ctx, a, key, ttl)
			return err
		})
	}
	if !t.f.script.clocksAgree() || renew(payerTTL) != nil { // with other clocks, the TTL may pass after the restore
		return
	}
	saved, err := t.f.save(payers.Name())
	if err != nil || renew(0) != nil {
		return
	}
	time.Sleep(2 * payerTTL)
	t.f.restore(saved, restore.Options{Type: payers.Name(), Key: key, Overwrite: true})
	err = t.ask("read a payer as", func(ctx context.Context, a actor.Asker) error {
		_, err := readPayer.Ask(ctx, a, key, actor.None{})
		return err
	})
	if errors.Is(err, rpc.ErrNotFound) && !t.f.lostSince(t.began) {
		t.f.found.add("expired", "the restore of an expired state has deleted payer/%s", key)
	}
}

// check reports a payout that has taken effect twice.
func (t *treasurer) check() {
	_ = t.ask("read the payee of", func(ctx context.Context, a actor.Asker) error { // call reports wrong failures
		p, err := readPayee.Ask(ctx, a, t.payee(), actor.None{})
		if err != nil || t.f.lostSince(t.began) {
			return err
		}
		for number, times := range p.Paid {
			if times > 1 {
				t.f.found.add("repeated work", "payout %d has taken effect %d times", number, times)
			}
		}
		return nil
	})
}
