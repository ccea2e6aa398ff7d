package engine

import (
	"context"
	"fmt"
	"math"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/engine/wire"
	"chainmail/internal/budget"
	"chainmail/internal/test/testenv"
	"chainmail/internal/view"
)

// Callers' messages go before all transfers that are queued, except one turn of them. All
// transfers are handled in the end.
func TestCallersGoBeforeTransfers(t *testing.T) {
	for name, body := range map[string]func() protocol.Body{
		"offers": func() protocol.Body { return &protocol.Offered{} },
		"copy":   func() protocol.Body { return &protocol.RangesCopied{} },
		"diff":   func() protocol.Body { return &protocol.RangesDiffed{} },
	} {
		t.Run(name, func(t *testing.T) { callersGoBefore(t, body) })
	}
}

// queuedTransfers returns how many inputs wait for a turn of transfers. The caller holds w.lock.
func queuedTransfers(w *worker) int {
	w.transfers.mu.Lock()
	defer w.transfers.mu.Unlock()
	return len(w.transfers.batch) + len(w.transfers.items)
}

func callersGoBefore(t *testing.T, body func() protocol.Body) {
	const many = 4 * costPerTurn
	var e *Engine
	waiting := 0
	e = startProbe(t, func(method string) error {
		if method == "late" {
			waiting = queuedTransfers(e.workers[0])
		}
		return nil
	}, oneWorker)
	mustAsk(t, e, probe("first"))
	at, goOn := make(chan struct{}), make(chan struct{})
	go e.Do(context.Background(), 0, func(*core.Core) { close(at); <-goOn })
	<-at
	for range many {
		if len(e.Deliver([]protocol.Message{{From: "b", To: "a", Body: body()}}, false)) > 0 {
			t.Fatal("a message is refused")
		}
	}
	if err := tell(context.Background(), e, probe("late")); err != nil {
		t.Fatal(err)
	}
	close(goOn)
	for end, n := time.Now().Add(30*time.Second), 1; n > 0; {
		err := e.Do(context.Background(), 0, func(*core.Core) { n = queuedTransfers(e.workers[0]) })
		if err != nil || time.Now().After(end) {
			t.Fatalf("%d messages are left: %v", n, err)
		}
	}
	if waiting < many-costPerTurn {
		t.Errorf("the call had to wait for %d of %d messages", many-waiting, many)
	}
}

// All callers may use one key. The other workers must slow their transfers down too, until the calls
// end. Each of their shards gets its turn for background work.
func TestAllWorkersNoticeCallers(t *testing.T) {
	e := &Engine{cores: core.NewShards(core.Config{}, protocol.Shards, 0, newMemory(0), protocol.Saved{})}
	e.cfg.Core.Budget = new(budget.Budget)
	e.start = time.Now()
	serving, other := newWorker(e, 0, 2), newWorker(e, 1, 2)
	queue := &other.transfers
	queue.throttle.until = time.Now().Add(time.Hour)
	for i, hasCalls := range []bool{false, true, true, false} {
		if hasCalls {
			serving.noteForeground([]item{{in: &core.Call{}}})
		}
		other.transfer()
		if got := other.nextTick().in.(*core.Tick).Busy; got != hasCalls {
			t.Errorf("tick %d: got Busy %v, want %v", i, got, hasCalls)
		}
	}
	// The pause has held back one tick, and does not apply without calls.
	steps := 0
	for ; len(queue.batch)+len(queue.items) > 0 && steps < protocol.Shards; steps++ {
		other.transfer()
	}
	if steps != protocol.Shards/2 || queue.hasTick {
		t.Errorf("got %d steps and hasTick %v, want one step for each shard and false", steps, queue.hasTick)
	}
}

func TestThrottleKeepsItsShare(t *testing.T) {
	const period, timerDelay = 10 * time.Second, time.Millisecond
	for _, percent := range []int{5, 25, 100} {
		for _, step := range []time.Duration{100 * time.Microsecond, 5 * time.Millisecond} {
			var x throttle
			var worked time.Duration
			start := time.Unix(0, 0)
			for now := start; now.Sub(start) < period; worked += step {
				x.charge(now, step, percent)
				now = now.Add(step)
				if x.until.After(now) {
					now = x.until.Add(timerDelay)
				}
			}
			if got := int(100 * worked / period); got != percent {
				t.Errorf("steps of %s: got %d%% of the time, want %d%%", step, got, percent)
			}
		}
	}
}

func TestTransfersYieldWhileTicksAreLate(t *testing.T) {
	for _, c := range []struct {
		configured   int
		hasTwoShares bool
		quiet, busy  int
	}{
		{configured: 0, quiet: 25, busy: view.MinCPUPercent},
		{configured: 0, hasTwoShares: true, quiet: 50, busy: view.MinCPUPercent},
		{configured: 90, quiet: 90, busy: 9},
		{configured: 100, quiet: 100, busy: 100},
	} {
		x := transfers{hasTwoShares: c.hasTwoShares}
		// In a second, one of lateEvery ticks is late.
		percentAfter := func(lateEvery int) int {
			for i := range int(time.Second / tickEvery) {
				delay := time.Millisecond
				if i%lateEvery == 0 {
					delay = 2 * lateTick
				}
				x.throttle.adapt(delay)
			}
			return x.percent(&protocol.Placement{CPUPercent: c.configured})
		}
		got := [...]int{percentAfter(10), percentAfter(1), percentAfter(10)}
		if want := [...]int{c.quiet, c.busy, c.quiet}; got != want {
			t.Errorf("%+v: got shares of %v before, with and after late ticks, want %v", c, got, want)
		}
	}
}

