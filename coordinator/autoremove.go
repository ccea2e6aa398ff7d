package coordinator

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"chainmail/coordinator/membership"
)

// joinTimeoutFactor, multiplied by Config.DownAfter, is how long the cluster waits for a member
// that went down while joining. The wait is short because nothing depends on the member's copies
// yet, and the stalled change blocks all others.
const joinTimeoutFactor = 10

// gone reports whether the cluster should give up on a member that is down. It never does for a
// member with pinned keys: the change that removes it would be rejected, and would hold up the
// removal of other dead members.
func (c *leader) gone(m membership.Member, joins bool) bool {
	if !c.downForLong(m, joins) {
		return false
	}
	p := c.Placement()
	pinned := slices.ContainsFunc(p.Pins, func(x membership.Pin) bool { return x.Member == m.ID })
	if pinned && c.warnedPinned[m.ID] != p.Revision {
		c.warnedPinned[m.ID] = p.Revision
		c.log.Warn("a member that is down is not removed, because it holds pinned keys: "+
			"start it, or remove it with --drop-pinned", "member", m.ID)
	}
	return !pinned
}

// downForLong reports whether a member has been down for Config.RemoveDownAfter, or for the join
// timeout if joins is set. Only time under this leader counts. Without a leader, a member cannot
// register, and after an outage of the majority, the other members are probably about to start.
func (c *leader) downForLong(m membership.Member, joins bool) bool {
	down := c.health.down
	if m.Incarnation == 0 { // its copies were declared lost, so Config.Peers does not monitor it
		down = c.health.silentFor
	}
	d := c.cfg.RemoveDownAfter
	if joins {
		d = joinTimeoutFactor * c.cfg.DownAfter
	}
	return d > 0 && time.Since(c.leadingSince) >= d && down(m.ID, d)
}

// removeDeadMembers removes members that have been down for too long. Each call does at most one
// thing: it takes them out of the running change, removes a member from the ring, or unregisters a
// standby.
func (c *leader) removeDeadMembers(p *membership.Placement) {
	q, ok := membership.WithoutGone(p, c.gone)
	for _, m := range p.Members {
		// A member may be off the ring and still have the only copies of some keys.
		keeps := !membership.In(p.Base, m.ID) && p.Keeps(m.ID)
		if ok || p.Running != nil || !m.Down || keeps || !c.gone(m, false) {
			continue
		}
		if !membership.In(p.Base, m.ID) {
			c.unregisterStandby(m)
			return
		}
		if ok = len(p.Base) > 1; ok {
			q = membership.ChangeCommand{Remove: []string{m.ID}, ExpectVersion: p.Version}
			q.Why = fmt.Sprintf("%s was down for more than %s", m.ID, c.cfg.RemoveDownAfter)
		}
	}
	if !ok || p.Revision == c.refusedAt {
		return
	}
	q.Key, q.By = NewKey(), c.cfg.Self.ID
	r, err := c.tryPropose(fmt.Sprintf("go on without %v", q.Remove), membership.Command{Change: &q})
	if errors.Is(err, ErrRefused) {
		c.refusedAt = p.Revision // do not retry until the placement has changed
	}
	if err == nil {
		c.log.Warn("the cluster goes on without members that are down", "member", q.Remove, "change", r.ID, "reason", q.Why)
	}
}

// unregisterStandby removes a member that is not on the ring from Raft and from the list of members.
func (c *leader) unregisterStandby(m membership.Member) {
	if time.Since(c.lastUnregister) < votersInterval {
		return
	}
	c.lastUnregister = time.Now()
	if c.tryRemove("forget standby "+m.ID, m) {
		c.log.Warn("a standby that was down for long is forgotten", "member", m.ID, "elapsed", c.cfg.RemoveDownAfter)
	}
}
