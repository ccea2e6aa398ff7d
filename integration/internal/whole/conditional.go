package whole

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/integration/internal/kvhistory"
)

// account has a handler that refuses depending on the state.
type account struct{ Balance int }

const (
	noFundsCode = 1
	// noFunds is the model's reply to a withdrawal that fails with errNoFunds.
	noFunds = -1
)

var (
	errNoFunds = errors.New("no funds")

	accounts    = actor.NewType("account", actor.Options[account]{Errors: map[uint16]error{noFundsCode: errNoFunds}})
	moveBalance = actor.Handle(accounts, "move", func(_ context.Context, a *account, amount int) (int, error) {
		a.Balance += amount
		if a.Balance < 0 {
			return 0, errNoFunds
		}
		return a.Balance, nil
	})
	getBalance = actor.Query(accounts, "balance", func(_ context.Context, a *account, _ actor.None) (int, error) {
		return a.Balance, nil
	})
)

// accountCall is a deposit or a withdrawal. With the amount 0, it is a query.
type accountCall struct {
	key    string
	amount int
	via    string
	began  time.Duration
}

func (c accountCall) String() string {
	return fmt.Sprintf("%s via %s: account %s %+d", c.began, c.via, c.key, c.amount)
}

var accountModel = chainmailtest.Model[int, accountCall, int]{
	Step: func(balance int, c accountCall) (int, int) {
		if balance+c.amount < 0 {
			return balance, noFunds
		}
		return balance + c.amount, balance + c.amount
	},
	Reads: func(c accountCall) bool { return c.amount == 0 },
	Key:   func(c accountCall) string { return c.key },
}

const (
	conditionalCallers = 8
	// A caller rests for up to maxConditionalPause, or until a fault begins or ends. Calls are sent
	// twice only then, so it then makes visitsPerFault visits.
	maxConditionalPause = 20 * time.Second
	visitsPerFault      = 3
	// The callers use conditionalKeys keys at a time, and new ones after keyLifetime. The time that
	// the check takes is exponential in the number of unknown outcomes of one key.
	conditionalKeys = 32
	keyLifetime     = 30 * time.Second
)

// conditionalLoad makes writes whose effect depends on the state: those of package kvhistory, and
// withdrawals. The history of each key must be linearizable, so a write that was refused or changed
// nothing must not take effect later.
type conditionalLoad struct {
	f        *featureRun
	prefix   string // of its keys
	kv       *kvhistory.History
	accounts *chainmailtest.History[accountCall, int]
	tasks    *tasks
	visited  sync.Map // the keys, each of which names a value and an account
}

// startConditionalLoad starts the load with new keys.
func (f *featureRun) startConditionalLoad() {
	t := historyReporter{f.t, &f.found}
	l := &conditionalLoad{f: f, prefix: fmt.Sprint("c", f.losses.mark()), tasks: newTasks(),
		kv: kvhistory.New(t), accounts: chainmailtest.NewHistory(t, accountModel)}
	for id := range conditionalCallers {
		l.tasks.start(l.newCaller(id).run)
	}
	f.conditional = l
}

// finish stops the load, reads its keys once more, and checks the histories. The cluster must have
// healed.
func (l *conditionalLoad) finish() {
	l.tasks.stop()
	c := l.newCaller(conditionalCallers)
	defer c.router.close()
	c.visit() // a short run may have had no visit that succeeded
	for key := range l.visited.Range {
		l.f.until(fmt.Sprint("read ", key), func(context.Context) error {
			_, err := c.move(key.(string), 0)
			return errors.Join(err, c.kv.Read(key.(string)))
		})
	}
	l.f.log.Info("conditional writes", "outcomes", l.kv.Outcomes())
	l.kv.Check()
	l.accounts.Check()
}

// historyReporter turns the failure of a history's check into a finding.
type historyReporter struct {
	testing.TB
	found *findings
}

func (r historyReporter) Errorf(format string, args ...any) { r.found.add("history", format, args...) }

// conditionalCaller is one caller of a conditionalLoad.
type conditionalCaller struct {
	load   *conditionalLoad
	rnd    *rand.Rand
	router *router
	kv     *kvhistory.Caller
}

func (l *conditionalLoad) newCaller(id int) *conditionalCaller {
	rnd := rand.New(rand.NewPCG(l.f.script.Seed, uint64(3000+id)))
	r := newRouter(l.f, fmt.Sprintf("%s.%d", l.prefix, id), rnd)
	return &conditionalCaller{load: l, rnd: rnd, router: r,
		kv: &kvhistory.Caller{History: l.kv, ID: id, Router: r, Timeout: defaultTimeout}}
}

func (c *conditionalCaller) run(ctx context.Context) {
	defer c.router.close()
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Duration(c.rnd.Int64N(int64(maxConditionalPause)))):
			c.visit()
		case <-c.load.f.nextProbe():
			for range visitsPerFault {
				c.visit()
			}
		}
	}
}

func (c *conditionalCaller) visit() {
	l := c.load
	key := fmt.Sprintf("%s.%d.%d", l.prefix, l.kv.Elapsed()/keyLifetime, c.rnd.IntN(conditionalKeys))
	l.visited.Store(key, true)
	if c.rnd.IntN(3) > 0 {
		c.kv.Visit(key, c.rnd)
		return
	}
	// The withdrawal should be refused. After the deposit, a late attempt of it would succeed.
	if balance, err := c.move(key, 0); err == nil {
		c.move(key, -balance-1)
		c.move(key, 1)
	}
}

// move sends an accountCall and records it.
func (c *conditionalCaller) move(key string, amount int) (int, error) {
	via, to := c.router.next()
	ctx, done := context.WithTimeout(context.Background(), defaultTimeout)
	defer done()
	q := accountCall{key: key, amount: amount, via: via, began: c.load.kv.Elapsed()}
	return c.load.accounts.Do(c.kv.ID, q, func() (int, error) {
		balance, err := to.move(ctx, key, amount)
		if errors.Is(err, errNoFunds) {
			return noFunds, nil
		}
		return balance, err
	})
}
