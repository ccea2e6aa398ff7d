package engine

import (
	"context"
	"testing"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
)

// Callers' messages go before all transfers that are queued, except the one under way. All
// transfers are handled in the end.
func TestCallersGoBeforeTransfers(t *testing.T) {
	for name, body := range map[string]func() protocol.Body{
		"offers": func() protocol.Body { return &protocol.Offered{} },
		"copy":   func() protocol.Body { return &protocol.Pulled{Mode: protocol.PullCopy} },
		"switch": func() protocol.Body { return &protocol.Pulled{Mode: protocol.PullSwitch} },
		"refill": func() protocol.Body { return &protocol.Pulled{Mode: protocol.PullRefill} },
	} {
		t.Run(name, func(t *testing.T) { callersGoBefore(t, body) })
	}
}

func callersGoBefore(t *testing.T, body func() protocol.Body) {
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
		if err := e.Do(context.Background(), 0, func(*core.Core) { n = left(e) }); err != nil || time.Now().After(end) {
			t.Fatalf("%d messages are left: %v", n, err)
		}
	}
	if waiting < many-1 {
		t.Errorf("the call had to wait for %d of %d messages", many-waiting, many)
	}
}

// All callers may use one key. The other workers must slow their transfers down too.
func TestAllWorkersNoticeCallers(t *testing.T) {
	e := &Engine{cores: core.NewShards(core.Config{}, protocol.Shards, 0, newMemory(0), protocol.Saved{})}
	serving, other := newWorker(e, 0, 2), newWorker(e, 1, 2)
	if other.noteForeground(nil); other.transfers.busy || other.ticks.busy {
		t.Error("a worker is busy without callers")
	}
	serving.noteForeground([]item{{in: &core.Call{}}})
	if other.noteForeground(nil); !other.transfers.busy || !other.ticks.busy {
		t.Error("a worker does not notice the callers of another one")
	}
	other.transfers.busy = false
	if other.noteForeground(nil); other.transfers.busy {
		t.Error("a worker notices the same callers twice")
	}
}

// Transfers rest less while keys have no replica to spare, and a switch then does not rest.
func TestRestsFollowTheRisk(t *testing.T) {
	for name, x := range map[string]struct {
		edit         func(v *protocol.Placement)
		copy, change time.Duration
	}{
		"all is well": {func(*protocol.Placement) {}, throttleFactor, throttleFactor},
		"a stranger is down": {func(v *protocol.Placement) {
			v.Members = append(v.Members, protocol.MemberInfo{ID: "z", Down: true})
		}, throttleFactor, throttleFactor},
		"a member is down": {func(v *protocol.Placement) { v.Members[1].Down = true }, repairThrottleFactor, 0},
		"a member refills": {func(v *protocol.Placement) { v.Members[1].Refilling = true }, repairThrottleFactor, 0},
		"two replicas":     {func(v *protocol.Placement) { v.Replicas["t"] = 2 }, repairThrottleFactor, 0},
		"two members":      {func(v *protocol.Placement) { v.Base = v.Base[:2] }, repairThrottleFactor, 0},
	} {
		v := placement("a", "b", "c")
		x.edit(v)
		c := core.NewShards(core.Config{Self: "a", Incarnation: 7}, 1, 0, newMemory(0), protocol.Saved{})[0]
		c.Step(0, &core.PlacementChanged{Placement: v}, nil)
		for b, want := range map[protocol.Body]time.Duration{
			&protocol.Pull{Mode: protocol.PullCopy}: x.copy, &protocol.Pulled{Mode: protocol.PullSwitch}: x.change,
			&protocol.Pull{Mode: protocol.PullRefill}: repairThrottleFactor, &protocol.Offer{}: repairThrottleFactor,
		} {
			if got := throttleAfter(b, c.Fragile()); got != want || !isTransfer(b) {
				t.Errorf("%s: the rest after %+v is %d times its duration, want %d", name, b, got, want)
			}
		}
	}
	if isTransfer(&protocol.Pull{One: true}) || isTransfer(&protocol.Pulled{One: true}) {
		t.Error("the pull of a single key waits behind transfers")
	}
}