func TestPullOfOneKeyIsNoTransfer(t *testing.T) {
	if isTransfer(&protocol.PullKey{}) || isTransfer(&protocol.KeyPulled{}) {
		t.Error("the pull of a single key waits behind transfers")
	}
}

// A LossCheck proves a loss only if it cannot overtake a request or its answer.
func TestLossCheckTakesTheQueuesOfAllBackgroundRequests(t *testing.T) {
	for _, b := range []protocol.Body{
		&protocol.LossCheck{}, &protocol.LossChecked{}, &protocol.CopyRanges{}, &protocol.RangesCopied{},
		&protocol.DiffRanges{}, &protocol.RangesDiffed{}, &protocol.Fetch{}, &protocol.Fetched{},
		&protocol.Compare{}, &protocol.Compared{}, &protocol.Offer{}, &protocol.Offered{},
		&protocol.TombstoneCheck{}, &protocol.TombstoneChecked{},
	} {
		if !isTransfer(b) || wire.LaneOf(b.Kind()) != wire.Bulk || wire.Together(b.Kind()) {
			t.Errorf("%T takes another queue than transfers", b)
		}
	}
}

// queueTogether lets the loop of the only worker find some calls in one batch, and n messages of a transfer.
func queueTogether(t *testing.T, e *Engine, methods []string, n int, body protocol.Body) {
	w := e.workers[0]
	w.lock.Lock()
	defer w.lock.Unlock()
	for i, method := range methods {
		in := &core.Call{ID: w.calls.nextID(), Request: probe(method), Deadline: e.deadline(t.Context())}
		in.Key.Name = fmt.Sprint(i)
		_, shard := e.workerOf(in)
		w.enqueue(item{in: in, shards: 1 << shard})
	}
	for range n {
		w.transfers.put(item{in: &core.Recv{Msg: protocol.Message{From: "a", FromInc: 7, To: "a", Version: 1, Body: body}}, shards: 1})
	}
}

// The handlers of a long batch see how many messages of a transfer have been handled.
func TestTransfersAndCallsTakeTurns(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		const calls, messages = 2 * maxEffectsPerTurn, 12 * costPerTurn
		var e *Engine
		var handled []int
		e = startProbe(t, func(string) error {
			handled = append(handled, messages-queuedTransfers(e.workers[0]))
			return nil
		}, oneWorker)
		synctest.Wait()
		queueTogether(t, e, slices.Repeat([]string{"x"}, calls), messages, &protocol.Offered{})
		synctest.Wait()
		if left := queuedTransfers(e.workers[0]); len(handled) != calls || left > 0 {
			t.Fatalf("got %d calls, and %d messages left; want %d and 0", len(handled), left, calls)
		}
		callsAfterTurn := map[int]int{}
		for _, n := range handled {
			callsAfterTurn[n]++
		}
		for turn := range len(callsAfterTurn) - 1 {
			// A call has a few effects.
			if got := callsAfterTurn[turn*costPerTurn]; got < maxEffectsPerTurn/8 || got > maxEffectsPerTurn {
				t.Errorf("got %d calls after turn %d, want about %d effects", got, turn, maxEffectsPerTurn)
			}
		}
		if len(callsAfterTurn) < 2 {
			t.Error("got no turn of transfers during the calls")
		}
	})
}

// The clock stands still, so the steps take no time. Transfers get only the credit of throttleBurst.
func TestThrottleChargesWork(t *testing.T) {
	const credit = int(throttleBurst * view.DefaultCPUPercent / 100 / timePerCost)
	bulk := &protocol.CopyRanges{PullID: protocol.PullID{Mode: protocol.PullCopy, Session: 2}, Replicas: 3, NextReplicas: 3,
		Ranges: []protocol.TokenRange{{Last: math.MaxUint64}}, MaxBytes: 1} // costs a seek
	for body, want := range map[protocol.Body][2]int{
		&protocol.Offered{}: {credit, credit + 1},
		bulk:                {1, credit / 2},
	} {
		testenv.VirtualTime(t, func(t *testing.T) {
			e := startProbe(t, func(string) error { return nil }, oneWorker)
			for i := range 8 * protocol.Shards { // an empty shard needs no seek
				add(t, e, fmt.Sprint(i), time.Second)
			}
			v := placement("a")
			v.Revision, v.Version, v.StageBegan, v.StepBegan = 2, 2, 2, 2
			v.Stage = protocol.Copy
			e.SetPlacement(v)
			synctest.Wait()
			w := e.workers[0]
			queueTogether(t, e, []string{"x"}, 2*credit, body)
			synctest.Wait()
			w.lock.Lock()
			defer w.lock.Unlock()
			if got := 2*credit - queuedTransfers(w); got < want[0] || got > want[1] {
				t.Errorf("%T: got %d steps, want %d to %d", body, got, want[0], want[1])
			}
		})
	}
}

func TestCallsAreCommittedAndSentBeforeATurnOfTransfers(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		g := newGroup()
		sent := 0
		g.spy = func(protocol.Message) { sent++ }
		w := g.start(t, "a", func(c *Config) { c.Store = stuck{newMemory(0)} }).workers[0]
		synctest.Wait()
		w.lock.Lock()
		defer w.lock.Unlock()
		w.durable.add(&core.Persist{Puts: []protocol.Put{{}}})
		w.sends.add(&protocol.Message{To: "b", Body: &protocol.Accept{}})
		w.beginTransfers()
		if w.durable.len() > 0 || sent != 1 {
			t.Errorf("got %d uncommitted records and %d sent messages, want 0 and 1", w.durable.len(), sent)
		}
	})
}
