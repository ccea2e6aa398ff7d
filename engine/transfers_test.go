package engine

import (
	"context"
	"testing"
	"time"

	"chainmail/engine/core"
)

// Callers' messages go before all transfers that are queued, except the one under way. All
// transfers are handled in the end.
func TestCallersGoBeforeTransfers(t *testing.T) {
	for name, body := range map[string]func() core.Body{
		"offers": func() core.Body { return &core.Offered{} },
		"copy":   func() core.Body { return &core.Pulled{Mode: core.PullCopy} },
		"switch": func() core.Body { return &core.Pulled{Mode: core.PullSwitch} },
		"refill": func() core.Body { return &core.Pulled{Mode: core.PullRefill} },
	} {
		t.Run(name, func(t *testing.T) { callersGoBefore(t, body) })
	}
}

func callersGoBefore(t *testing.T, body func() core.Body) {
	const many = 100
	left := func(e *Engine) int { // in the core's turn
		e.workers[0].transfers.mu.Lock()
		defer e.workers[0].transfers.mu.Unlock()
		return len(e.workers[0].transfers.batch) + len(e.workers[0].transfers.items)
	}
	var e *Engine
	waiting := 0
	e = startProbe(t, func(method string) error {
		if method == "late" {
			waiting = left(e)
		}
		return nil
	}, nil)
	mustAsk(t, e, probe("first"))
	at, goOn := make(chan struct{}), make(chan struct{})
	go e.Do(context.Background(), 0, func(*core.Core) { close(at); <-goOn })
	<-at
	for range many {
		if len(e.Deliver([]core.Message{{From: "b", To: "a", Body: body()}}, false)) > 0 {
			t.Fatal("a message is refused")
		}
	}
	if err := e.Tell(context.Background(), probe("late")); err != nil {
		t.Fatal(err)
	}
	close(goOn)
	for end, n := time.Now().Add(30*time.Second), 1; n > 0; {
		if err := e.Do(context.Background(), 0, func(*core.Core) { n = left(e) }); err != nil || time.Now().After(end) {
			t.Fatalf("%d messages are left: %v", n, err)
		}
	}
	if waiting < many-1 {
		t.Errorf("the call had to wait for %d of %d messages", many-waiting, many)
	}
}
