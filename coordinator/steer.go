package coordinator

import (
	"context"

	"chainmail/coordinator/membership"
)

// Cordon implements chainmail.Coordinator.
func (c *Coordinator) Cordon(ctx context.Context, member string) error {
	return c.Steer(ctx, "cordon member "+member, membership.Steer{Cordon: member})
}

// Uncordon implements chainmail.Coordinator.
func (c *Coordinator) Uncordon(ctx context.Context, member string) error {
	return c.Steer(ctx, "uncordon member "+member, membership.Steer{Uncordon: member})
}

// SetOwner implements chainmail.Coordinator.
func (c *Coordinator) SetOwner(ctx context.Context, typ, key, member string) error {
	x := membership.ParsePreference(typ, key, member)
	return c.Steer(ctx, "set the owner of a key", membership.Steer{Prefer: &x})
}

// EnableBalancer implements chainmail.Coordinator.
func (c *Coordinator) EnableBalancer(ctx context.Context) error {
	return c.Steer(ctx, "enable the balancer", membership.Steer{EnableBalancer: true})
}

// DisableBalancer implements chainmail.Coordinator.
func (c *Coordinator) DisableBalancer(ctx context.Context) error {
	return c.Steer(ctx, "disable the balancer", membership.Steer{DisableBalancer: true})
}

// Steer commits a command that changes who owns keys. what describes it for an error.
func (c *Coordinator) Steer(ctx context.Context, what string, cmd membership.Steer) error {
	if err := c.commit(ctx, what, membership.Command{Steer: &cmd}); err != nil {
		return err
	}
	c.CatchUp(ctx) // the caller's next request to this member should see the effect
	return nil
}
