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

// transferModel follows the replica sets of one actor type through the steps of a change. A member copies
// each range once, even if it loses it and gains it again. The replicas that are up share the sending.
type transferModel struct {
	p       *membership.Placement
	arcs    []ring.Range // no ring of the change divides them
	holders [][]string   // by arc: the members that have its copies
	// Fractions of the token space, by member:
	sends, receives map[string]float64
}

func newTransferModel(p *membership.Placement, arcs []ring.Range, base *ring.Ring, replicas int) *transferModel {
	m := &transferModel{p: p, arcs: arcs, sends: map[string]float64{}, receives: map[string]float64{}}
	for _, a := range arcs {
		m.holders = append(m.holders, base.Replicas(a.Hi, replicas))
	}
	return m
}

// step adds the transfers to the ring next. The copies come from the replicas on the ring sources.
func (m *transferModel) step(sources, next *ring.Ring, n replicaCounts) {
	isUnavailable := func(id string) bool { x, _ := m.p.Member(id); return x.Down || x.Refilling }
	for i, a := range m.arcs {
		for _, id := range next.Replicas(a.Hi, n.after) {
			if slices.Contains(m.holders[i], id) {
				continue
			}
			m.holders[i] = append(m.holders[i], id)
			m.receives[id] += a.Size()
			from := slices.DeleteFunc(slices.Clone(sources.Replicas(a.Hi, n.before)), isUnavailable)
			for _, source := range from {
				m.sends[source] += a.Size() / float64(len(from))
			}
		}
	}
}

// replicaCounts are the replica counts of a type before and after a step or a change.
type replicaCounts struct{ before, after int }

// transferModels has a model for each group of types with the same counts.
type transferModels map[replicaCounts]*transferModel

// newTransferModels returns the models for a change from the ring base. after are the replica counts at its end.
func newTransferModels(p *membership.Placement, base *ring.Ring, target []ring.Member, after map[string]int) (transferModels, error) {
	joining := slices.DeleteFunc(slices.Clone(target), func(m ring.Member) bool { return base.Has(m.ID) })
	all, err := ring.New(p.Ring, append(joining, p.Base...))
	if err != nil {
		return nil, err
	}
	models, arcs := transferModels{}, slices.Collect(all.Arcs())
	for typ := range after {
		if n := countsOf(p.Replicas, after, typ); n.before != membership.Pinned && models[n] == nil {
			models[n] = newTransferModel(p, arcs, base, n.before)
		}
	}
	return models, nil
}

func countsOf(before, after map[string]int, typ string) replicaCounts {
	return replicaCounts{membership.CountOf(before, typ), membership.CountOf(after, typ)}
}

// transfers returns what each member sends and receives. last is the ring at the end of the change.
func (models transferModels) transfers(p *membership.Placement, last *ring.Ring, after map[string]int) (out []admin.PlannedTransfer) {
	for n, m := range models {
		m.step(last, last, n)
	}
	for _, member := range p.Members {
		x := admin.PlannedTransfer{Member: member.ID, SendsByType: map[string]float64{}, ReceivesByType: map[string]float64{}}
		for typ := range after {
			if m := models[countsOf(p.Replicas, after, typ)]; m != nil {
				x.SendsByType[typ], x.ReceivesByType[typ] = m.sends[member.ID], m.receives[member.ID]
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

// weigh returns the keys and bytes in some fractions of the token space, which are given by type.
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
