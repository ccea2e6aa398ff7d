package core

import (
	"cmp"
	"flag"
	"slices"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/test/testenv"
	"chainmail/ring"
)

var shardKeys = flag.Int("shard-keys", 6000, "keys of one shard in TestTransfersAreNotBoundByRoundTrips")

// distantScene has one shard of each member, on rings of the real size and with the real ticks.
type distantScene struct {
	*scene
	reports map[protocol.Reported]bool // of d
}

var realRing = ring.Params{Hash: ring.HashV1, VNodes: 256}

// copiesOn returns the copies that a member holds on a ring with three replicas.
func copiesOn(members, id string, all *contents) *contents {
	var ms []ring.Member
	for _, m := range members {
		ms = append(ms, ring.Member{ID: string(m), Weight: 1})
	}
	r, _ := ring.New(realRing, ms)
	isElsewhere := func(c protocol.StoredCopy) bool { return !slices.Contains(r.Replicas(c.Key.Token(), 3), id) }
	return &contents{Copies: slices.DeleteFunc(slices.Clone(all.Copies), isElsewhere)}
}

// newDistantScene starts the members a to e.
func newDistantScene(saved func(id string) *contents) distantScene {
	s := distantScene{newScene(5, saved), map[protocol.Reported]bool{}}
	for _, c := range s.cores {
		c.env.shards = protocol.Shards
		c.env.cfg.Sizes = c.env.cfg.Sizes.divide(protocol.Shards)
		c.handover.resumed = false
	}
	s.on = func(id string, x Effect) {
		if r, ok := x.(*Report); ok && id == "d" {
			s.reports[r.What] = true
		}
	}
	return s
}

// enter makes all members adopt a placement with three replicas, and build their sums. Member c is leaving.
func (s distantScene) enter(version uint64, stage protocol.Stage, base, next string) {
	v := s.placement(version, version, 6, stage, base, next, "", map[string]int{"": 3})
	v.Ring = realRing
	v.Members[2].Leaving = true
	for _, id := range s.ids {
		s.step(id, s.now, &PlacementChanged{Placement: v})
		for c := s.cores[id]; !c.copies.sums.isBuilt; {
			c.copies.buildSums(c.cluster)
		}
	}
}

// timeUntil runs the members with a round trip between any two, and returns when a condition holds.
func (s distantScene) timeUntil(t *testing.T, roundTrip protocol.Time, isDone func() bool) protocol.Time {
	t.Helper()
	began := s.now
	arriving := map[protocol.Time][]protocol.Message{}
	for ; !isDone(); s.now += 5 * ms {
		if s.now-began > 60_000*ms {
			t.Fatal("got no end within a minute")
		}
		for _, id := range s.ids {
			if s.now%(10*ms) == 0 {
				s.step(id, s.now, &Tick{})
			}
		}
		for len(s.queue)+len(arriving[s.now]) > 0 {
			arriving[s.now+roundTrip/2] = append(arriving[s.now+roundTrip/2], s.queue...)
			s.queue = nil
			due := arriving[s.now]
			delete(arriving, s.now)
			for _, m := range due {
				s.step(m.To, s.now, &Recv{m})
			}
		}
	}
	return s.now - began
}

// rewrite writes a newer state of every nth key. Only the given members get it, if they hold the key.
func (s distantScene) rewrite(holders string, copies *contents, nth int) {
	for i := 0; i < len(copies.Copies); i += nth {
		old := copies.Copies[i]
		old.Meta.Stamp.Seq++
		newer := stored(old.Key, old.Meta)
		for _, id := range holders {
			c := s.cores[string(id)].copies
			if c.peek(newer.Key).hasCopy() {
				c.install(c.slot(newer.Key), newer.Meta.Promised, newer.Meta.Stamp, newer.Pages)
			}
		}
	}
	for _, id := range holders {
		s.step(string(id), s.now, &Again{})
	}
}

func (s distantScene) totalCost() (cost int) {
	for _, c := range s.cores {
		cost += c.Cost()
	}
	return cost
}

// A transfer may take a few round trips, while its window grows. It must not take one for each message.
func TestTransfersAreNotBoundByRoundTrips(t *testing.T) {
	testenv.SkipIfShort(t)
	const roundTrip = 30 * ms
	copies := manyCopies(*shardKeys)
	fill := func(changedNth int) func() (distantScene, func() bool) {
		return func() (distantScene, func() bool) {
			s := newDistantScene(func(id string) *contents { return copiesOn("abce", id, copies) })
			s.enter(6, protocol.Copy, "abce", "abde")
			s.timeUntil(t, 0, func() bool { return s.reports[protocol.ReportCopied] })
			s.rewrite("abce", copies, changedNth)
			s.enter(7, protocol.Switch, "abce", "abde")
			return s, func() bool { return s.reports[protocol.ReportFilled] }
		}
	}
	handOver := func(changedNth int) func() (distantScene, func() bool) {
		return func() (distantScene, func() bool) {
			s := newDistantScene(func(id string) *contents {
				return copiesOn(cmp.Or(map[string]string{"c": "abce"}[id], "abde"), id, copies)
			})
			s.rewrite("c", copies, changedNth)
			s.enter(8, protocol.Stable, "abde", "abde")
			return s, func() bool { stats := s.cores["c"].Stats(); return stats.IsDrained() }
		}
	}
	for _, c := range []struct {
		name          string
		begin         func() (s distantScene, isDone func() bool)
		maxRoundTrips int
	}{
		{"fill of equal copies", fill(*shardKeys), 4},
		{"fill that fetches a tenth", fill(10), 13},
		{"handover of equal copies", handOver(*shardKeys), 4},
		{"handover that offers a tenth", handOver(10), 5},
	} {
		var took [2]protocol.Time
		var cost int
		for i := range took {
			s, isDone := c.begin()
			cost = -s.totalCost()
			took[i] = s.timeUntil(t, protocol.Time(i)*roundTrip, isDone)
			cost += s.totalCost()
		}
		t.Logf("%s: %d ms without a delay, %d ms with it; cost %d", c.name, took[0]/ms, took[1]/ms, cost)
		if got := int((took[1] - took[0]) / roundTrip); got > c.maxRoundTrips {
			t.Errorf("%s: got %d round trips, want at most %d", c.name, got, c.maxRoundTrips)
		}
	}
}

// Member d gains ranges between those that it holds.
func TestSearchForLeftoversReadsLittleAndWaitsForNoTick(t *testing.T) {
	copies := manyCopies(2000)
	s := newDistantScene(func(id string) *contents {
		return map[string]*contents{"d": copiesOn("abcde", id, copies)}[id]
	})
	s.enter(5, protocol.Stable, "abcde", "abcde")
	d := s.cores["d"]
	before := d.Cost()
	s.enter(6, protocol.Copy, "abcde", "abde")
	b := &d.receiver.step.bulk
	if cost := d.Cost() - before; len(b.leftovers) > 0 || cost >= len(b.missing) {
		t.Errorf("got %d of %d ranges left at the cost %d, want none, and less than 1 for each", len(b.leftovers), len(b.missing), cost)
	}
}
