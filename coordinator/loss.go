package coordinator

import (
	"context"
	"fmt"
	"math"
	"slices"

	"chainmail/coordinator/membership"
)

// LossRequest names the members whose copies an operator declares lost. Data that only these
// members had is lost permanently.
type LossRequest struct {
	Members       []string `json:"members"`
	ExpectVersion uint64   `json:"expect_version"` // version of the reviewed LossPlan; 0: any
	By            string   `json:"by,omitempty"`
	Why           string   `json:"why,omitempty"`
}

// LossPlan is the result of a dry run of DeclareLost, valid for one version of the placement.
type LossPlan struct {
	Version uint64       `json:"version"`
	Members []LossMember `json:"members"`
	Others  []string     `json:"others"` // members of the ring that are up and not refilling
	Types   []LossOfType `json:"types"`
	Silent  []string     `json:"silent,omitempty"` // members of Others that did not report what they hold
}

// LossMember is a member whose copies would be declared lost.
type LossMember struct {
	ID          string `json:"id"`
	Incarnation uint64 `json:"incarnation,string"`
	Down        bool   `json:"down"`     // false: it is running, but has lost its data
	GivenUp     bool   `json:"given_up"` // its copies were already declared lost
	OnRing      bool   `json:"on_ring"`  // it must fill again, or be removed
	Pinned      int    `json:"pinned"`   // pinned keys, which no other member has
}

// LossOfType estimates what one actor type would lose, as fractions of the token space and as
// numbers of keys.
type LossOfType struct {
	Type       string  `json:"type"` // "" for all types with the default count
	Replicas   int     `json:"replicas"`
	Anew       float64 `json:"anew"`        // all replicas are lost: these keys start empty
	Behind     float64 `json:"behind"`      // a majority is lost: recent writes may be missing
	Keys       int     `json:"keys"`        // number of keys, according to the other members; -1: unknown
	KeysAnew   int     `json:"keys_anew"`   // Keys times Anew; -1: unknown
	KeysBehind int     `json:"keys_behind"` // Keys times Behind; -1: unknown
}

// PlanLoss computes from the leader's placement what DeclareLost would lose. If the request would
// be rejected, the error is a *Refusal.
func (c *Coordinator) PlanLoss(ctx context.Context, q LossRequest) (LossPlan, error) {
	p, err := c.LeaderPlacement(ctx)
	if err != nil {
		return LossPlan{}, fmt.Errorf("plan loss: %w", err)
	}
	_, r := membership.Apply(*p, membership.Command{DeclareLost: lossOf(p, q)})
	if err := refusal(r); err != nil {
		return LossPlan{}, fmt.Errorf("plan loss: %w", err)
	}
	return planLoss(p, q.Members)
}

func planLoss(p *membership.Placement, ids []string) (LossPlan, error) {
	out := LossPlan{Version: p.Version, Others: []string{}, Types: []LossOfType{}}
	for _, id := range unique(ids) {
		m, _ := p.Member(id)
		x := LossMember{ID: id, Incarnation: m.Incarnation, Down: m.Down, GivenUp: m.GivenUp, OnRing: p.Places(id)}
		for _, pin := range p.Pins {
			if pin.Member == id {
				x.Pinned += pin.Keys
			}
		}
		out.Members = append(out.Members, x)
	}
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
		if n := p.Count(typ); n != membership.Pinned {
			x := LossOfType{Type: typ, Replicas: n, Keys: -1, KeysAnew: -1, KeysBehind: -1}
			for _, a := range l.Arcs() {
				x.add(a.Size(), l.Replicas(a.Hi, n), ids)
			}
			out.Types = append(out.Types, x)
		}
	}
	return out, nil
}

// SetTotals fills in the estimated numbers of keys, given the totals per type. Types without an
// entry in p.Types count towards the default type "".
func (p *LossPlan) SetTotals(types []TypeTotal) {
	for i := range p.Types {
		x := &p.Types[i]
		x.Keys = 0
		for _, t := range types {
			named := slices.ContainsFunc(p.Types, func(o LossOfType) bool { return o.Type == t.Type })
			if x.Type == t.Type || x.Type == "" && !named {
				x.Keys += t.Keys
			}
		}
		x.KeysBehind = int(math.Round(float64(x.Keys) * x.Behind))
		x.KeysAnew = int(math.Round(float64(x.Keys) * x.Anew))
	}
}

// add accounts for one range, given its fraction of the token space, its replica set, and the
// members to be declared lost. If a majority of the set is lost, acknowledged writes may be
// missing, because a write needs only a majority.
func (x *LossOfType) add(fraction float64, set, named []string) {
	n := 0
	for _, id := range set {
		if slices.Contains(named, id) {
			n++
		}
	}
	switch {
	case n == len(set):
		x.Anew += fraction
	case n > len(set)/2:
		x.Behind += fraction
	}
}

// unique returns a sorted copy of ids without duplicates.
func unique(ids []string) []string { return slices.Compact(slices.Sorted(slices.Values(ids))) }

// lossOf builds the DeclareLost command for a request, with the members' incarnations from p.
func lossOf(p *membership.Placement, q LossRequest) *membership.DeclareLost {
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
func (c *Coordinator) DeclareLost(ctx context.Context, q LossRequest) (membership.Loss, error) {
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
	return membership.Loss{Version: d.ExpectVersion + 1, Bans: d.Bans, By: d.By, Why: d.Why}, nil
}

// lossAfter returns the loss that an earlier attempt of the same request recorded, if any. It
// compares only member IDs, because the incarnations may have changed since.
func lossAfter(p *membership.Placement, q LossRequest) (membership.Loss, bool) {
	for _, l := range p.Lost {
		var ids []string
		for _, b := range l.Bans {
			ids = append(ids, b.Member)
		}
		if q.ExpectVersion != 0 && l.Version == q.ExpectVersion+1 &&
			l.By == q.By && l.Why == q.Why && slices.Equal(ids, unique(q.Members)) {
			return l, true
		}
	}
	return membership.Loss{}, false
}
