package coordinator

import (
	"context"
	"fmt"
	"slices"

	"chainmail/coordinator/membership"
	"chainmail/internal/peer"
	"chainmail/internal/syncx"
	"chainmail/internal/upgrade"
)

// Register records this process in the placement, and returns once that is committed. It returns
// ErrTaken if another process may run as this member, and a *Refusal if the log refuses this one.
func (c *Coordinator) Register(ctx context.Context, x membership.Process) error {
	c.self.Store(&x)
	if err := c.requestID(ctx); err != nil {
		return fmt.Errorf("register member %s: %w", x.ID, err)
	}
	q := membership.Register{Member: c.cfg.Self, Starts: x.Starts, ListedAt: x.ListedAt,
		Version: x.Version, Types: c.cfg.Types}
	q.Member.Incarnation = x.Incarnation
	q.Member.Start = x.Start
	q.Member.Nonce = x.Nonce
	p, err := c.LeaderPlacement(ctx) // the local placement may lag
	if err != nil {
		return fmt.Errorf("register member %s: %w", x.ID, err)
	}
	if p.Cluster() < upgrade.Codes {
		q.Member.Code = 0
	}
	if old, _ := p.Record(x.ID); p.KeepsWeight(old) && old.Weight != q.Member.Weight {
		c.log.Warn(`the "weight" setting is ignored, because this member is on the ring with another weight; `+
			"to change that: cluster change apply --weight "+membership.Weight{Member: x.ID, Weight: q.Member.Weight}.String(),
			"member", x.ID)
	}
	if x.ListedAt == 0 { // a new store may replace another one
		old, _ := p.Member(x.ID)
		q.Seen = old.Incarnation
		// The old store may only be unmounted. It is replaced only if others can supply its keys.
		if old.Durable && old.Incarnation != x.Incarnation {
			q.Sources = c.findSources(ctx, p)
		}
	}
	return c.commit(ctx, "register member "+x.ID, membership.Command{Register: &q})
}

// findSources returns the sorted IDs of the other members whose listed processes answer.
func (c *discovery) findSources(ctx context.Context, p *membership.Placement) (ids []string) {
	ctx, done := context.WithTimeout(ctx, joinTimeout)
	defer done()
	up := slices.DeleteFunc(slices.Clone(p.Members), func(m membership.Member) bool {
		return m.Down || m.ID == c.cfg.Self.ID
	})
	ask := func(ctx context.Context, m membership.Member) (Status, error) {
		return RequestStatus.Call(ctx, c.cfg.Requests.At(m.Address, m.ID), peer.None{})
	}
	for _, r := range syncx.FanOut(ctx, up, ask) {
		if m, s := r.Target, r.Value; r.Err == nil && s.Incarnation == m.Incarnation && s.Start == m.Start {
			ids = append(ids, m.ID)
		}
	}
	slices.Sort(ids)
	return ids
}
