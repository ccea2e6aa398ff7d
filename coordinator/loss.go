package coordinator

import (
	"context"
	"fmt"
	"math"
	"slices"

	"chainmail/admin"
	"chainmail/coordinator/membership"
)

// PlanLoss is a dry run of declaring the copies of some members lost. It computes from the
// leader's placement which parts of the token space would lose data. If the request would be
// rejected, the error is a *Refusal.
func (c *Coordinator) PlanLoss(ctx context.Context, q admin.LossRequest) (admin.LossPlan, error) {
	p, err := c.LeaderPlacement(ctx)
	if err != nil {
		return admin.LossPlan{}, fmt.Errorf("plan loss: %w", err)
	}
	_, r := membership.Apply(*p, membership.Command{DeclareLost: lossOf(p, q)})
	if err := refusal(r); err != nil {
		return admin.LossPlan{}, fmt.Errorf("plan loss: %w", err)
	}
	return planLoss(p, q.Members)
}

func planLoss(p *membership.Placement, ids []string) (admin.LossPlan, error) {
	out := admin.LossPlan{Version: p.Version, Others: []string{}, Types: []admin.LossOfType{}}
	for _, id := range unique(ids) {
		m, _ := p.Member(id)
		x := admin.LossMember{ID: id, Incarnation: m.Incarnation, Down: m.Down, GivenUp: m.GivenUp,
			OnRing: p.Places(id)}
		for _, pin := range p.Pins {
			if pin.Member == id {
				x.Pinned += pin.Keys
			}
		}
		out.Members = append(out.Members, x)
	}
	// The keys are filled from the members that are up and have all their copies.
	for _, m := range p.Base {
		if x, _ := p.Member(m.ID); !x.Down && !x.Refilling {
			out.Others = append(out.Others, m.ID)
		}
	}
	l, _, err := p.Layouts()
	if err != nil {
		return out, err
	}
	for _, typ := range sortedKeys(p.Replicas) {
		if n := p.Count(typ); n != membership.Pinned { // pinned keys are counted above
			// The numbers of keys are unknown (-1) until EstimateLoss sets them.
			x := admin.LossOfType{Type: typ, Replicas: n, Keys: -1, KeysEmpty: -1, KeysBehind: -1}
			for _, a := range l.Arcs() {
				addRange(&x, a.Size(), l.Replicas(a.Hi, n), ids)
			}
			out.Types = append(out.Types, x)
		}
	}
	return out, nil
}

// EstimateLoss adds to a loss plan the estimated numbers of keys that would start empty or miss
// recent writes, given the key totals of each actor type. Types without an entry in p.Types count
// towards the default type "".
func EstimateLoss(p *admin.LossPlan, types []admin.TypeTotal) {
	for i := range p.Types {
		x := &p.Types[i]
		x.Keys = 0
		for _, t := range types {
			named := slices.ContainsFunc(p.Types, func(o admin.LossOfType) bool { return o.Type == t.Type })
			if x.Type == t.Type || x.Type == "" && !named {
				x.Keys += t.Keys
			}
		}
		x.KeysBehind = int(math.Round(float64(x.Keys) * x.Behind))
		x.KeysEmpty = int(math.Round(float64(x.Keys) * x.Empty))
	}
}

// addRange adds one range to the estimate of what is lost if the named members are declared lost,
// given the range's fraction of the token space and its replica set. If a majority of the set is
// lost, acknowledged writes may be missing, because a write needs only a majority.
func addRange(x *admin.LossOfType, fraction float64, set, named []string) {
	n := 0
	for _, id := range set {
		if slices.Contains(named, id) {
			n++
		}
	}
	switch {
	case n == len(set):
		x.Empty += fraction
	case n > len(set)/2:
		x.Behind += fraction
	}
}

// unique returns a sorted copy of ids without duplicates.
func unique(ids []string) []string { return slices.Compact(slices.Sorted(slices.Values(ids))) }

// lossOf builds the DeclareLost command for a request, with the members' incarnations from p.
func lossOf(p *membership.Placement, q admin.LossRequest) *membership.DeclareLost {
	d := &membership.DeclareLost{ExpectVersion: q.ExpectVersion, By: q.By, Why: q.Why}
	for _, id := range unique(q.Members) {
		m, _ := p.Member(id)
		d.Bans = append(d.Bans, membership.Ban{Member: id, Incarnation: m.Incarnation})
	}
	return d
}

// DeclareLost declares the copies of members lost. The members must be down or refilling. It
// returns the loss as the placement records it. A retry with the same non-zero ExpectVersion
// returns the same loss and does not declare a second one.
func (c *Coordinator) DeclareLost(ctx context.Context, q admin.LossRequest) (membership.Loss, error) {
	p, err := c.LeaderPlacement(ctx)
	if err != nil {
		return membership.Loss{}, fmt.Errorf("declare lost: %w", err)
	}
	if l, ok := lossAfter(p, q); ok {
		return l, nil
	}
	d := lossOf(p, q)
	if d.ExpectVersion == 0 {
		d.ExpectVersion = p.Version // the incarnations in d were read at this version
	}
	if err := c.commit(ctx, "declare lost", membership.Command{DeclareLost: d}); err != nil {
		return membership.Loss{}, err
	}
	// Only the placement has its version, because a backup may have come between.
	if p, err = c.LeaderPlacement(ctx); err != nil {
		return membership.Loss{}, fmt.Errorf("declare lost: %w: %w", ErrUnknownOutcome, err)
	}
	q.ExpectVersion = d.ExpectVersion
	l, _ := lossAfter(p, q)
	return l, nil
}

// lossAfter returns the loss that an earlier attempt of the same request recorded, if any. It
// compares only member IDs, because the incarnations may have changed since.
func lossAfter(p *membership.Placement, q admin.LossRequest) (membership.Loss, bool) {
	for _, l := range p.Lost {
		var ids []string
		for _, b := range l.Bans {
			ids = append(ids, b.Member)
		}
		isLater := q.ExpectVersion != 0 && l.Version > q.ExpectVersion
		isSameRequest := l.By == q.By && l.Why == q.Why && slices.Equal(ids, unique(q.Members))
		if isLater && isSameRequest {
			return l, true
		}
	}
	return membership.Loss{}, false
}
