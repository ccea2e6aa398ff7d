package core

import (
	"slices"
	"testing"
	"time"

	"chainmail/engine/protocol"
)

// crowd returns the cores of member a, which knows a placement of a to f and stallMembers others.
func crowd(cfg Config, shards int, stage protocol.Stage, base, next string) []*Core {
	cfg.Self, cfg.Incarnation = "a", 1
	cores := newShards(cfg, shards, 0, nil)
	for _, c := range cores {
		c.Step(0, &PlacementChanged{Placement: stallPlacement(2, stage, base, next, "")}, nil)
	}
	return cores
}

// asked has member b send a message for a key, and returns the code of the answer, if there is one
// already.
func asked(c *Core, id uint64, version uint64, pass bool) (code protocol.Code, answered bool) {
	m := protocol.Message{From: "b", FromInc: 2, To: "a", Version: version,
		Body: &protocol.Ask{ID: id, Request: protocol.Request{Key: protocol.Key{Type: "t", Name: "busy"}}, Pass: pass, Deadline: 1000 * ms}}
	for _, x := range c.Step(0, &Recv{m}, nil) {
		if x, ok := x.(*Send); ok && x.Msg.Body.Kind() == protocol.KindAnswer {
			return x.Msg.Body.(*protocol.Answer).Result.Code, true
		}
	}
	return 0, false
}

// TestBusyKeyHasTheRoomOfItsMember sends messages for one key, which must wait for a placement or
// are passed on. The key may have all capacity of the member, and the other shards then have none.
// When the messages are over, the capacity is free again.
func TestBusyKeyHasTheRoomOfItsMember(t *testing.T) {
	const held = 100
	for _, x := range []struct {
		what    string
		maximum int
		version uint64
		pass    bool
	}{{"wait for a placement", maxParked, 3, false}, {"are passed on", held, 2, true}} {
		cores := crowd(Config{Limits: protocol.Limits{Queued: held}}, 16, protocol.Stable, "cde", "cde")
		for i := range x.maximum {
			if code, answered := asked(cores[5], uint64(i+1), x.version, x.pass); answered {
				t.Fatalf("%d messages %s, and the next one is answered with %s", i, x.what, code)
			}
		}
		for _, shard := range []int{5, 6} {
			if code, _ := asked(cores[shard], 1<<20, x.version, x.pass); code != protocol.CodeOverloaded {
				t.Errorf("%d messages %s, and shard %d answers the next one with %s", x.maximum, x.what, shard, code)
			}
		}
		for _, c := range cores {
			for now := protocol.Time(1000 * ms); now < 1500*ms; now += 10 * ms {
				c.Step(now, &Tick{}, nil)
			}
		}
		if a, b := cores[0].env.total.parked.permits.taken.Load(), cores[0].env.total.relays.taken.Load(); a != 0 || b != 0 {
			t.Errorf("%d and %d permits are still taken", a, b)
		}
	}
}

// TestSlowTransfersGoOn checks that a member may pull again after a while, however low the rate is.
func TestSlowTransfersGoOn(t *testing.T) {
	const shards, rate = 16, 160
	c := crowd(Config{}, shards, protocol.Stable, "a", "a")[0]
	c.cluster.placement.Rate = rate
	c.receiver.mayPull()
	c.receiver.credit.chargeBytes(10 * rate)
	began := c.env.now
	for !c.receiver.mayPull() {
		c.env.now += 10 * ms
		if c.env.now-began > 60_000*ms {
			t.Fatal("the bytes of 10 seconds are not over after a minute")
		}
	}
	if took := time.Duration(c.env.now - began); took < 9*time.Second || took > 11*time.Second {
		t.Errorf("the bytes of 10 seconds took %s", took)
	}
}

