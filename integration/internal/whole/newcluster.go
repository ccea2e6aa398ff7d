package whole

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"time"

	"chainmail"
	"chainmail/actor"
	"chainmail/internal/raw"
	"chainmail/internal/restore"
	"chainmail/internal/syncx"
	"chainmail/internal/test/restoretest"
)

// saveWholeOnce takes one snapshot of everything, at a time that the seed draws.
func (f *featureRun) saveWholeOnce(ctx context.Context) {
	r := rand.New(rand.NewPCG(f.script.Seed, 7000))
	for syncx.Sleep(ctx, time.Duration(5+r.IntN(40))*time.Second) {
		if keys, err := f.save(); err == nil {
			f.oldSnapshot = keys
			return
		}
	}
}

// drawReducedTypes returns the types of a later program, which has removed most types, and perhaps only the
// indexes and the feed of one, and the log of another. It keeps the senders.
func drawReducedTypes(r *rand.Rand, schema int) []actor.Registered {
	types := []actor.Registered{senders}
	for _, typ := range []actor.Registered{
		newBareType[indexedState](indexedPrograms[0].typ.Name(), schema),
		newBareType[struct{ Model chatModel }](chatType, schema),
		kiosks,
	} {
		if r.IntN(3) > 0 {
			types = append(types, typ)
		}
	}
	return types
}

func newBareType[S any](name string, schema int) actor.Registered {
	o := actor.Options[S]{SchemaVersion: schema}
	if schema > 0 {
		o.Migrate = func(*actor.PreviousState, *S) error { return nil }
	}
	return actor.NewType(name, o)
}

// restoreIntoNewCluster restores the old snapshot into a new cluster of one member. Whatever its program has
// removed, that must store all keys, and deliver their messages by itself.
func (w *world) restoreIntoNewCluster() {
	if w.oldSnapshot == nil {
		return
	}
	r := rand.New(rand.NewPCG(w.script.Seed, 7001))
	old := w.newest()
	m := w.newMember("new", "new")
	for _, x := range w.running() {
		if x.node == old {
			m.program = x.program
		}
	}
	defer w.net.Kill(m.host)
	isReduced := r.IntN(2) == 0
	n, err := w.net.Start(m.host, func(c *chainmail.Config) {
		w.configureSole(m, c)
		c.Store = chainmail.StoreMemory
		c.Limits = chainmail.Limits{State: c.Limits.State}
		if isReduced {
			c.Types = drawReducedTypes(r, m.program.schema)
		}
	})
	if err != nil {
		w.found.add("start", "the new cluster does not start: %v", err)
		return
	}
	in, err := restoretest.Chain(old, w.oldSnapshot)
	if err != nil {
		w.found.add("new cluster", "the snapshot cannot be written: %v", err)
		return
	}
	var result restore.Result
	isRestored := w.retry("wait for the new cluster", time.Minute, n.WaitReady) &&
		w.retry("restore into a new cluster", time.Minute, func(ctx context.Context) (err error) {
			result, err = restore.Run(ctx, restoretest.On(n), in, restore.Options{Overwrite: true})
			return err
		})
	if !isRestored {
		return
	}
	if !result.Continues || result.DeadLetters+result.PausedRuns+len(result.Kept) > 0 {
		w.found.add("new cluster", "the restore has left work to an operator: %+v", result)
	}
	w.retry("compare the new cluster", time.Minute, func(ctx context.Context) error { return w.compareKiosks(ctx, n) })
	w.checkMessages(n)
	if isReduced {
		n = nil
	}
	w.foundNewCluster(old, n, m.program)
}

// compareKiosks returns an error unless the cluster of n has the kiosks of the old snapshot. They never expire.
func (w *world) compareKiosks(ctx context.Context, n *chainmail.Node) error {
	keys, err := takeSnapshot(ctx, n)
	if err != nil {
		return err
	}
	receipts := func(keys []raw.SavedKey) map[string]string {
		all := map[string]string{}
		for _, k := range keys {
			if page, ok := k.Pages["Receipts"]; ok && k.Type == kiosks.Name() {
				all[k.Key] = string(page)
			}
		}
		return all
	}
	if got, want := receipts(keys), receipts(w.oldSnapshot); !maps.Equal(got, want) {
		return fmt.Errorf("got the kiosks %q, want %q", got, want)
	}
	return nil
}
