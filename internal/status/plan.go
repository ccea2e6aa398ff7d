package status

import (
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"time"

	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/store"
	"chainmail/internal/peer"
	"chainmail/internal/rings"
	"chainmail/internal/syncx"
	"chainmail/ring"
)

// Inspect asks the members of p for their status, and for the counts of their keys. If members do not
// answer in time, the totals are estimated from the counts of the others.
func (r *Reporter) Inspect(ctx context.Context, p *membership.Placement) coordinator.Inventory {
	members := make(chan []admin.MemberStatus, 1)
	go func() { members <- r.membersOf(ctx, p) }() // at the same time, because both may wait for a silent member
	counts, silent := r.countAll(ctx, p)
	out := coordinator.Inventory{Members: <-members, Silent: silent}
	if len(counts) > 0 {
		out.Types, _ = totals(p, counts) // fails only for an invalid ring, which no placement has
	}
	return out
}

// PlanLoss returns what data would be lost if members were declared lost. It estimates the number
// of keys from the counts that the other members report.
func (r *Reporter) PlanLoss(ctx context.Context, q admin.LossRequest) (admin.LossPlan, error) {
	plan, err := r.Log.PlanLoss(ctx, q)
	if err != nil {
		return plan, err
	}
	err = r.setTotals(ctx, &plan)
	return plan, err
}

// PlanRecovery returns the consequences of re-forming the Raft cluster after a loss of quorum. It
// estimates the number of keys like PlanLoss.
func (r *Reporter) PlanRecovery(ctx context.Context) (admin.RecoveryPlan, error) {
	plan, err := r.Log.PlanRecovery(ctx)
	if err != nil {
		return plan, err
	}
	return plan, r.setTotals(ctx, &plan.Loss)
}

// setTotals adds to a plan for declaring members lost an estimate of how many keys would be lost.
// It uses the key counts of plan.Others, the members that are up and have all their copies.
func (r *Reporter) setTotals(ctx context.Context, plan *admin.LossPlan) error {
	p := r.Log.Placement()
	if len(plan.Others) == 0 || len(p.Base) == 0 {
		return nil
	}
	counts, silent := r.countAll(ctx, p)
	maps.DeleteFunc(counts, func(id string, _ map[string]store.TypeCount) bool { return !slices.Contains(plan.Others, id) })
	plan.Silent = slices.DeleteFunc(silent, func(id string) bool { return !slices.Contains(plan.Others, id) })
	types, err := totals(p, counts)
	if err == nil && len(counts) > 0 {
		coordinator.EstimateLoss(plan, types)
	}
	return err
}

// countTimeout is how long members have to send the counts of their keys.
const countTimeout = 3 * time.Second

// countAll asks the members of the ring how many keys and bytes they store of each type. It also
// returns the members that are down or did not answer.
func (r *Reporter) countAll(ctx context.Context, p *membership.Placement) (counts map[string]map[string]store.TypeCount, silent []string) {
	ctx, done := context.WithTimeout(ctx, countTimeout)
	defer done()
	counts = map[string]map[string]store.TypeCount{}
	ask := func(ctx context.Context, m ring.Member) ([]typeCount, error) {
		if record, _ := p.Member(m.ID); record.Down {
			return nil, errors.New("it is down")
		}
		return requestCounts.Call(ctx, r.Member.To(m.ID), peer.None{})
	}
	for _, answer := range syncx.FanOut(ctx, p.Base, ask) {
		id := answer.Target.ID
		if answer.Err != nil {
			silent = append(silent, id)
			continue
		}
		counts[id] = map[string]store.TypeCount{}
		for _, x := range answer.Value {
			counts[id][x.Type] = x.TypeCount
		}
	}
	slices.Sort(silent)
	return counts, silent
}

// typeCount is what one member stores of one type.
type typeCount struct {
	Type string
	store.TypeCount
}

func (r *Reporter) localCounts(context.Context, peer.None) (all []typeCount, _ error) {
	for typ, count := range r.Store.Totals().Types {
		all = append(all, typeCount{typ, count})
	}
	return all, nil
}

// totals estimates the number of keys and bytes of each type in the cluster. The ring determines
// which fraction of a type's keys each member holds. So the total is the sum of the reported
// counts, divided by the sum of the fractions of the members that reported.
func totals(p *membership.Placement, counts map[string]map[string]store.TypeCount) ([]admin.TypeTotal, error) {
	r, err := rings.Get(p.Ring, p.Base)
	if err != nil {
		return nil, err
	}
	sum := map[string]store.TypeCount{}
	for _, have := range counts {
		for typ, x := range have {
			s := sum[typ]
			sum[typ] = store.TypeCount{Keys: s.Keys + x.Keys, Bytes: s.Bytes + x.Bytes}
		}
	}
	held := map[int]map[string]float64{}
	out := []admin.TypeTotal{}
	for _, typ := range slices.Sorted(maps.Keys(sum)) {
		k := p.Count(typ)
		if k == membership.Pinned {
			// The ring does not place these keys, so it says nothing about the missing counts.
			continue
		}
		if held[k] == nil {
			held[k] = r.Held(k)
		}
		fraction := 0.0
		for id := range counts {
			fraction += held[k][id]
		}
		// If the members that reported have no ranges, there is nothing to extrapolate from.
		if fraction > 0 {
			out = append(out, admin.TypeTotal{Type: typ, Replicas: k,
				Keys: int(math.Round(float64(sum[typ].Keys) / fraction)), Bytes: int64(math.Round(float64(sum[typ].Bytes) / fraction))})
		}
	}
	return out, nil
}
