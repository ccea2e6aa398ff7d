package status

import (
	"context"
	"errors"
	"maps"
	"slices"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/internal/balance"
	"chainmail/internal/syncx"
)

const (
	// maxMemberHotKeys is how many hot keys a member reports. The balancer chooses among them.
	maxMemberHotKeys = 32
	maxLargeKeys     = 10
)

// usageRequest asks a member for its usage.
type usageRequest struct {
	FindsLargest bool // see core.Core.FindLargest
}

// Usage implements chainmail.Coordinator.
func (r *Reporter) Usage(ctx context.Context) (admin.Usage, error) {
	return admin.Usage{Members: r.usage(ctx, r.Log.Placement(), usageRequest{FindsLargest: true})}, ctx.Err()
}

// Work is like Usage for the members of p, but starts no search for the largest keys.
func (r *Reporter) Work(ctx context.Context, p *membership.Placement) []admin.MemberUsage {
	return r.usage(ctx, p, usageRequest{})
}

func (r *Reporter) usage(ctx context.Context, p *membership.Placement, q usageRequest) []admin.MemberUsage {
	rs, err := r.ringsOf(p)
	if len(p.Base) == 0 || err != nil { // there is no ring until the cluster is formed
		return []admin.MemberUsage{}
	}
	holders := slices.DeleteFunc(slices.Clone(p.Members), func(m membership.Member) bool { return !p.Needs(m.ID) })
	ask := func(ctx context.Context, m membership.Member) (admin.MemberUsage, error) {
		if m.Down {
			return admin.MemberUsage{}, errors.New("it is down")
		}
		ctx, done := context.WithTimeout(ctx, fanOutTimeout)
		defer done()
		return requestUsage.Call(ctx, r.Member.To(m.ID), q)
	}
	members := make([]admin.MemberUsage, len(holders))
	weights := r.ownerWeights(p)
	for i, answer := range syncx.FanOut(ctx, holders, ask) {
		m := answer.Value
		if answer.Err != nil {
			m = admin.MemberUsage{Error: answer.Err.Error()}
			delete(weights, answer.Target.ID) // its load is unknown, so the others are compared with each other
		}
		m.ID = answer.Target.ID
		shares := rs.shares()[m.ID]
		m.Owns = shares.Owns
		m.Holds = shares.Holds
		members[i] = m
	}
	balance.SetLoads(members)
	balance.SetLoadShares(members, weights)
	balance.SetBytesShares(members, rs.base.Ring, p.Count)
	return members
}

// ownerWeights returns the weights of the members that should own keys now, by ID.
func (r *Reporter) ownerWeights(p *membership.Placement) map[string]int {
	weights := map[string]int{}
	yielding := r.Member.Links().Yielding
	for _, x := range p.Base {
		m, _ := p.Member(x.ID)
		yields := m.Phase != membership.Serving || p.IsCordoned(m.ID) || slices.Contains(yielding, m.ID)
		if !m.Down && !m.Refilling && !yields {
			weights[x.ID] = x.Weight
		}
	}
	return weights
}

// localUsage returns what this member knows of its usage. It has no loads and no shares.
func (r *Reporter) localUsage(ctx context.Context, q usageRequest) (admin.MemberUsage, error) {
	work, err := r.engineUsage(ctx, q)
	totals := r.Store.Totals()
	m := admin.MemberUsage{Bytes: totals.Bytes, DiskBytes: int64(r.Store.Usage().DiskBytes), FreeBytes: int64(r.Store.Space().FreeBytes),
		Types: []admin.TypeUsage{}, Hot: []admin.HotKey{}, Large: []admin.LargeKey{}}
	types := slices.AppendSeq(slices.Collect(maps.Keys(work.Rates)), maps.Keys(totals.Types))
	slices.Sort(types)
	for _, typ := range slices.Compact(types) {
		rate, stored := work.Rates[typ], totals.Types[typ]
		m.Rate += rate.Calls
		m.HandlerTime += rate.Seconds
		m.Types = append(m.Types, admin.TypeUsage{Type: typ, Work: admin.Work{Rate: rate.Calls, HandlerTime: rate.Seconds},
			Keys: stored.Keys, Bytes: stored.Bytes})
	}
	for _, k := range work.Hot[:min(len(work.Hot), maxMemberHotKeys)] {
		m.Hot = append(m.Hot, admin.HotKey{Type: k.Key.Type, Key: k.Key.Name, Member: r.ID, Rate: k.Rate.Calls, HandlerTime: k.Rate.Seconds})
	}
	for _, k := range work.Large[:min(len(work.Large), maxLargeKeys)] {
		m.Large = append(m.Large, admin.LargeKey{Type: k.Key.Type, Key: k.Key.Name, Bytes: int64(k.Bytes)})
	}
	return m, err
}

func (r *Reporter) engineUsage(ctx context.Context, q usageRequest) (core.Usage, error) {
	var shards []core.Usage
	err := r.Engine.Each(ctx, func(c *core.Core) {
		if q.FindsLargest {
			c.FindLargest()
		}
		shards = append(shards, c.Usage())
	})
	return core.JoinUsage(shards), err
}

// usageMetrics adds this member's work, data and shares. Names of keys are no labels, because there
// would be no bound on the time series.
func (r *Reporter) usageMetrics(put func(*Metric, float64, ...string)) {
	for typ, stored := range r.Store.Totals().Types {
		put(metricTypeKeys, float64(stored.Keys), typ)
		put(metricTypeBytes, float64(stored.Bytes), typ)
	}
	p := r.Log.Placement()
	if rs, err := r.ringsOf(p); err == nil {
		shares := rs.shares()[r.ID]
		put(metricShare, shares.Owns.Actual, "owns")
		put(metricShare, shares.Holds.Actual, "holds")
		put(metricFairShare, shares.Owns.Fair, "owns")
		put(metricFairShare, shares.Holds.Fair, "holds")
	}
	weights, total := r.ownerWeights(p), 0
	for _, weight := range weights {
		total += weight
	}
	put(metricFairShare, float64(weights[r.ID])/float64(max(total, 1)), "load")

	ctx, done := context.WithTimeout(context.Background(), scrapeTimeout)
	defer done()
	work, err := r.engineUsage(ctx, usageRequest{})
	if err != nil {
		return
	}
	for typ, sum := range work.Totals {
		put(metricHandlerRuns, sum.Calls, typ)
		put(metricHandlerTime, sum.Seconds, typ)
	}
	// Without such a key, the value is 0 and the type is empty, so that the metric always exists.
	busiest, largest := append(work.Hot, core.HotKey{})[0], append(work.Large, core.LargeKey{})[0]
	put(metricBusiestKey, busiest.Rate.Calls, busiest.Key.Type)
	put(metricLargestKey, float64(largest.Bytes), largest.Key.Type)
}
