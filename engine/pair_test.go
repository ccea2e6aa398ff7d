package engine

import (
	"context"
	"fmt"
	"runtime"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/wire"
	"chainmail/internal/virtualtime"
)

// keyOf returns a key that a worker is responsible for.
func keyOf(w *worker, typ string, n int) core.Key {
	for i := 0; ; i++ {
		k := core.Key{Type: typ, Name: fmt.Sprint("k", n, ".", i)}
		if is, _ := w.workerOf(&core.Call{Request: core.Request{Key: k}}); is == w {
			return k
		}
	}
}

// queueAsk queues a message of member b without waking a loop.
func queueAsk(w *worker, id uint64, r core.Request) {
	share := core.ShareOf(r.Key, core.Shares)
	m := core.Message{From: "b", To: "a", Version: 1, Share: uint8(share), Body: &core.Ask{ID: id, Request: r, Deadline: w.Now().Add(time.Minute)}}
	w.in.put(item{in: &core.Recv{Msg: m}, shares: 1 << share})
}

// startAnswering starts a member with two workers and a kind "probe". Its method "exit" ends its
// goroutine, and two calls of "slow" take gatherMost. frames returns the ids of the answers in each
// frame that the member has sent.
func startAnswering(t *testing.T) (e *Engine, frames func() [][]uint64) {
	var mu sync.Mutex
	var sent [][]uint64
	e = startProbe(t, func(method string) error {
		switch method {
		case "exit":
			runtime.Goexit()
		case "slow":
			time.Sleep(gatherMost / 2)
		}
		return nil
	}, func(c *Config) {
		c.Workers = 2
		c.Send = func(ms []core.Message, _ core.Time, _ bool) {
			var ids []uint64
			for _, m := range ms {
				ids = append(ids, m.Body.(*core.Answer).ID)
			}
			mu.Lock()
			defer mu.Unlock()
			sent = append(sent, ids)
		}
	})
	synctest.Wait()
	return e, func() [][]uint64 {
		synctest.Wait()
		mu.Lock()
		defer mu.Unlock()
		return sent
	}
}

func TestAPairSharesItsFrames(t *testing.T) {
	virtualtime.Test(t, func(t *testing.T) { // time stands still, so no tick helps
		e, frames := startAnswering(t)
		for i, w := range e.workers {
			queueAsk(w, uint64(i+1), core.Request{Key: keyOf(w, "probe", 0)})
		}
		e.workers[1].rouse()
		if got := fmt.Sprint(frames()); got != "[[1 2]]" {
			t.Errorf("the answers have left as %s", got)
		}
	})
}

// What the first worker has gathered must not stay with the second one.
func TestHandlerEndsTheLoopOfAPair(t *testing.T) {
	virtualtime.Test(t, func(t *testing.T) {
		e, frames := startAnswering(t)
		queueAsk(e.workers[0], 1, core.Request{Key: keyOf(e.workers[0], "probe", 0)})
		queueAsk(e.workers[1], 2, core.Request{Key: keyOf(e.workers[1], "probe", 0), Method: "exit"})
		e.workers[1].rouse()
		if got := fmt.Sprint(frames()); got != "[[1]]" {
			t.Errorf("the answers have left as %s", got)
		}
	})
}

// If the first worker is held up by an input of its own, the second one waits for its next tick. With
// much to do, it does not wait.
func TestFirstOfAPairIsHeldUp(t *testing.T) {
	for inputs, most := range map[int]time.Duration{1: tickEvery, fewInputs: 0} {
		virtualtime.Test(t, func(t *testing.T) {
			e, frames := startAnswering(t)
			goOn := make(chan struct{})
			defer close(goOn)
			go e.Do(context.Background(), 0, func(*core.Core) { <-goOn })
			synctest.Wait()
			for i := range inputs {
				queueAsk(e.workers[1], uint64(i+1), core.Request{Key: keyOf(e.workers[1], "probe", i)})
			}
			e.workers[1].rouse()
			time.Sleep(most)
			if got := slices.Concat(frames()...); len(got) != inputs {
				t.Errorf("%d of %d messages are answered after %s", len(got), inputs, most)
			}
		})
	}
}

// The puts of a key must reach the store in their order. So none may be left with the first worker when the
// second one can take its next turn.
func TestAPairKeepsTheOrderOfPuts(t *testing.T) {
	virtualtime.Test(t, func(t *testing.T) {
		store := &memory{recs: map[core.Key]core.CopyMeta{}}
		e := startProbe(t, func(string) error { return nil }, func(c *Config) { c.Workers, c.Store = 2, store })
		synctest.Wait()
		first, k := e.workers[0], keyOf(e.workers[1], "probe", 0)
		queueAsk(e.workers[1], 1, core.Request{Key: k})
		first.turn.Lock()
		first.serve(0)
		first.turn.Unlock()
		if synctest.Wait(); store.holds(k).Promised.IsZero() {
			t.Errorf("the promise for %s has not reached the store", k)
		}
	})
}

