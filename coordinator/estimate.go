package coordinator

import (
	"maps"
	"math"
	"slices"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/ring"
)

// copyOverheadBytes estimates the size of a copy without its pages, in a transfer or on disk.
const copyOverheadBytes = 128

// transferModel estimates how much each member sends and receives during a change, for the plan
// shown to operators. It follows the replica sets of one actor type through the steps. A member
// copies each range once, even if it loses it and gains it again. It asks all members that hold
// any of its ranges in turn, so each of them sends about the same.
type transferModel struct {
	arcs    []ring.Range // no ring of the change divides them
	holders [][]string   // by arc: the members that have its copies, first the replicas before the change
	before  int          // number of these replicas

	receives map[string]float64         // fraction of the token space, by member
	sources  map[string]map[string]bool // by receiver
}

func newTransferModel(arcs []ring.Range, base *ring.Ring, replicas int) *transferModel {
	m := &transferModel{arcs: arcs, before: min(replicas, len(base.Members())),
		receives: map[string]float64{}, sources: map[string]map[string]bool{}}
	for _, a := range arcs {
		m.holders = append(m.holders, base.Replicas(a.Hi, replicas))
	}
	return m
}

func (m *transferModel) step(next *ring.Ring, replicas int) {
	for i, a := range m.arcs {
		for _, id := range next.Replicas(a.Hi, replicas) {
			if slices.Contains(m.holders[i], id) {
				continue
			}
			if m.sources[id] == nil {
				m.sources[id] = map[string]bool{}
			}
			for _, source := range m.holders[i][:m.before] {
				m.sources[id][source] = true
			}
			m.holders[i] = append(m.holders[i], id)
			m.receives[id] += a.Size()
		}
	}
}

// sends returns the fraction of the token space that each member sends.
func (m *transferModel) sends(p *membership.Placement) map[string]float64 {
	out := map[string]float64{}
	for id, sources := range m.sources {
		maps.DeleteFunc(sources, func(source string, _ bool) bool { x, _ := p.Member(source); return x.Down || x.Refilling })
		for source := range sources {
			out[source] += m.receives[id] / float64(len(sources))
		}
	}
	return out
}

// replicaCounts are the replica counts of a type before and after a step or a change.
type replicaCounts struct{ before, after int }

// transferModels estimates what members send and receive during a change. It has one model for
// each group of actor types with the same replica counts before and after the change.
type transferModels map[replicaCounts]*transferModel

// newTransferModels prepares the estimate of what members send and receive in a change from the
// base ring to the target. The map has the replica counts at the end of the change.
func newTransferModels(p *membership.Placement, base *ring.Ring, target []ring.Member, after map[string]int) (transferModels, error) {
	joining := slices.DeleteFunc(slices.Clone(target), func(m ring.Member) bool { return base.Has(m.ID) })
	all, err := ring.New(p.Ring, append(joining, p.Base...))
	if err != nil {
		return nil, err
	}
	models, arcs := transferModels{}, slices.Collect(all.Arcs())
	for typ := range after {
		if n := countsOf(p.Replicas, after, typ); n.before != membership.Pinned && models[n] == nil {
			models[n] = newTransferModel(arcs, base, n.before)
		}
	}
	return models, nil
}

func countsOf(before, after map[string]int, typ string) replicaCounts {
	return replicaCounts{membership.CountOf(before, typ), membership.CountOf(after, typ)}
}

// transfers returns what each member sends and receives. last is the ring at the end of the change.
func (models transferModels) transfers(p *membership.Placement, last *ring.Ring, after map[string]int) (out []admin.PlannedTransfer) {
	sends := map[*transferModel]map[string]float64{}
	for n, m := range models {
		m.step(last, n.after)
		sends[m] = m.sends(p)
	}
	for _, member := range p.Members {
		x := admin.PlannedTransfer{Member: member.ID, SendsByType: map[string]float64{}, ReceivesByType: map[string]float64{}}
		for typ := range after {
			if m := models[countsOf(p.Replicas, after, typ)]; m != nil {
				x.SendsByType[typ], x.ReceivesByType[typ] = sends[m][member.ID], m.receives[member.ID]
			}
		}
		if membership.In(p.Base, member.ID) || last.Has(member.ID) {
			out = append(out, x)
		}
	}
	return out
}

// Estimate fills in the estimated numbers of keys and bytes that a change moves, and its duration at the
// given transfer rate limit, in bytes per second.
func Estimate(p *admin.ChangePlan, types []admin.TypeTotal, silent []string, rate int64) {
	e := &admin.PlanEstimate{Types: types, Silent: silent}
	p.Estimate = e
	for _, s := range p.Steps {
		for i := range s.Moves {
			m := &s.Moves[i]
			if m.Keys, m.Bytes = weigh(types, m.ByType); m.To == "" {
				e.Dropped += m.Keys
			}
		}
	}
	for i := range p.Transfers {
		x := &p.Transfers[i]
		keys, bytes := weigh(types, x.ReceivesByType)
		e.Keys, e.Bytes, x.ReceivesBytes = e.Keys+keys, e.Bytes+bytes, bytes+int64(keys)*copyOverheadBytes
		keys, bytes = weigh(types, x.SendsByType)
		x.SendsBytes = bytes + int64(keys)*copyOverheadBytes
	}
	e.Duration = p.DurationAt(rate)
}

// weigh estimates how many keys and bytes lie in a part of the token space, given the totals of
// each actor type and the fraction that applies to it.
func weigh(types []admin.TypeTotal, fractions map[string]float64) (int, int64) {
	keys, bytes := 0.0, 0.0
	for _, t := range types {
		fraction, listed := fractions[t.Type]
		if !listed {
			fraction = fractions[""]
		}
		keys += fraction * float64(t.Keys)
		bytes += fraction * float64(t.Bytes)
	}
	return int(math.Round(keys)), int64(math.Round(bytes))
}

// countsAfter returns the replica counts after some steps.
func countsAfter(counts map[string]int, shifts ...membership.Shift) map[string]int {
	counts = maps.Clone(counts)
	for _, s := range shifts {
		counts[s.Count.Type] = s.Count.Replicas
	}
	return counts
}
