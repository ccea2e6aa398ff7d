package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"chainmail/coordinator/membership"
)

// joinTimeoutFactor times DownAfter is how long the cluster waits for a member that died while it
// joined. Nothing depends on its copies yet, but no other change can begin before this one ends.
const joinTimeoutFactor = 10

// gone reports whether the cluster continues without a member. A member with pinned keys is never
// gone. The log would refuse to take it off the ring, and other dead members would wait behind it.
func (c *leader) gone(m membership.Member, joins bool) bool {
	if !c.downForLong(m, joins) {
		return false
	}
	p := c.Placement()
	pinned := slices.ContainsFunc(p.Pins, func(x membership.Pin) bool { return x.Member == m.ID })
	if pinned && c.spared[m.ID] != p.Revision {
		c.spared[m.ID] = p.Revision
		c.log.Warn("a member that is down is not removed, because it holds pinned keys: start it, or remove it with --drop-pinned", "member", m.ID)
	}
	return !pinned
}

func (c *leader) downForLong(m membership.Member, joins bool) bool {
	down := c.health.down
	if m.Incarnation == 0 { // its copies were declared lost, so Config.Peers does not watch it
		down = c.health.silentFor
	}
	if joins {
		return down(m.ID, joinTimeoutFactor*c.cfg.DownAfter)
	}
	return c.cfg.RemoveDownAfter > 0 && down(m.ID, c.cfg.RemoveDownAfter)
}

// goOn lets the cluster continue without members that are gone. It retargets the running change,
// removes a member from the ring, or forgets a standby. Each call does at most one of these.
func (c *leader) goOn(p *membership.Placement) {
	q, ok := membership.WithoutGone(p, c.gone)
	for _, m := range p.Members {
		keeps := !membership.In(p.Base, m.ID) && p.Keeps(m.ID) // it has left the ring with the only copies of some keys
		if ok || p.Running != nil || !m.Down || keeps || !c.gone(m, false) {
			continue
		}
		if !membership.In(p.Base, m.ID) {
			c.unregisterStandby(m)
			return
		}
		if ok = len(p.Base) > 1; ok {
			q = membership.ChangeCommand{Remove: []string{m.ID}, ExpectVersion: p.Version, Why: fmt.Sprintf("%s was down for more than %s", m.ID, c.cfg.RemoveDownAfter)}
		}
	}
	if !ok || p.Revision == c.refusedAt {
		return
	}
	ctx, done := context.WithTimeout(c.ctx, c.cfg.Heartbeat)
	defer done()
	id, err := c.submit(ctx, ChangeRequest{Add: q.Add, Remove: q.Remove, ExpectVersion: q.ExpectVersion, Retarget: q.Retarget, AllowMissingTypes: q.AllowMissingTypes, By: c.cfg.Self.ID, Why: q.Why})
	var r *Refusal
	if errors.As(err, &r) {
		c.refusedAt = p.Revision // the log would refuse it again at the same placement
	}
	c.warn(fmt.Sprintf("go on without %v", q.Remove), err)
	if err == nil {
		c.log.Warn("the cluster goes on without members that are down", "member", q.Remove, "change", id, "reason", q.Why)
	}
}

// unregisterStandby removes a member that is not on the ring from Raft and from the list of members.
func (c *leader) unregisterStandby(m membership.Member) {
	if time.Since(c.forgot) < votesEvery {
		return
	}
	c.forgot = time.Now()
	ctx, done := context.WithTimeout(c.ctx, c.cfg.Heartbeat)
	defer done()
	err := c.letGo(ctx, m.ID, m.Incarnation)
	c.warn("forget standby "+m.ID, err)
	if err == nil {
		c.log.Warn("a standby that was down for long is forgotten", "member", m.ID, "elapsed", c.cfg.RemoveDownAfter)
	}
}
