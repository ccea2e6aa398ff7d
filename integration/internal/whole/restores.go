package whole

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"

	"chainmail"
	"chainmail/actor"
	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/dedup"
	internalmember "chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/restore"
	"chainmail/internal/syncx"
	"chainmail/internal/test/restoretest"
	"chainmail/rpc"
)

const (
	// kioskOrders is the number of idempotency keys for each kiosk. Most of their outcomes move to records.
	kioskOrders = 12
	// kioskActions is the number of actions after which the cashier takes a new kiosk, because by then its
	// snapshots have all orders.
	kioskActions = 30
)

// kiosk has a number for each run of an order. So it shows whether an outcome has its effect.
type kiosk struct{ Receipts map[int][]int }

var (
	kiosks    = actor.NewType("kiosk", actor.Options[kiosk]{})
	sellOrder = actor.Handle(kiosks, "sell", func(_ context.Context, k *kiosk, order int) (receipt, error) {
		if k.Receipts == nil {
			k.Receipts = map[int][]int{}
		}
		number := int(lastReceipt.Add(1))
		k.Receipts[order] = append(k.Receipts[order], number)
		return receipt{number, make([]byte, dedup.MaxKeptOutcomeBytes/3)}, nil
	})
	readKiosk = actor.Query(kiosks, "read", func(_ context.Context, k *kiosk, _ actor.None) (kiosk, error) { return *k, nil })
)

// cashier makes and repeats calls to a kiosk, and saves and restores it in between. Whatever a restore undoes,
// the kiosk must have run each answered call exactly once.
type cashier struct {
	w     *world
	rnd   *rand.Rand
	key   string
	began phase            // of the key
	saved [][]raw.SavedKey // since then
}

func (w *world) newCashier() *cashier {
	return &cashier{w: w, rnd: rand.New(rand.NewPCG(w.script.Seed, 3000))}
}

func (c *cashier) takeKiosk(key string) {
	c.key = key
	c.began = c.w.phase()
	c.saved = nil
}

// run works beside the workers, under all faults.
func (c *cashier) run(ctx context.Context) {
	for i, left := 0, 0; syncx.Sleep(ctx, c.w.script.WorkerPause); i++ {
		if left == 0 {
			c.takeKiosk(fmt.Sprint("k", i))
			left = kioskActions
		}
		left--
		running := c.w.running()
		if len(running) == 0 {
			continue
		}
		ctx, done := context.WithTimeout(context.Background(), defaultTimeout)
		n := pick(c.rnd, running...).node
		switch k := c.rnd.IntN(10); {
		case k == 0 && len(c.saved) < 2:
			if keys, err := takeSnapshot(ctx, n, kiosks.Name()); err == nil {
				c.saved = append(c.saved, keys)
			}
		case k <= 2 && len(c.saved) > 0:
			if c.restoreSome(ctx, n) != nil { // its delete may take effect at any time, so the kiosk is given up
				left = 0
			}
		default:
			_ = c.sell(ctx, n, c.rnd.IntN(kioskOrders)) // the workers check which calls may fail
		}
		done()
	}
}

// sell makes or repeats a call, and compares its answer with the state.
func (c *cashier) sell(ctx context.Context, n *chainmail.Node, order int) error {
	got, err := sellOrder.Ask(ctx, n, c.key, order, rpc.WithIdempotencyKey(fmt.Sprint(order)))
	if err != nil {
		return err
	}
	state, err := readKiosk.Ask(ctx, n, c.key, actor.None{})
	if err == nil && !slices.Equal(state.Receipts[order], []int{got.Number}) && !c.w.lostSince(c.began) {
		c.w.found.add("restored", "order %d of kiosk/%s has the receipt %d, and the kiosk has %v",
			order, c.key, got.Number, state.Receipts[order])
	}
	return err
}

// takeSnapshot reads a snapshot of some types, or of all.
func takeSnapshot(ctx context.Context, n *chainmail.Node, types ...string) (keys []raw.SavedKey, err error) {
	self := internalmember.Of(n)
	q := raw.SnapshotQuery{Types: types}
	if q.Snapshot, err = self.BeginSnapshot(ctx); err != nil {
		return nil, err
	}
	for page := (raw.SnapshotPage{More: true}); page.More && err == nil; q.From = page.Next {
		page, err = self.ReadSnapshot(ctx, q)
		keys = append(keys, page.Keys...)
	}
	return keys, errors.Join(err, self.EndSnapshot(ctx, q.Snapshot))
}

