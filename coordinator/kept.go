package coordinator

import (
	"context"

	"chainmail/coordinator/membership"
)

// releaseKept submits a change that moves the single-replica keys of a kept member to where the
// ring places them, once that member is back. See membership.Kept.
func (c *leader) releaseKept(p *membership.Placement) {
	if !p.Releasable() {
		return
	}
	ctx, done := context.WithTimeout(c.ctx, c.cfg.Heartbeat)
	defer done()
	back := p.Kept[len(p.Kept)-1].Member
	_, err := c.submit(ctx, ChangeRequest{Release: true, ExpectVersion: p.Version, By: c.cfg.Self.ID, Why: "member " + back + " is back with the only copies of keys"})
	c.warn("move keys with one replica", err)
}
