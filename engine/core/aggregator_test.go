package core

import (
	"testing"

	"chainmail/engine/protocol"
)

// TestJoint checks which effects of several shards a member carries out.
func TestJoint(t *testing.T) {
	j := NewAggregator(2)
	placement := func(revision uint64) *Persist { return &Persist{Placement: &protocol.Placement{Revision: revision}} }
	for i, x := range []struct {
		effect Effect
		passes bool
	}{
		// A report waits for all shards, for the same stage.
		{&Report{protocol.ReportCopied, 5, 0}, false},
		{&Report{protocol.ReportCopied, 5, 0}, false},
		{&Report{protocol.ReportFilled, 5, 1}, false},
		{&Report{protocol.ReportCopied, 5, 1}, true},
		{&Report{protocol.ReportFilled, 7, 0}, false},
		{&Report{protocol.ReportFilled, 5, 1}, false},
		{&Report{protocol.ReportFilled, 7, 1}, true},
		// When it is repeated, it waits again.
		{&Report{protocol.ReportFilled, 7, 1}, false},
		{&Report{protocol.ReportFilled, 7, 0}, true},
		{&Report{protocol.ReportSingle, 7, 0}, true},
		{&Report{protocol.ReportPinned, 7, 0}, true},
		// The placement in the store never goes back.
		{placement(3), true},
		{placement(3), false},
		{placement(4), true},
		{placement(3), false},
	} {
		if !Concerns(x.effect) {
			t.Errorf("%d: Joint is not asked about %+v", i, x.effect)
		}
		if got := j.Passes(x.effect); got != x.passes {
			t.Errorf("%d: %+v passes: %t", i, x.effect, got)
		}
	}
}

// TestShardsDivideAMember checks that each shard gets its own keys from the store, and that the
// messages waiting at all shards count together.
func TestShardsDivideAMember(t *testing.T) {
	saved := &contents{}
	for _, name := range []string{"a", "b", "c", "d", "e", "f", "g", "h"} {
		saved.Copies = append(saved.Copies, protocol.StoredCopy{Key: protocol.Key{Type: "t", Name: name},
			Meta: protocol.CopyMeta{Promised: protocol.Epoch{Version: 1}}})
	}
	floor := protocol.Epoch{Version: 3}
	saved.Copies = append(saved.Copies, protocol.StoredCopy{Key: MarkOf(floorMark, 2), Meta: protocol.CopyMeta{Promised: floor}})
	cores := newShards(Config{Limits: protocol.Limits{Queued: 2, QueuedBytes: 10}}, 4, 0, saved)
	n := 0
	for i, c := range cores {
		for _, r := range c.Snapshot() {
			n++
			if protocol.ShardOf(r.Key, 4) != i {
				t.Errorf("shard %d has %s of shard %d", i, r.Key, protocol.ShardOf(r.Key, 4))
			}
		}
		if c.copies.floor == floor != (i == 2) {
			t.Errorf("shard %d has floor %s", i, c.copies.floor)
		}
		if to := ShardsOf(&protocol.Executed{Activation: c.env.nextOp()}, 4); to != 1<<i {
			t.Errorf("the outcome of a handler of shard %d goes to %b", i, to)
		}
	}
	if n != 8 {
		t.Errorf("%d of 8 copies", n)
	}
	take := func(shard, bytes int) bool {
		l := cores[shard].env.cfg.Limits
		return cores[shard].env.total.tryReserve(bytes, l.Queued, l.QueuedBytes)
	}
	if !take(0, 8) || take(1, 3) || !take(2, 2) || take(3, 0) {
		t.Error("the limits of a member do not hold for its shards together")
	}
}
