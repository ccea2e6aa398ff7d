package whole

import (
	"context"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/coordinator"
	"chainmail/internal/calls"
)

// Run carries out a script in a synctest bubble. It returns what was wrong, or "".
func Run(t testing.TB, s *Script, log hclog.Logger) string {
	w := newWorld(t, s, log)
	defer w.close()
	w.bootstrap()
	ctx, stop := context.WithCancel(context.Background())
	defer stop()
	var callers sync.WaitGroup
	for i := range s.Callers {
		callers.Go(func() { newCaller(w, i).run(ctx) })
	}
	callers.Go(func() { // the operator
		for calls.Sleep(ctx, 5*time.Second) {
			w.confirmRemoval()
		}
	})
	for _, e := range s.Events {
		w.wg.Go(func() { injector{w}.runEvent(e) })
	}
	w.wg.Go(injector{w}.runIncidents)
	time.Sleep(s.Length)
	w.wg.Wait()
	healed := w.settle()
	stop()
	callers.Wait()
	if healed {
		w.readAll()
		w.checkIdle()
		w.settle() // the ring must not have changed by itself since
	}
	return w.found.String()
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
	w.wg.Go(func() {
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
