package core

import "reflect"

// This file has what package engine/simtest needs. It compares what a Core holds with what it should
// hold.

// Placement returns the placement that the Core uses, nil before the first one.
func (c *Core) Placement() *Placement {
	if c.placement == nil {
		return nil
	}
	return c.placement.Placement
}

// SharedPartsAreEmpty reports whether the activations that have nothing to do share an empty work, and the
// slots at rest an empty live part.
func (c *Core) SharedPartsAreEmpty() bool {
	return reflect.ValueOf(c.owner.nothing).IsZero() && reflect.ValueOf(packedLive).IsZero()
}

// Snapshot returns all copies in the order of their tokens, including deleted keys and bare
// promises.
func (c *Core) Snapshot() []StoredCopy {
	out := make([]StoredCopy, 0, c.slots.copies)
	c.slots.ascend(0, 0, func(s *slot) bool {
		out = append(out, StoredCopy{s.id, s.meta(), c.lend(s)})
		return true
	})
	return out
}