// restoreSome restores the kiosk or its whole type. Sometimes it deletes the kiosk first.
func (c *cashier) restoreSome(ctx context.Context, n *chainmail.Node) error {
	key, keys := protocol.Key{Type: kiosks.Name(), Name: c.key}, pick(c.rnd, c.saved...)
	isSaved := slices.ContainsFunc(keys, func(k raw.SavedKey) bool { return k.Type == key.Type && k.Key == key.Name })
	if isSaved && c.rnd.IntN(3) == 0 {
		q := protocol.Request{Key: key, Method: protocol.DeleteMethod}
		if _, err := calls.Of(n).Do(ctx, calls.Call{Request: q, Idempotent: true}); err != nil {
			return err
		}
	}
	o := restore.Options{Type: key.Type, Key: key.Name, Overwrite: c.rnd.IntN(3) > 0}
	if c.rnd.IntN(8) == 0 { // rarely, because each pause of a type costs two placements
		o.Key = ""
	}
	c.w.restore(keys, o)
	return nil
}

// save returns a snapshot of some types, or of all, from any member that runs.
func (w *world) save(types ...string) ([]raw.SavedKey, error) {
	running := w.running()
	if len(running) == 0 {
		return nil, errNoMember
	}
	ctx, done := context.WithTimeout(context.Background(), defaultTimeout)
	defer done()
	return takeSnapshot(ctx, running[rand.IntN(len(running))].node, types...)
}

// restoreKey makes one attempt to restore a key without a log. Each failure counts as an unknown outcome.
func (w *world) restoreKey(ctx context.Context, n *chainmail.Node, k raw.SavedKey, overwrite bool) error {
	o := restore.Options{Type: k.Type, Key: k.Key, Overwrite: overwrite}
	if result, err := restoretest.Run(ctx, n, []raw.SavedKey{k}, o); err != nil {
		if result.Pause != nil {
			w.mu.Lock()
			w.leftPauses = append(w.leftPauses, *result.Pause)
			w.mu.Unlock()
		}
		return errors.New(err.Error()) // the member may be stopping
	}
	return nil
}

// endLeftPauses ends the pauses that restoreKey has left, which by design last until an operator acts. It does
// not resume all delivery, because that would hide a pause that the product has leaked. The workers must have stopped.
func (w *world) endLeftPauses() {
	for _, pause := range w.leftPauses {
		w.retry("end the pause of a restore", healTimeout, func(ctx context.Context) error {
			return restoretest.On(w.newest()).EndPause(ctx, pause)
		})
	}
}

// restore runs a restore until it has ended, as an operator would.
func (w *world) restore(saved []raw.SavedKey, o restore.Options) {
	w.retry("restore "+o.Type, healTimeout, func(ctx context.Context) error {
		running := w.running()
		if len(running) == 0 {
			return errNoMember
		}
		_, err := restoretest.Run(ctx, running[rand.IntN(len(running))].node, saved, o)
		if errors.Is(err, restore.ErrNotInSnapshot) {
			return nil
		}
		if err != nil && !notRun(err) {
			<-ctx.Done() // until then, it could undo a later change
		}
		return err
	})
}

// restoreEverything takes the whole cluster back to a snapshot. The models of the callers and workers cannot
// follow that, so it comes last.
func (c *cashier) restoreEverything() {
	if c.w.script.Workers == 0 {
		return
	}
	c.w.giveUpKeptKeys()
	c.takeKiosk("last")
	n := pick(c.rnd, c.w.running()...).node
	do := func(what string, try func(context.Context) error) bool { return c.w.retry(what, healTimeout, try) }
	sellUpTo := func(orders int) {
		for order := range orders {
			do("sell", func(ctx context.Context) error { return c.sell(ctx, n, order) })
		}
	}
	changeChat := func() {
		for range keptPosts / 4 {
			_, _ = chatPrograms[0].edit.Ask(c.w.ctx, n, chatKey(c.w.phase()), drawChatEdit(c.rnd)) // some are meant to fail
		}
	}
	sellUpTo(c.rnd.IntN(kioskOrders) + 1)
	changeChat()
	var keys []raw.SavedKey
	do("save everything", func(ctx context.Context) (err error) {
		keys, err = takeSnapshot(ctx, n)
		return err
	})
	sellUpTo(kioskOrders)
	changeChat()
	c.w.restore(keys, restore.Options{Overwrite: true})
	sellUpTo(kioskOrders)
	c.w.checkChat()
}

// giveUpKeptKeys declares the dead members lost that have the only copies of some keys. Until then, a snapshot of
// everything rightly fails.
func (w *world) giveUpKeptKeys() {
	w.operate("declare lost", func(ctx context.Context, c *coordinator.Coordinator) error {
		var q admin.LossRequest
		p := c.Placement()
		for _, k := range p.Kept {
			// A member that is back stays in the list until the later ones are released.
			if m, _ := p.Member(k.Member); m.Down {
				q.Members = append(q.Members, k.Member)
			}
		}
		if len(q.Members) == 0 {
			return nil
		}
		_, err := c.DeclareLost(ctx, q)
		return err
	})
}
