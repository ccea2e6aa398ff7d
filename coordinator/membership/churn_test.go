package membership_test

import (
	"fmt"
	"testing"

	"chainmail/coordinator/membership"
	"chainmail/internal/testenv"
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
		apply(membership.Command{Register: &membership.Register{Member: membership.Member{ID: "stays", Incarnation: inc, Address: "a:1", Weight: 1}, Seen: seen}})
		seen, inc = inc, inc+1
		guest := fmt.Sprintf("guest-%06d", i)
		apply(membership.Command{Register: &membership.Register{Member: membership.Member{ID: guest, Incarnation: inc, Address: "b:1", Weight: 1}}})
		apply(membership.Command{Unregister: &membership.Unregister{Member: guest, Incarnation: inc}})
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
		if r := last(p, membership.Command{Register: &membership.Register{Member: membership.Member{ID: guest, Incarnation: inc, Address: "b:1", Weight: 1}}}); r.Code != membership.CodeBanned {
			t.Fatalf("a member that was just removed registers again: %+v", r)
		}
	}
}

func last(p membership.Placement, c membership.Command) membership.Result {
	_, r := membership.Apply(p, c)
	return r
}
