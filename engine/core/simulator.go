package core

import "reflect"

// This file has the accessors that package engine/simtest uses to compare a Core's state with the
// expected state.

// SharedPartsAreEmpty reports whether two shared placeholders still have their zero value, as they
// always must: the work of idle activations (env.noWork) and the live part of packed slots
// (packedLive).
func (c *Core) SharedPartsAreEmpty() bool {
	return reflect.ValueOf(c.env.noWork).IsZero() && reflect.ValueOf(packedLive).IsZero()
}

// Snapshot returns all copies in token order, including tombstones and copies that hold only a
// promise.
func (c *Core) Snapshot() []StoredCopy {
	out := make([]StoredCopy, 0, c.copies.slots.copies)
	c.copies.slots.ascend(0, 0, func(s *slot) bool {
		out = append(out, StoredCopy{s.id, s.meta(), c.copies.lend(s)})
		return true
	})
	return out
}
