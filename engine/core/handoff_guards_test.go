package core

import (
	"strings"
	"testing"

	"chainmail/engine/protocol"
)

// A peer may have just the copies that were read. It would acknowledge the whole range.
func TestSumIsUnknownIfTheBudgetEndsInItsRange(t *testing.T) {
	s := stableSolo(t, "a")
	for _, id := range "123" {
		s.hold(stored(s.key.Record(strings.Repeat(string(id), protocol.RecordIDBytes)), metaOfB(5, 1)))
	}
	token := protocol.KeyRange{First: s.key.Token(), Last: s.key.Token()}
	counts := s.cluster.placement.countsOf(s.key.Type)
	for budget, want := range map[int]bool{2: false, 3: true} {
		reader := sumReader{cluster: s.cluster, copies: s.copies, budget: budget}
		if reader.hasScanned(protocol.KeyRange{}) {
			t.Error("got a new reader that has scanned the token 0, want none")
		}
		if sum, isKnown := reader.read(token, token, counts); isKnown != want || isKnown && sum.copies != 3 {
			t.Errorf("budget %d: got a sum of %d copies, known: %t; want known: %t", budget, sum.copies, isKnown, want)
		}
	}
}

func TestSourceRejectsOverlappingDigests(t *testing.T) {
	s := newSolo(t, "a")
	v := s.next(protocol.Switch, "abc", "abcd")
	s.adopt(v)
	s.pass(20 * ms)
	all := protocol.Digest{Last: lastToken}
	s.hear("d", &protocol.DiffRanges{PullID: pullID(protocol.PullSwitch, v.StepBegan, 1), Digests: []protocol.Digest{all, all}})
	if got := last[*protocol.RangesDiffed](s).Code; got != protocol.CodeRejected {
		t.Errorf("got %s, want %s", got, protocol.CodeRejected)
	}
}

func TestSpoolReservesNoKeyWithOtherReplicaCounts(t *testing.T) {
	s := joinerSolo(t)
	s.edit(func(v *protocol.Placement) { v.Replicas = map[string]int{"": 5, "z": 2} })
	spooled := whole(s.key, metaOfB(5, 1))
	s.copies.reserve(s.key.Token(), &spooled, s.cluster.placement)
	for typ, want := range map[string]bool{"y": true, "z": false} {
		if got := s.copies.spool.reserves(s.key.Token(), protocol.Key{Type: typ}); got != want {
			t.Errorf("type %s: got reserved %t, want %t", typ, got, want)
		}
	}
}

// d is off the ring, and keeps its keys with one replica.
func TestSweepBeginsAgainIfAMemberWithKeptKeysChanges(t *testing.T) {
	for id, want := range map[string]bool{"d": true, "e": false} {
		s := stableSolo(t, "a")
		kept := []protocol.Kept{{Member: "d", Ring: s.next(protocol.Stable, "abcd", "abcd").Base}}
		s.edit(func(v *protocol.Placement) { v.Version, v.Kept, v.NextKept = v.Version+1, kept, kept })
		s.sweep.comparison.from = 7
		s.editMembers(id, func(m *protocol.MemberInfo) { m.Incarnation++ })
		if got := s.sweep.comparison.from == 0; got != want {
			t.Errorf("%s has another store: got a new comparison %t, want %t", id, got, want)
		}
	}
}

func TestReplicaChargesOnlyRepairsAndReportsItsDebt(t *testing.T) {
	const bytes = 64 << 10
	data := make([]byte, bytes)
	pages := []protocol.Page{{Name: "v", Sum: protocol.PageSum("v", data), Data: data}}
	for _, isRepair := range []bool{false, true} {
		s := stableSolo(t, "c")
		s.edit(func(v *protocol.Placement) { v.Rate = 1 << 10 })
		commit := &protocol.Accept{Key: s.key, Stamp: metaOfB(5, 2).Stamp, Full: true, Pages: pages}
		if !isRepair {
			commit.Prev = metaOfB(5, 1).Stamp
		}
		s.hear("b", commit)
		s.hear("b", &protocol.Accept{Key: s.key, Prev: metaOfB(5, 8).Stamp, Stamp: metaOfB(5, 9).Stamp})
		if got := last[*protocol.Accepted](s); got.Code != protocol.CodeNeedFull || (got.Debt > bytes/2) != isRepair {
			t.Errorf("a repair: %t; got %s with a debt of %d bytes", isRepair, got.Code, got.Debt)
		}
	}
}