// TestShardsUseTheWholeRate lets some shards pull as fast as they may. Together they must reach the rate
// and not exceed it, and each one must get at least its part.
func TestShardsUseTheWholeRate(t *testing.T) {
	const rate, seconds, size = 1 << 20, 200, 256 << 10
	answer := []protocol.SentCopy{{Has: true, Pages: []protocol.Page{{Data: make([]byte, size)}}}}
	for busy := 1; busy <= protocol.Shards; busy++ {
		cores := crowd(Config{}, protocol.Shards, protocol.Stable, "a", "a")
		all, each := 0, make([]int, busy)
		for now := protocol.Time(0); now < seconds*1000*ms; now += 10 * ms {
			for i, c := range cores {
				c.cluster.placement.Rate = rate
				c.Step(now, &Tick{}, nil)
				for i < busy && c.receiver.mayPull() {
					c.receiver.credit.charge(answer)
					all, each[i] = all+size, each[i]+size
				}
			}
		}
		const minimum, maximum = rate * seconds * 98 / 100, rate * seconds * 102 / 100
		if all < minimum || all > maximum || slices.Min(each) < minimum/protocol.Shards {
			t.Errorf("%d shards have pulled %d bytes, want %d to %d; each one: %v", busy, all, minimum, maximum, each)
		}
	}
}

// The sources of a joining member never answer. A shard limits its pulls, but asks each of them.
func TestPullsInFlightAreLimited(t *testing.T) {
	const maxPulls = 2
	c := newShards(Config{Self: "a", Incarnation: 1}, 1, 0, nil)[0]
	var in Input = &PlacementChanged{Placement: stallPlacement(2, protocol.Switch, "bcd", "abcd", "")}
	asked := map[string]bool{}
	for now := protocol.Time(0); now < 3*stallTimeout; now += 10 * ms {
		for _, x := range c.Step(now, in, nil) {
			if x, ok := x.(*Send); ok && x.Msg.Body.Kind() == protocol.KindCopyRanges {
				asked[x.Msg.To] = true
			}
		}
		got := 0
		for _, src := range c.receiver.step.sources {
			if c.cluster.isAwaited(&src.bulkPull) {
				got++
			}
		}
		if got > maxPulls {
			t.Fatalf("got %d pulls in flight, want at most %d", got, maxPulls)
		}
		in = &Tick{}
	}
	if len(asked) != 3 {
		t.Errorf("got pulls to %v, want b, c and d", asked)
	}
}

// Requests leave the inbox when a core takes them. Thousands of large ones could then wait outside the budget.
func TestWaitingRequestsStayInTheBudget(t *testing.T) {
	const bytes = 1000
	s := newScene(3, func(string) *contents { return manyCopies(1) })
	a, key := s.cores["a"], protocol.Key{Type: "t", Name: "k0"}
	total := a.env.total
	total.Parked.SetLimit(3 * bytes)
	total.ColdWrites.SetLimit(bytes)
	check := func(what string, wantParked, wantCold int) {
		t.Helper()
		if parked, cold := total.Parked.Used(), total.ColdWrites.Used(); parked != wantParked || cold != wantCold {
			t.Errorf("%s: got %d parked and %d cold bytes, want %d and %d", what, parked, cold, wantParked, wantCold)
		}
	}
	ask := &protocol.Ask{ID: 1, Request: protocol.Request{Key: key, Body: make([]byte, bytes)}, Deadline: 10 * ms}
	accept := &protocol.Accept{Op: 1, Key: key, Stamp: writtenBy("b", 2, 1).Stamp, Pages: []protocol.Page{{Data: ask.Body}}}
	for _, b := range []protocol.Body{ask, accept, accept, accept} {
		a.Step(0, &Recv{protocol.Message{From: "b", FromInc: 2, To: "a", Version: 5, Body: b}}, nil)
	}
	check("without a placement", 3*bytes, 0)
	a.Step(20*ms, &Tick{}, nil)
	check("after the call's deadline", 2*bytes, 0)
	a.Step(20*ms, &PlacementChanged{Placement: s.placement(1, 5, 0, protocol.Stable, "abc", "abc", "", nil)}, nil)
	a.Step(30*ms, &Tick{}, nil)
	check("while the copy is loaded", 0, bytes)
	a.Step(30*ms, &Loaded{Copy: protocol.StoredCopy{Key: key}}, nil)
	check("at the end", 0, 0)
	if parked, loading := total.parked.permits.taken.Load(), total.loading.permits.taken.Load(); parked != 0 || loading != 0 {
		t.Errorf("got %d and %d permits that are still taken", parked, loading)
	}
}
