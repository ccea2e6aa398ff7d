package core

import "reflect"

// This file has the accessors that package engine/simtest uses to compare a Core's state with the
// expected state.

// SharedPartsAreEmpty lets the simulator check an invariant: it reports whether the placeholder
// struct that all idle activations share (env.noWork) is still unmodified.
func (c *Core) SharedPartsAreEmpty() bool { return reflect.ValueOf(c.env.noWork).IsZero() }

// Snapshot returns all copies in token order, including tombstones and copies that hold only a
// promise.
func (c *Core) Snapshot() (out []StoredCopy) {
	c.copies.scan(ByToken, Position{}, lastAt, func(e *Entry) bool {
		out = append(out, StoredCopy{Key: e.Key, Meta: e.Meta, Pages: c.copies.pagesOf(e)})
		return true
	})
	return out
}
