package engine

import (
	"fmt"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/testenv"
)

// keyOf returns a key that a worker is responsible for.
func keyOf(w *worker, typ string, n int) protocol.Key {
	for i := 0; ; i++ {
		k := protocol.Key{Type: typ, Name: fmt.Sprint("k", n, ".", i)}
		if is, _ := w.workerOf(&core.Call{Request: protocol.Request{Key: k}}); is == w {
			return k
		}
	}
}

// queueAsk queues a message of member b without waking a loop.
func queueAsk(w *worker, id uint64, r protocol.Request) {
	shard := protocol.ShardOf(r.Key, protocol.Shards)
	m := protocol.Message{From: "b", To: "a", Version: 1, Shard: uint8(shard),
		Body: &protocol.Ask{ID: id, Request: r, Deadline: w.Now().Add(time.Minute)}}
	w.in.put(item{in: &core.Recv{Msg: m}, shards: 1 << shard})
}

// startAnswering starts a member with two workers and a kind "probe". Its method "exit" ends its
// goroutine. frames returns the IDs of the answers in each frame that the member has sent.
func startAnswering(t *testing.T) (e *Engine, frames func() [][]uint64) {
	var mu sync.Mutex
	var sent [][]uint64
	e = startProbe(t, func(method string) error {
		if method == "exit" {
			runtime.Goexit()
		}
		return nil
	}, func(c *Config) {
		c.Workers = 2
		c.Cluster.(*cluster).send = func(ms []protocol.Message, _ protocol.Time, _ bool) {
			var ids []uint64
			for _, m := range ms {
				ids = append(ids, m.Body.(*protocol.Answer).ID)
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

// The answers that a worker has batched must be sent even if the next handler ends its goroutine.
func TestBatchIsSentAfterGoexit(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		e, frames := startAnswering(t)
		w := e.workers[0]
		queueAsk(w, 1, protocol.Request{Key: keyOf(w, "probe", 0)})
		queueAsk(w, 2, protocol.Request{Key: keyOf(w, "probe", 1), Method: "exit"})
		w.in.wakeLoop()
		time.Sleep(tickEvery)
		if got, want := fmt.Sprint(frames()), "[[1]]"; got != want {
			t.Errorf("got frames %s, want %s", got, want)
		}
	})
}

// Whichever goroutine runs a handler, the loops wait for it without stopping virtual time.
func TestHandlerSleepsInVirtualTime(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		e := startProbe(t, func(string) error { time.Sleep(5 * tickEvery); return nil }, func(c *Config) { c.Workers = 2 })
		for _, w := range e.workers {
			c := protocol.Request{Key: keyOf(w, "probe", 0)}
			synctest.Wait()
			if err := tell(t.Context(), e, c); err != nil { // run by the loop
				t.Fatal(err)
			}
			mustAsk(t, e, c)
			synctest.Wait()
			mustAsk(t, e, c) // run by its caller
		}
	})
}