// Whichever goroutine runs a handler, the loops wait for it without stopping virtual time.
func TestHandlerSleepsInVirtualTime(t *testing.T) {
	virtualtime.Test(t, func(t *testing.T) {
		e := startProbe(t, func(string) error { time.Sleep(5 * tickEvery); return nil }, func(c *Config) { c.Workers = 2 })
		for _, w := range e.workers {
			c := Call{Request: core.Request{Key: keyOf(w, "probe", 0)}}
			synctest.Wait()
			if err := e.Tell(t.Context(), c); err != nil { // run by the first loop
				t.Fatal(err)
			}
			mustAsk(t, e, c)
			synctest.Wait()
			mustAsk(t, e, c) // run by its caller
		}
	})
}

// callInChain makes calls to a worker. With each call, member b sends a message. For each answer,
// answered gets a function that makes the next call.
func callInChain(w *worker, calls int, method string, answered func(next func())) {
	var call func(n int)
	call = func(n int) {
		if n > calls {
			return
		}
		r := core.Request{Key: keyOf(w, "probe", n), Method: method}
		queueAsk(w, uint64(n), r)
		w.Start(Call{Request: r}, time.Minute, func(core.Result) { answered(func() { call(n + 1) }) })
		w.rouse()
	}
	call(1)
}

// Messages wait for the next calls of callers, at most yieldsMost times and for gatherMost.
func TestMessagesWaitForNextCalls(t *testing.T) {
	for method, want := range map[string]string{"quick": "[[1 2 3 4 5 6 7 8 9] [10 11]]", "slow": "[[1] [2] [3] [4] [5] [6] [7] [8] [9] [10] [11]]"} {
		for worker := range 2 {
			virtualtime.Test(t, func(t *testing.T) {
				e, frames := startAnswering(t)
				callInChain(e.workers[worker], 11, method, func(next func()) { next() })
				time.Sleep(time.Second)
				if got := fmt.Sprint(frames()); got != want {
					t.Errorf("with %s handlers at worker %d, the answers have left as %s, want %s", method, worker, got, want)
				}
			})
		}
	}
}

// A caller gets the processor before the messages leave. Go's scheduler does so most of the time.
func TestCallersRunBeforeMessagesLeave(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	virtualtime.Test(t, func(t *testing.T) {
		e, frames := startAnswering(t)
		for range 100 {
			before := len(frames())
			callInChain(e.workers[0], 2, "quick", func(next func()) { go next() })
			if len(frames()) == before+1 {
				return
			}
		}
		t.Errorf("the answers have left as %v", frames())
	})
}

// An input for the second worker wakes the first loop. If that one cannot borrow the second
// worker, it has to wake it, also in the middle of a round.
func TestSecondOfAPairNeedsNoTick(t *testing.T) {
	virtualtime.Test(t, func(t *testing.T) { // time stands still, so no tick helps
		e, frames := startAnswering(t)
		first, second := e.workers[0], e.workers[1]
		second.turn.Lock()
		answers := 0
		callInChain(first, 3, "quick", func(next func()) {
			if answers++; answers == 2 { // the first loop has tried to borrow by now
				queueAsk(second, 9, core.Request{Key: keyOf(second, "probe", 0)})
				second.rouse()
			}
			next()
		})
		synctest.Wait()
		second.turn.Unlock()
		if got := fmt.Sprint(frames()); got != "[[1 2 3] [9]]" {
			t.Errorf("the answers have left as %s", got)
		}
	})
}

// A round ends early if either worker gets many inputs. The gathered messages leave first, in a
// frame of their own.
func TestCrowdEndsARoundOfAPair(t *testing.T) {
	for worker, inputs := range []int{wire.Most, fewInputs} {
		virtualtime.Test(t, func(t *testing.T) {
			e, frames := startAnswering(t)
			w := e.workers[worker]
			callInChain(e.workers[1], 1, "quick", func(func()) {
				for i := range inputs {
					queueAsk(w, uint64(i+2), core.Request{Key: keyOf(w, "probe", i)})
				}
				w.rouse()
			})
			if got := frames(); len(got) != 2 || len(got[0]) != 1 || len(got[1]) != inputs {
				t.Errorf("with many inputs at worker %d, the answers have left as %v", worker, got)
			}
		})
	}
}
