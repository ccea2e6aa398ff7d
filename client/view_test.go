package client

import (
	"fmt"
	"testing"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/ring"
)

// A client must name the same owners as the members do, or its calls would take a detour.
func TestViewKnowsOwners(t *testing.T) {
	for name, change := range map[string]func(*membership.Member){
		"all are well": func(*membership.Member) {},
		"down":         func(m *membership.Member) { m.Down = true },
		"refilling":    func(m *membership.Member) { m.Refilling = true },
		"starting":     func(m *membership.Member) { m.Phase = membership.Starting },
		"other types":  func(m *membership.Member) { m.Types = 2 },
		"not listed":   func(m *membership.Member) { m.ID = "x" },
	} {
		p := &membership.Placement{Ring: ring.Params{Hash: ring.HashV1, VNodes: 8}, Replicas: map[string]int{"": 3},
			TypeSets: []membership.TypeSet{{ID: 1, Types: []membership.Type{{Name: "t"}}}, {ID: 2}}}
		for _, id := range []string{"a", "b", "c"} {
			p.Base = append(p.Base, ring.Member{ID: id, Weight: 1})
			p.Members = append(p.Members, membership.Member{ID: id, Phase: membership.Serving, Types: 1})
		}
		change(&p.Members[2])
		v, err := newView(p, calls.Seen{}, nil)
		if err != nil {
			t.Fatal(err)
		}
		for i := range 100 {
			k := protocol.Key{Type: "t", Name: fmt.Sprint(i)}
			if got, want := v.owner(k), p.Owner(k.Type, v.keys.Replicas(ring.KeyToken(ring.HashV1, k.Type, k.Name), 3)); got != want {
				t.Fatalf("%s: %s owns %s, want %s", name, got, k, want)
			}
		}
	}
}

// Any one address may be the last that works.
func TestEverybodyIsAsked(t *testing.T) {
	var members []membership.Member
	for m := range 8 {
		var seeds []string
		for s := range 8 {
			seeds = append(seeds, fmt.Sprint("seed", s))
			asked := map[string]bool{}
			for turn := range (len(members) + 1) * len(seeds) {
				asked[pollTarget(1000+turn, members, seeds).Address] = true
			}
			if len(asked) != len(members)+len(seeds) {
				t.Errorf("of %d members and %d seeds, only %v are asked", len(members), len(seeds), asked)
			}
		}
		members = append(members, membership.Member{Address: fmt.Sprint("member", m)})
	}
}
