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
	}, oneWorker)
	mustAsk(t, e, probe("first"))
	at, goOn := make(chan struct{}), make(chan struct{})
	go e.Do(context.Background(), 0, func(*core.Core) { close(at); <-goOn })
	<-at
	for range many {
		if len(e.Deliver([]core.Message{{From: "b", To: "a", Body: body()}}, false)) > 0 {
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
	e := &Engine{cores: core.NewShards(core.Config{}, core.Shards, 0, newMemory(0), core.Saved{})}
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
		edit         func(v *core.Placement)
		copy, change time.Duration
	}{
		"all is well": {func(*core.Placement) {}, throttleFactor, throttleFactor},
		"a stranger is down": {func(v *core.Placement) {
			v.Members = append(v.Members, core.MemberInfo{ID: "z", Down: true})
		}, throttleFactor, throttleFactor},
		"a member is down": {func(v *core.Placement) { v.Members[1].Down = true }, repairThrottleFactor, 0},
		"a member refills": {func(v *core.Placement) { v.Members[1].Refilling = true }, repairThrottleFactor, 0},
		"two replicas":     {func(v *core.Placement) { v.Replicas["t"] = 2 }, repairThrottleFactor, 0},
		"two members":      {func(v *core.Placement) { v.Base = v.Base[:2] }, repairThrottleFactor, 0},
	} {
		v := placement("a", "b", "c")
		x.edit(v)
		c := core.NewShards(core.Config{Self: "a", Incarnation: 7}, 1, 0, newMemory(0), core.Saved{})[0]
		c.Step(0, &core.PlacementChanged{Placement: v}, nil)
		for b, want := range map[core.Body]time.Duration{
			&core.Pull{Mode: core.PullCopy}: x.copy, &core.Pulled{Mode: core.PullSwitch}: x.change,
			&core.Pull{Mode: core.PullRefill}: repairThrottleFactor, &core.Offer{}: repairThrottleFactor,
		} {
			if got := throttleAfter(b, c.Fragile()); got != want || !isTransfer(b) {
				t.Errorf("%s: the rest after %+v is %d times its duration, want %d", name, b, got, want)
			}
		}
	}
	if isTransfer(&core.Pull{One: true}) || isTransfer(&core.Pulled{One: true}) {
		t.Error("the pull of a single key waits behind transfers")
	}
}
