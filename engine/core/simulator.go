package core

import (
	"reflect"

	"chainmail/engine/protocol"
)

// This file has the accessors that package integration/internal/simtest uses to compare a Core's state with the
// expected state.

// SharedPartsAreEmpty lets the simulator check an invariant: it reports whether the placeholder
// struct that all idle activations share (env.noWork) is still unmodified.
func (c *Core) SharedPartsAreEmpty() bool { return reflect.ValueOf(c.env.noWork).IsZero() }

// Snapshot returns all copies in token order, including tombstones and copies that hold only a
// promise.
func (c *Core) Snapshot() (out []protocol.StoredCopy) {
	c.copies.scan(protocol.ByToken, protocol.Position{}, lastAt, func(e *protocol.Entry) bool {
		out = append(out, protocol.StoredCopy{Key: e.Key, Meta: e.Meta, Pages: c.copies.pagesOf(e)})
		return true
	})
	return out
}
