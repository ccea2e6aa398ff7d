package core

import (
	"testing"

	"chainmail/engine/protocol"
)

// A shard is complete although one source has never answered. It must not keep the place of that pull:
// the member is complete only when its other shards have had their turns.
func TestCompleteShardKeepsNoPlace(t *testing.T) {
	s := newScene(5, func(string) *contents { return nil })
	v := s.placement(1, 5, 0, protocol.Stable, "abcde", "abcde", "", map[string]int{"": 5})
	v.Members[0].Refilling = true
	s.drop = func(m protocol.Message) bool { return m.To == "e" }
	s.run(5000*ms, map[protocol.Time]*protocol.Placement{0: v})
	if a := s.cores["a"]; !a.Stats().Complete || a.env.total.refills.taken > 0 {
		t.Errorf("complete is %v, and %d permits are taken", a.Stats().Complete, a.env.total.refills.taken)
	}
}

// Several shards join with room for one pull. Each gets it as soon as the shard before is done, without
// a tick.
func TestNextShardPullsWithoutTick(t *testing.T) {
	s := scene{ids: []string{"a", "b"}}
	v := s.placement(1, 5, 5, protocol.Switch, "a", "ab", "", map[string]int{"": 2})
	v.Streams = 1
	cores := map[string][]*Core{}
	var queue []protocol.Message
	filled := 0
	step := func(c *Core, in Input) {
		for _, x := range c.Step(ms, in, nil) {
			switch x := x.(type) {
			case *Send:
				queue = append(queue, x.Msg)
			case *Report:
				if c.env.cfg.Self == "b" && x.What == protocol.ReportFilled {
					filled++
				}
			}
		}
	}
	for i, id := range s.ids {
		cores[id] = newShards(Config{Self: id, Incarnation: uint64(i + 1)}, protocol.Shards, 0, nil)
		for _, c := range cores[id] {
			step(c, &PlacementChanged{Placement: v})
		}
	}
	for ; len(queue) > 0; queue = queue[1:] {
		if len(queue) > 1 {
			t.Fatalf("%d pulls are in progress, want 1", len(queue))
		}
		step(cores[queue[0].To][queue[0].Shard], &Recv{queue[0]})
		for i, c := range cores["b"] {
			if !c.Overdue() {
				continue
			}
			if step(c, &Again{}); c.Overdue() {
				t.Fatalf("shard %d is still overdue after its turn", i)
			}
		}
	}
	if filled != protocol.Shards {
		t.Errorf("%d of %d shards have filled their keys", filled, protocol.Shards)
	}
}
