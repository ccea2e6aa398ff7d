//go:build !race

// The race detector makes the runtime allocate more.

package inprocess

import (
	"context"
	"errors"
	"fmt"
	"math"
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"chainmail"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
	"chainmail/workflow"
)

// cost is the work that a call causes on three durable members.
type cost struct {
	rounds      float64 // synced writes of each replica
	messages    float64 // frames between the members, without heartbeats and Raft
	allocations float64 // the median, on all members, including those of the test kit's network
}

// TestCostsOfCalls fails if a kind of call has become more expensive. When one has become cheaper,
// lower its numbers. The caller is on the owner of the key. Allocations, and the messages of
// concurrent work, vary with the order of goroutines, so their ceilings are a tenth above the usual values.
func TestCostsOfCalls(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1)) // as in testing.AllocsPerRun
	testenv.VirtualTime(t, func(t *testing.T) {
		flow := workflow.New("flow", threeSteps, workflow.Options{})
		c := chainmailtest.New(t, chainmailtest.Options{Durable: true, Latency: costLatency, Types: []actor.Registered{flow}})
		ctx := t.Context()
		get := func(key string) error {
			_, _, err := c.Node(0).KV().Get(ctx, key)
			return err
		}
		miss := func(key string) error {
			if err := get(key); !errors.Is(err, rpc.ErrNotFound) {
				return fmt.Errorf("got %v, want ErrNotFound", err)
			}
			return nil
		}
		put := func(key string) error {
			_, err := c.Node(0).KV().Put(ctx, key, []byte("value"))
			return err
		}
		putOnce := func(key string) error {
			_, err := c.Node(0).KV().Put(ctx, key, []byte("value"), rpc.WithIdempotencyKey("once"))
			return err
		}
		run := func(id string) error {
			_, err := flow.Run(ctx, c.Node(0), id, 0)
			return err
		}
		keys := keysOwnedBy(c, 0, "kv")
		for _, row := range []struct {
			name    string
			call    func(key string) error
			ceiling cost
			keys    []string
			isCold  bool
		}{
			{"read of a missing key", miss, cost{0, 4, 140}, keys, false},
			{"first write", put, cost{2, 8, 400}, keys, false},
			{"hot write", put, cost{1, 4, 210}, keys, false},
			{"hot read", get, cost{0, 4, 95}, keys, false},
			{"cold read", get, cost{0, 4, 110}, keys, true},
			{"cold write", put, cost{2, 10, 455}, keys, true},
			{"write with an idempotency key", putOnce, cost{1, 4, 230}, keys, false},
			{"workflow of three steps", run, cost{5, 34, 2130}, keysOwnedBy(c, 0, "flow"), false},
		} {
			if row.isCold {
				c.Restart(0)
				c.Settle()
			}
			got := measureCost(t, c, row.keys, row.call)
			t.Logf("%s: %+v", row.name, got)
			want := row.ceiling
			if got.rounds > want.rounds || got.messages > want.messages || got.allocations > want.allocations {
				t.Errorf("%s: got %+v, want at most %+v", row.name, got, want)
			}
			if got.rounds < want.rounds/2 || got.messages < want.messages/2 {
				t.Errorf("%s: got %+v, want at least half of %+v; check the metrics, or lower the ceiling", row.name, got, want)
			}
		}
	})
}

// TestCostsUnderLoad fails if calls that are in flight together share fewer frames or syncs than they did.
// The members have the defaults for two processors. In virtual time, the callers stay in step, so batches are
// twice as large as in the row durable/256. With two workers, a put takes 0.18 frames and 0.057 syncs.
func TestCostsUnderLoad(t *testing.T) {
	const inFlight, putsEach, maxFrames, maxSyncs = 256, 20, 0.16, 0.048
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(2))
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Durable: true, Latency: costLatency,
			Config: func(_ int, c *chainmail.Config) { c.Workers = 0 }})
		putAll := func(puts int) {
			var wg sync.WaitGroup
			for caller := range inFlight {
				wg.Go(func() {
					for range puts {
						must(c.Node(0).KV().Put(t.Context(), fmt.Sprint(caller), nil))
					}
				})
			}
			wg.Wait()
		}
		putAll(1)
		before := totalCost(c)
		putAll(putsEach)
		after := totalCost(c)
		frames := (after.messages - before.messages) / (inFlight * putsEach)
		syncs := float64(c.Len()) * (after.rounds - before.rounds) / (inFlight * putsEach)
		t.Logf("%.3f frames and %.3f syncs", frames, syncs)
		if frames > maxFrames || syncs > maxSyncs {
			t.Errorf("got %.3f frames and %.3f syncs for each put, want at most %v and %v", frames, syncs, maxFrames, maxSyncs)
		}
	})
}

// costLatency separates the rounds of a call in virtual time, so that they share no write or frame.
const costLatency = 10 * time.Microsecond

func threeSteps(ctx workflow.Context, n int) (_ int, err error) {
	for i := 0; i < 3 && err == nil; i++ {
		n, err = workflow.Step(ctx, fmt.Sprint(i), func(context.Context) (int, error) { return i, nil })
	}
	return n, err
}

// measureCost calls each key once, and returns the rounded mean of their costs.
func measureCost(t *testing.T, c *chainmailtest.Cluster, keys []string, call func(key string) error) cost {
	var from, to runtime.MemStats
	var allocations []uint64
	before := totalCost(c)
	for _, key := range keys {
		runtime.ReadMemStats(&from)
		if err := call(key); err != nil {
			t.Fatal(err)
		}
		time.Sleep(20 * costLatency) // some rounds follow the answer
		runtime.ReadMemStats(&to)
		allocations = append(allocations, to.Mallocs-from.Mallocs)
	}
	// Background work, such as that of Raft's random timers, is counted with the calls that it interrupts.
	slices.Sort(allocations)
	after := totalCost(c)
	mean := func(sum float64) float64 { return math.Round(sum / float64(len(keys))) }
	return cost{mean(after.rounds - before.rounds), mean(after.messages - before.messages), float64(allocations[len(keys)/2])}
}

// totalCost returns the rounds and messages since the members have started.
func totalCost(c *chainmailtest.Cluster) (sum cost) {
	for i := range c.Len() {
		for _, m := range c.Node(i).Admin().Metrics() {
			lane := m.Labels["lane"]
			isEngineLane := lane == "messages" || lane == "replication" || lane == "bulk"
			switch {
			case m.Name == "chainmail_store_writes_total":
				sum.rounds += m.Value / float64(c.Len())
			case m.Name == "chainmail_transport_frames_total" && m.Labels["direction"] == "out" && isEngineLane:
				sum.messages += m.Value
			}
		}
	}
	return sum
}
