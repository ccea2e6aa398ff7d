package engine

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/test/testenv"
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
