package coordinator

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/ring"
)

// copyOverheadBytes estimates the size of a copy without its pages, in a transfer or on disk.
const copyOverheadBytes = 128

// transferModel estimates what each member receives during a change, and from whom, for the plan
// shown to operators. It follows the replica sets through the steps. A member copies each range
// once, even if it loses it and gains it again. It pulls a range from any of its replicas. The
// model assumes that the sources of a step send equal parts.
type transferModel struct {
	placement *membership.Placement
	receives  map[string]received              // by actor type
	sources   map[receiverStep]map[string]bool // the replicas of the new ranges before the change
}

// receiverStep identifies a row of the plan: a member, and the index of a layout in the chain.
type receiverStep struct {
	member string
	layout int
}

// received is the fraction of the token space that is copied, by layout of a chain and by member.
type received []map[string]float64

func newTransferModel(p *membership.Placement, chain []plannedLayout) (*transferModel, error) {
	first := chain[0]
	last := chain[len(chain)-1]
	members := slices.Concat(first.ring.Members(), last.ring.Members())
	slices.SortFunc(members, func(a, b ring.Member) int { return cmp.Or(cmp.Compare(a.ID, b.ID), b.Weight-a.Weight) })
	all, err := ring.New(p.Ring, slices.CompactFunc(members, func(a, b ring.Member) bool { return a.ID == b.ID }))
	if err != nil {
		return nil, err
	}
	// This ring has the tokens of all layouts, so each arc has a single replica set in each layout.
	arcs := slices.Collect(all.Arcs())
	m := &transferModel{placement: p, receives: map[string]received{}, sources: map[receiverStep]map[string]bool{}}
	byCopies := map[string]received{} // types with the same replica counts have the same moves
	for typ := range last.counts {
		var copies []int
		for _, l := range chain {
			copies = append(copies, l.copies(typ))
		}
		key := fmt.Sprint(copies)
		if byCopies[key] == nil {
			byCopies[key] = m.followReplicaSets(arcs, chain, copies)
		}
		m.receives[typ] = byCopies[key]
	}
	return m, nil
}

// followReplicaSets returns what members receive of an actor type that has copies[i] replicas in
// chain[i]. It also records their sources.
func (m *transferModel) followReplicaSets(arcs []ring.Range, chain []plannedLayout, copies []int) received {
	out := make(received, len(chain))
	for i := range out {
		out[i] = map[string]float64{}
	}
	if copies[0] == 0 { // the keys are pinned, or the ring is empty
		return out
	}
	for _, a := range arcs {
		before := chain[0].ring.Replicas(a.Hi, copies[0])
		holders := slices.Clip(before)
		for i := 1; i < len(chain); i++ {
			for _, id := range chain[i].ring.Replicas(a.Hi, copies[i]) {
				if !slices.Contains(holders, id) {
					holders = append(holders, id)
					out[i][id] += a.Size()
					m.addSources(receiverStep{id, i}, before)
				}
			}
		}
	}
	return out
}

func (m *transferModel) addSources(receiver receiverStep, sources []string) {
	if m.sources[receiver] == nil {
		m.sources[receiver] = map[string]bool{}
	}
	for _, id := range sources {
		m.sources[receiver][id] = true
	}
}

// moves returns what each member receives for layout i of the chain. Each Fraction refers to the
// actor type typ.
func (m *transferModel) moves(i int, typ string) []admin.PlannedMoves {
	out := []admin.PlannedMoves{}
	for receiver := range m.sources {
		if receiver.layout != i {
			continue
		}
		move := admin.PlannedMoves{From: m.senders(receiver), To: receiver.member, ByType: map[string]float64{}}
		for t, r := range m.receives {
			move.ByType[t] = r[i][receiver.member]
		}
		move.Fraction = move.ByType[typ]
		out = append(out, move)
	}
	slices.SortFunc(out, func(a, b admin.PlannedMoves) int { return cmp.Compare(a.To, b.To) })
	return out
}

// senders returns the sources of a receiver that can send now. If none can, it returns all of them,
// because the data has to come from them later.
func (m *transferModel) senders(receiver receiverStep) []string {
	all := sortedKeys(m.sources[receiver])
	available := slices.DeleteFunc(slices.Clone(all), func(id string) bool {
		x, _ := m.placement.Member(id)
		return x.Down || x.Refilling
	})
	if len(available) == 0 {
		return all
	}
	return available
}

// Estimate fills in the estimated numbers of keys and bytes that a change moves, and its duration
// with the members and transfer limits of a placement. Only the moves are estimated. The totals
// of the change and of each member are their exact sums.
func Estimate(p *admin.ChangePlan, types []admin.TypeTotal, silent []string, placement *membership.Placement) {
	e := &admin.PlanEstimate{Types: types, Silent: silent}
	p.Estimate = e
	sends := map[string]int64{}
	receives := map[string]int64{}
	for _, s := range p.Steps {
		dropped, _ := estimateSize(types, s.DroppedByType)
		e.Dropped += dropped
		for i := range s.Moves {
			m := &s.Moves[i]
			m.Keys, m.Bytes = estimateSize(types, m.ByType)
			m.Bytes += int64(m.Keys) * copyOverheadBytes
			e.Keys += m.Keys
			e.Bytes += m.Bytes
			receives[m.To] += m.Bytes
			// Adding k rounds some parts up, so that the parts add up to exactly m.Bytes.
			for k, id := range m.From {
				sends[id] += (m.Bytes + int64(k)) / int64(len(m.From))
			}
		}
	}
	for i := range p.Transfers {
		x := &p.Transfers[i]
		x.SendsBytes = sends[x.Member]
		x.ReceivesBytes = receives[x.Member]
	}
	e.Duration, e.BusyDuration = estimateDurations(p, placement)
}

// estimateSize estimates how many keys and bytes lie in a part of the token space, given the
// totals of each actor type and the fraction that applies to it.
func estimateSize(types []admin.TypeTotal, fractions map[string]float64) (int, int64) {
	keys := 0.0
	bytes := 0.0
	for _, t := range types {
		fraction, listed := fractions[t.Type]
		if !listed {
			fraction = fractions[""]
		}
		keys += fraction * float64(t.Keys)
		bytes += fraction * float64(t.Bytes)
	}
	if math.Round(keys) == 0 {
		return 0, 0 // bytes move only with a key
	}
	return int(math.Round(keys)), int64(math.Round(bytes))
}
