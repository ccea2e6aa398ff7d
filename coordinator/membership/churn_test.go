package membership_test

import (
	"fmt"
	"testing"

	"chainmail/coordinator/membership"
	"chainmail/internal/test/testenv"
	"chainmail/ring"
)

// TestChurnLeavesNothing checks that the placement does not grow forever. After thousands of
// members that came and left, and of restarts without memory, it must be as large as after a few.
func TestChurnLeavesNothing(t *testing.T) {
	testenv.SkipIfRace(t)
	p := membership.Placement{}
	apply := func(c membership.Command) {
		t.Helper()
		next, r := membership.Apply(p, c)
		if r.Code != membership.CodeOK {
			t.Fatalf("%+v: %+v", c, r)
		}
		p = next
	}
	apply(membership.Command{Init: &membership.Init{ClusterID: "c", Ring: ring.Params{Hash: ring.HashV1, VNodes: 8}, Replicas: 3}})
	size, inc, seen := 0, uint64(1), uint64(0)
	for i := range 3000 {
		apply(register("stays", "a:1", inc, seen))
		seen, inc = inc, inc+1
		id := fmt.Sprintf("leaves-%06d", i)
		apply(register(id, "b:1", inc, 0))
		apply(membership.Command{Mark: &membership.Mark{Member: id, Incarnation: inc, Down: true}})
		apply(membership.Command{Depart: &membership.Depart{Member: id, Incarnation: inc,
			Version: p.Version, Event: membership.EventExpire}})
		apply(membership.Command{Unregister: &membership.Unregister{Member: id, Incarnation: inc}})
		b, err := membership.Snapshot(&p)
		if err != nil {
			t.Fatal(err)
		}
		if i == 500 {
			size = len(b)
		}
		if i > 500 && len(b) > size+size/20 { // numbers get longer
			t.Fatalf("the placement has %d bytes after %d members and restarts, %d after 500", len(b), i, size)
		}
		if _, r := membership.Apply(p, register(id, "b:1", inc, 0)); r.Code != membership.CodeBanned {
			t.Fatalf("a member that was just removed registers again: %+v", r)
		}
	}
}

// TestBanOfLostCopiesIsEvictedLast fills the list of bans twice over. The oldest ban must stay,
// because its copies were declared lost.
func TestBanOfLostCopiesIsEvictedLast(t *testing.T) {
	lost := membership.Ban{Member: "a", Incarnation: 1}
	p := membership.Placement{ClusterID: "c", Ring: ring.Params{Hash: ring.HashV1, VNodes: 8}}
	p.Members = []membership.Member{{ID: "a", Incarnation: 1, Down: true}}
	p, _ = membership.Apply(p, membership.Command{DeclareLost: &membership.DeclareLost{Bans: []membership.Ban{lost}}})
	for seen := range uint64(2 * membership.MaxBanned) {
		p, _ = membership.Apply(p, register("b", "b:1", seen+1, seen))
	}
	if len(p.Banned) != membership.MaxBanned || p.Banned[0] != lost {
		t.Errorf("got the bans %v, want %d that begin with %v", p.Banned, membership.MaxBanned, lost)
	}
}

func register(id, addr string, incarnation, seen uint64) membership.Command {
	m := membership.Member{ID: id, Incarnation: incarnation, Address: addr, Weight: 1}
	return membership.Command{Register: &membership.Register{Member: m, Seen: seen}}
}
