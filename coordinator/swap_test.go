package coordinator

import (
	"fmt"
	"maps"
	"strings"
	"testing"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/upgrade"
	"chainmail/ring"
)

// replacement is a ring on which the member "new" replaces m0.
type replacement struct {
	zones  string // a letter for each member
	isDead bool
	own    int // the replica count of a type; the default is 3
}

// placement returns the placement before the change, at a cluster version.
func (x replacement) placement(t *testing.T, version int) *membership.Placement {
	t.Helper()
	var p membership.Placement
	apply := func(c membership.Command) {
		t.Helper()
		var r membership.Result
		if p, r = membership.Apply(p, c); r.Code != membership.CodeOK {
			t.Fatalf("%+v", r)
		}
	}
	register := func(id string, zone byte) {
		apply(membership.Command{Register: &membership.Register{Types: []membership.Type{{Name: "t", Replicas: x.own}},
			Member: membership.Member{ID: id, Incarnation: 1, Address: addrOf(id), Weight: 1, Zone: string(zone)}}})
	}
	apply(membership.Command{Init: &membership.Init{ClusterID: "c1", Ring: ring.Params{Hash: ring.HashV1, VNodes: 64},
		Replicas: 3, ClusterVersion: version}})
	var ids []string
	for i := range len(x.zones) {
		ids = append(ids, fmt.Sprint("m", i))
		register(ids[i], x.zones[i])
	}
	register("new", x.zones[0])
	apply(membership.Command{Change: &membership.ChangeCommand{Add: ids}})
	if x.isDead {
		apply(membership.Command{Mark: &membership.Mark{Member: "m0", Incarnation: 1, Down: true}})
	}
	return &p
}

// plan returns the plan of the change, and the fraction of the keys of the type that each member receives.
func (x replacement) plan(t *testing.T, version int) (admin.ChangePlan, map[string]float64) {
	t.Helper()
	result, err := preview(x.placement(t, version), membership.ChangeCommand{Add: []string{"new"}, Remove: []string{"m0"}})
	if err != nil {
		t.Fatal(err)
	}
	received := map[string]float64{}
	for _, s := range result.plan.Steps {
		for _, m := range s.Moves {
			received[m.To] += m.ByType["t"]
		}
	}
	return result.plan, received
}

func TestPlannedReplacementMovesOnlyTheLeaversCopies(t *testing.T) {
	t.Parallel()
	for _, zones := range []string{"aaaaaaaaa", "abcabcabc"} {
		for _, isDead := range []bool{false, true} {
			x := replacement{zones: zones, isDead: isDead}
			layout, err := x.placement(t, upgrade.InheritedTokens).Layout()
			if err != nil {
				t.Fatal(err)
			}
			held := layout.Ring.Held(3)["m0"]
			plan, received := x.plan(t, upgrade.InheritedTokens)
			if len(plan.Steps) != 1 || plan.Steps[0].Step != "+new -m0" || !maps.Equal(plan.Inherits, map[string]string{"new": "m0"}) {
				t.Errorf("%+v: got the steps %+v and the heirs %v, want one swap", x, plan.Steps, plan.Inherits)
			}
			if got := received["new"] / held; len(received) != 1 || got < 0.999 || got > 1.001 {
				t.Errorf("%+v: got the receivers %v, want only the new member, with %f", x, received, held)
			}
		}
	}
}

// The chain of the cluster version before is the oracle. A swap is used exactly if it moves less.
func TestSwapOnlyIfItSavesCopies(t *testing.T) {
	t.Parallel()
	sum := func(received map[string]float64) (total float64) {
		for _, fraction := range received {
			total += fraction
		}
		return total
	}
	for zones := range strings.FieldsSeq("aa aaa abc aab aaaa abca abbb abcb abcd abbcc abcde aabbcc") {
		for _, x := range []replacement{{zones, false, 0}, {zones, true, 0}, {zones, false, 2}, {zones, true, 2}} {
			old, chained := x.plan(t, upgrade.InheritedTokens-1)
			plan, received := x.plan(t, upgrade.InheritedTokens)
			if len(old.Steps) != 2 || old.Inherits != nil {
				t.Errorf("%+v: got the steps %+v before the upgrade is final, want a join and a leave", x, old.Steps)
			}
			movesForOthers := len(chained) > 1
			if isSwap := plan.Inherits != nil; isSwap != movesForOthers || isSwap && sum(received) >= sum(chained) {
				t.Errorf("%+v: got the heirs %v and the receivers %v; without a swap, they are %v", x, plan.Inherits, received, chained)
			}
		}
	}
}

// The steps of dead members are planned as they will run: first the swap, then the others together.
func TestPlanOfDeadZoneWithOneHeir(t *testing.T) {
	t.Parallel()
	p := *replacement{zones: "aaaabbcc", isDead: true}.placement(t, upgrade.InheritedTokens)
	for _, id := range []string{"m1", "m2"} {
		p, _ = membership.Apply(p, membership.Command{Mark: &membership.Mark{Member: id, Incarnation: 1, Down: true}})
	}
	result, err := preview(&p, membership.ChangeCommand{Add: []string{"new"}, Remove: []string{"m0", "m1", "m2"}})
	if steps := result.plan.Steps; err != nil || len(steps) != 2 || steps[0].Step != "+new -m0" || steps[1].Step != "-m1 -m2" {
		t.Errorf("got %+v and %v, want a swap and a joint step", steps, err)
	}
}

// The keys of a dead member get their replicas back, although its heir cannot take any.
func TestDeadMemberDoesNotWaitForHeirWithFullDisk(t *testing.T) {
	t.Parallel()
	p := *replacement{zones: "aaaaa", isDead: true}.placement(t, upgrade.InheritedTokens)
	p, _ = membership.Apply(p, membership.Command{Change: &membership.ChangeCommand{Add: []string{"new"}, Remove: []string{"m0"}}})
	p, _ = membership.Apply(p, membership.Command{Mark: &membership.Mark{Member: "new", Incarnation: 1, DiskFull: true}})
	if got := fmt.Sprint(membership.Steps(&p)); got != "[-m0 +new]" || membership.In(p.Next, "new") {
		t.Errorf("got the steps %s in %s, want that m0 leaves first", got, &p)
	}
}
