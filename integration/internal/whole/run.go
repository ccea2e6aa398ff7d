package whole

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/coordinator"
	"chainmail/internal/syncx"
)

// Run carries out a script in a synctest bubble. It returns what was wrong, or "", and how
// often each of swapOutcomes has occurred.
func Run(t testing.TB, s *Script, log hclog.Logger) (wrong string, swaps map[string]int) {
	w := newWorld(t, s, log)
	defer w.close()
	w.run()
	return w.found.String(), w.swaps
}

func (w *world) run() {
	w.bootstrap()
	w.startCallers()
	defer func() { w.calling.stop() }()
	operator := newTasks()
	defer operator.stop()
	operator.start(func(ctx context.Context) {
		for syncx.Sleep(ctx, 5*time.Second) {
			w.confirmHeldBack()
		}
	})
	for _, e := range w.script.Events {
		w.wg.Go(func() { injector{w}.runEvent(e) })
	}
	for _, j := range w.script.ClockJumps {
		w.witnessClockJump(j)
	}
	if !w.runFeatures() {
		return
	}
	time.Sleep(time.Until(w.began.Add(w.script.Length)))
	w.wg.Wait()
	if !w.settle() {
		return
	}
	operator.stop()
	w.finishCallers()
	w.checkIngested()
	w.checkIdle()
	if w.settle() { // the ring must not have changed by itself since
		w.retry("compare scans with lists", time.Minute, w.compareScans)
		w.restoreIntoNewCluster()
		w.newCashier().restoreEverything()
	}
}

// startCallers starts the callers, or lets them continue after finishCallers.
func (w *world) startCallers() {
	w.calling = newTasks()
	for _, c := range w.callers {
		w.calling.start(c.run)
	}
}

// finishCallers stops the callers and checks their keys.
func (w *world) finishCallers() {
	w.calling.stop()
	w.readAll()
}

// tasks are goroutines that are stopped together.
type tasks struct {
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
}

func newTasks() *tasks {
	ctx, cancel := context.WithCancel(context.Background())
	return &tasks{ctx: ctx, cancel: cancel}
}

func (t *tasks) start(f func(context.Context)) { t.wg.Go(func() { f(t.ctx) }) }

// stop cancels the tasks, and waits for them.
func (t *tasks) stop() {
	t.cancel()
	t.wg.Wait()
}

// bootstrap starts the founders. The last one starts after Script.Late.
func (w *world) bootstrap() {
	for i := range w.script.Founders {
		w.add(false)
		w.members[i].wantOnRing = true
	}
	last := w.script.Founders - 1
	for i := range last {
		w.start(i)
	}
	endFault := w.beginFault()
	w.wg.Go(func() {
		defer endFault()
		time.Sleep(w.script.Late)
		w.start(last)
	})
	if w.script.ByHand {
		voters := map[string]string{}
		for i, addr := range w.script.founderAddresses() {
			voters[w.members[i].id] = addr
		}
		ctx, done := context.WithTimeout(context.Background(), time.Minute)
		defer done()
		if err := coordinator.Of(w.members[0].node).Bootstrap(ctx, voters, false); err != nil {
			w.found.add("form", "the cluster cannot be formed by hand: %v", err)
		}
	}
}
