package core

import (
	"fmt"
	"testing"

	"chainmail/engine/protocol"
)

// A reservation tells types apart by the replica counts with which its spool began.
func TestSpoolTakesNoCopiesAfterTheReplicaCountsHaveChanged(t *testing.T) {
	s := newSolo(t, "c")
	s.scene.withholds = func(in Input) bool { _, ok := in.(*Ingested); return ok }
	other := protocol.Key{Type: "other"}
	for i := 0; other.Name == "" || other.Token() <= s.key.Token(); i++ {
		other.Name = fmt.Sprint(i)
	}
	// The refill gets one copy, and waits for more.
	refill := func(replicas map[string]int, k protocol.Key) {
		s.effects = nil
		v := s.next(protocol.Stable, "abc", "abc")
		v.Replicas = replicas
		v.Members[2].Refilling = true
		s.adopt(v)
		answer := &protocol.RangesCopied{PullID: last[*protocol.CopyRanges](s).PullID, Next: k.Token() + 1}
		answer.Entries = append(answer.Entries, whole(k, metaOfB(5, 1)))
		s.hear("a", answer) // only the source that was asked counts
		s.hear("b", answer)
	}
	refill(map[string]int{"": 4, other.Type: 5}, s.key)
	if n := len(take[*Spool](s)); n != 1 {
		t.Fatalf("got %d writes to the spool, want 1", n)
	}
	refill(map[string]int{"": 4}, other)
	if len(take[*Spool](s)) > 0 {
		t.Fatalf("got %s in the old spool, reserved: %t; want it to wait", other, s.copies.spool.reservesKey(other))
	}
	s.step(&Ingested{})
	if got := s.copies.peek(other).meta(); got != metaOfB(5, 1) {
		t.Errorf("got %+v after the ingestion, want the bulk copy", got)
	}
}
