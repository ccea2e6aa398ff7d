package coordinator

import (
	"context"

	"chainmail/coordinator/membership"
)

// WithdrawPins records in the placement that a member has no pinned keys of some types. It is
// refused if the placement has changed since the given revision.
func (c *Coordinator) WithdrawPins(ctx context.Context, member string, types []string, revision uint64) error {
	cmd := membership.Command{Seen: revision}
	for _, typ := range types {
		cmd.Pins = append(cmd.Pins, membership.Pin{Member: member, Type: typ})
	}
	return c.commit(ctx, "withdraw pinned keys", cmd)
}
