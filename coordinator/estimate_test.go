package coordinator

import (
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/ring"
)

// TestPlanNumbersAgree plans random changes. The name of a subtest is its seed.
func TestPlanNumbersAgree(t *testing.T) {
	t.Parallel()
	for seed := range uint64(300) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			r := rand.New(rand.NewPCG(seed, 0))
			p, target, counts := randomChange(r)
			steps, err := ring.Chain(p.Base, target, func(id string) bool { m, _ := p.Member(id); return m.Down })
			if err != nil {
				t.Fatal(err)
			}
			shifts := membership.CountSteps(p, counts)
			plan, err := planMoves(p, target, steps, shifts)
			if err != nil {
				t.Fatal(err)
			}
			var types []admin.TypeTotal
			for _, typ := range []string{"kv", "own", "pinned", "unlisted"} {
				keys := r.IntN(1 << r.IntN(20))
				types = append(types, admin.TypeTotal{Type: typ, Keys: keys, Bytes: int64(keys) * r.Int64N(5000)})
			}
			Estimate(&plan, types, nil, p)
			checkPlanSums(t, plan)
			chain, _ := planChain(p, steps, shifts) // planMoves has built it
			checkSenders(t, chain, plan)
			if len(steps) == 1 && len(shifts) == 0 {
				checkGainsOfStep(t, p, target, plan.Steps[0])
			}
		})
	}
}

// randomChange returns a placement with zones, weights and members that are down, and the members
// and replica counts to change it to.
func randomChange(r *rand.Rand) (p *membership.Placement, target []ring.Member, counts []membership.Count) {
	p = &membership.Placement{Ring: ring.Params{Hash: ring.HashV1, VNodes: 4},
		Replicas: map[string]int{"": 1 + r.IntN(4), "own": 1 + r.IntN(5), "pinned": membership.Pinned}}
	zones := 1 + r.IntN(4)
	ids := []string{"a", "b", "c", "d", "e", "f", "g", "h", "i"}[:2+r.IntN(8)]
	for i, id := range ids {
		m := ring.Member{ID: id, Zone: fmt.Sprint("z", r.IntN(zones)), Weight: 1}
		for r.IntN(3) == 0 {
			m.Weight++
		}
		p.Members = append(p.Members, membership.Member{ID: id, Down: r.IntN(6) == 0})
		if i == 0 || r.IntN(4) > 0 {
			p.Base = append(p.Base, m)
		}
		if i == len(ids)-1 || r.IntN(4) > 0 {
			target = append(target, m)
		}
	}
	for _, typ := range []string{"", "kv", "own"} {
		if r.IntN(4) == 0 {
			counts = append(counts, membership.Count{Type: typ, Replicas: 1 + r.IntN(5)})
		}
	}
	return p, target, counts
}

// checkPlanSums checks that the total and the numbers of each member are the sums of the moves.
func checkPlanSums(t *testing.T, plan admin.ChangePlan) {
	var keys, moves int
	var bytes, sent, received int64
	sends, receives := map[string]float64{}, map[string]int64{}
	for _, s := range plan.Steps {
		for _, m := range s.Moves {
			if len(m.From) == 0 || slices.Contains(m.From, m.To) || m.ByType["pinned"] != 0 {
				t.Errorf("step %s: got the impossible move %+v", s.Step, m)
			}
			if (m.Keys == 0) != (m.Bytes == 0) {
				t.Errorf("step %s: got %d keys with %d bytes", s.Step, m.Keys, m.Bytes)
			}
			moves++
			keys += m.Keys
			bytes += m.Bytes
			receives[m.To] += m.Bytes
			for _, id := range m.From {
				sends[id] += float64(m.Bytes) / float64(len(m.From))
			}
		}
	}
	for _, x := range plan.Transfers {
		sent += x.SendsBytes
		received += x.ReceivesBytes
		if x.ReceivesBytes != receives[x.Member] || math.Abs(float64(x.SendsBytes)-sends[x.Member]) > float64(moves) {
			t.Errorf("got %+v, want it to send %.0f and receive %d", x, sends[x.Member], receives[x.Member])
		}
	}
	if e := plan.Estimate; e.Keys != keys || e.Bytes != bytes || sent != bytes || received != bytes {
		t.Errorf("got %d keys and %d bytes in total, %d sent and %d received, want %d keys and %d bytes",
			e.Keys, e.Bytes, sent, received, keys, bytes)
	}
}

// checkGainsOfStep compares the moves of a change's only step with the difference of its rings.
func checkGainsOfStep(t *testing.T, p *membership.Placement, target []ring.Member, step admin.PlannedStep) {
	base, _ := ring.New(p.Ring, p.Base) // planMoves has built both
	next, _ := ring.New(p.Ring, target)
	unplanned := map[string]float64{}
	for _, m := range ring.Diff(base, next, p.Replicas[""]) {
		unplanned[m.Gains] += m.Range.Size()
	}
	for _, m := range step.Moves {
		unplanned[m.To] -= m.Fraction
	}
	for id, fraction := range unplanned {
		if id != "" && math.Abs(fraction) > 1e-9 {
			t.Errorf("%s gains %v more of the token space than planned, want 0", id, fraction)
		}
	}
}

// checkSenders checks that each sender of a move holds a range that the receiver gains in the step.
func checkSenders(t *testing.T, chain []plannedLayout, plan admin.ChangePlan) {
	last := chain[len(chain)-1]
	arcs := slices.AppendSeq(slices.Collect(chain[0].ring.Arcs()), last.ring.Arcs())
	for i, s := range plan.Steps {
		for _, m := range s.Moves {
			var holders []string
			for typ := range last.counts {
				for _, a := range arcs {
					replicas := func(l plannedLayout) []string { return l.ring.Replicas(a.Hi, l.copies(typ)) }
					if slices.Contains(replicas(chain[i+1]), m.To) && !slices.Contains(replicas(chain[i]), m.To) {
						holders = append(holders, replicas(chain[0])...)
					}
				}
			}
			if slices.ContainsFunc(m.From, func(id string) bool { return !slices.Contains(holders, id) }) {
				t.Errorf("step %s: got the senders %v for %s, want some of %v", s.Step, m.From, m.To, unique(holders))
			}
		}
	}
}
