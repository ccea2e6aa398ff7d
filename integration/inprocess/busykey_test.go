package inprocess

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
	"chainmail/rpc"
)

type busyMeter struct{ Used int }

var busyMeters = actor.NewType("meter", actor.Options[busyMeter]{})

// busyUse counts a call, and answers with the given number of bytes. Its outcome has them too.
var busyUse = actor.Handle(busyMeters, "use", func(_ context.Context, m *busyMeter, answerBytes int) ([]byte, error) {
	m.Used++
	return make([]byte, answerBytes), nil
})

var busyUsed = actor.Handle(busyMeters, "used", func(_ context.Context, m *busyMeter, _ actor.None) (int, error) { return m.Used, nil })

// busyKeys is some keys of which each call has its own idempotency key, and so leaves a record.
type busyKeys struct{ members, keys, calls, answerBytes int }

func (b busyKeys) String() string {
	return fmt.Sprintf("members=%d,keys=%d,calls=%d,answer=%d", b.members, b.keys, b.calls, b.answerBytes)
}

func (b busyKeys) start(t *testing.T, latency time.Duration) *chainmailtest.Cluster {
	c := chainmailtest.New(t, chainmailtest.Options{
		Members: b.members, Types: []actor.Registered{busyMeters}, Durable: true, Latency: latency,
	})
	b.callAll(t, c, 0, b.calls)
	time.Sleep(10 * time.Second)
	return c
}

func (b busyKeys) call(t *testing.T, c *chainmailtest.Cluster, n int) {
	if _, err := busyUse.Ask(t.Context(), c, fmt.Sprint(n%b.keys), b.answerBytes, rpc.WithIdempotencyKey(fmt.Sprint(n))); err != nil {
		t.Error(err)
	}
}

// callAll makes the calls with the numbers in [from, to).
func (b busyKeys) callAll(t *testing.T, c *chainmailtest.Cluster, from, to int) {
	const callers = 50
	var wg sync.WaitGroup
	for first := range callers {
		wg.Go(func() {
			for n := from + first; n < to && !t.Failed(); n += callers {
				b.call(t, c, n)
			}
		})
	}
	wg.Wait()
}

// A list of all records would take 300 bytes for each.
func TestRestartCostsWhatWasMissed(t *testing.T) {
	testenv.SkipIfShort(t)
	testenv.SkipIfRace(t)
	const missed, maxBytesPerCall = 200, 3 << 10
	cases := []busyKeys{{members: 3, keys: 1, calls: 4000}}
	if testenv.Soak {
		cases = []busyKeys{{members: 3, keys: 1, calls: 30_000}, {members: 5, keys: 4, calls: 12_000}}
	}
	for _, b := range cases {
		testenv.VirtualTime(t, func(t *testing.T) {
			c := b.start(t, 0)
			sentBytes := func() (sum int64) {
				for i := range c.Len() {
					sent, _ := c.Traffic(i)
					sum += sent
				}
				return sum
			}
			restartAfter := func(calls int) (bytes int64) {
				replica := 0
				for id := must(c.Any().Admin().Locate("meter", "0")).Replicas[1]; c.Node(replica).ID() != id; {
					replica++
				}
				c.Stop(replica)
				b.callAll(t, c, b.calls, b.calls+calls)
				time.Sleep(5 * time.Second)
				before := sentBytes()
				c.Restart(replica)
				c.Settle()
				time.Sleep(10 * time.Second)
				return sentBytes() - before
			}
			idle, busy := restartAfter(0), restartAfter(missed)
			t.Logf("%s: a restart costs %d bytes, and %d after %d missed calls", b, idle, busy, missed)
			if busy-idle > missed*maxBytesPerCall {
				t.Errorf("%s: got %d bytes for each missed call, want at most %d", b, (busy-idle)/missed, maxBytesPerCall)
			}
		})
	}
}

// If the records of a busy key moved in the switch stage, that would take a round trip for every 30 of them.
func TestBusyKeyMovesInBulk(t *testing.T) {
	testenv.SkipUnlessSoak(t)
	const maxSwitchTime = time.Second
	for _, b := range []busyKeys{
		{members: 3, keys: 1, calls: 30_000},
		{members: 5, keys: 4, calls: 12_000},
		{members: 3, keys: 2, calls: 1500, answerBytes: 5 << 10}, // the store keeps the pages of such a record apart
	} {
		testenv.VirtualTime(t, func(t *testing.T) {
			c := b.start(t, time.Millisecond)
			added := c.Node(c.Standby(1)[0]).ID()
			var isDone atomic.Bool
			var load sync.WaitGroup
			calls := b.calls
			load.Go(func() {
				for ; !isDone.Load(); calls++ {
					b.call(t, c, calls)
				}
			})
			co := c.Node(1).Coordinator()
			change := must(co.Submit(t.Context(), admin.ChangeRequest{Add: []string{added}, Remove: []string{c.Node(0).ID()}}))
			var inAll, inSwitch time.Duration
			for change.Outcome != admin.Done && inAll < time.Minute {
				began := time.Now()
				time.Sleep(time.Millisecond)
				p := must(co.Progress(t.Context(), change.ID))
				change = p.Change
				inAll += time.Since(began)
				if p.Stage == "switch" {
					inSwitch += time.Since(began)
				}
			}
			isDone.Store(true)
			load.Wait()
			t.Logf("%s: the steps take %v, with %v in the switch stage and %d calls", b, inAll, inSwitch, calls-b.calls)
			if change.Outcome != admin.Done || inSwitch > maxSwitchTime {
				t.Errorf("%s: got %q after %v in the switch stage, want done after at most %v", b, change.Outcome, inSwitch, maxSwitchTime)
			}

			// Each repeat must find its outcome.
			c.Settle()
			b.callAll(t, c, 0, 1000)
			b.callAll(t, c, b.calls, calls)
			used := 0
			for k := range b.keys {
				used += must(busyUsed.Ask(t.Context(), c, fmt.Sprint(k), actor.None{}))
			}
			if used != calls {
				t.Errorf("%s: got %d runs of %d calls", b, used, calls)
			}
		})
	}
}
