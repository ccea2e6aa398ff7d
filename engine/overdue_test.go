package engine

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/test/testenv"
)

// TestManyDeadlines lets many calls expire at the same instant. The core answers only some of them
// in one step. All must soon learn why they failed, which only the core knows.
func TestManyDeadlines(t *testing.T) {
	testenv.VirtualTime(t, func(t *testing.T) {
		e := newGroup().start(t, "a", nil)
		ctx, done := context.WithTimeout(t.Context(), time.Second)
		defer done()
		var wg sync.WaitGroup
		var untold atomic.Int64
		for range 10_000 {
			wg.Go(func() {
				r, err := e.Ask(ctx, protocol.Request{Key: protocol.Key{Type: kinds.Counter, Name: "k"}, Method: kinds.Get})
				if err != nil || !strings.Contains(r.Text, "no placement") {
					untold.Add(1)
				}
			})
		}
		wg.Wait()
		if n := untold.Load(); n > 0 {
			t.Errorf("%d callers were not told why they got no answer", n)
		}
		e.Close()
	})
}
