package core

import (
	"slices"

	"chainmail/engine/protocol"
)

// pinUseTTL is how long a pinned type counts as in use after a request to write one of its keys.
const pinUseTTL = 1000 * ms

// pinGate keeps a replica from storing pinned keys of which Raft does not know. The removal of its
// member would lose them without a warning. The member opens the gate for a type once Raft has
// recorded it, and closes the gate before it withdraws that record.
type pinGate struct {
	env     *env
	cluster *cluster
	copies  *copies

	open   []string                 // types
	usedAt map[string]protocol.Time // by type: the last request, whether it was admitted or not
}

// OpenPinned sets the pinned types whose keys this member may write. At first there are none.
//
// It returns the pinned types that are in use: one of their keys has just been written, waits for that,
// or has a change that the store lacks. So if a type is in neither list, the store has all its keys.
func (c *Core) OpenPinned(types []string) (inUse []string) {
	g := c.replica.pins
	g.open = types
	for typ := range g.usedAt {
		if g.isUsed(typ) || g.hasUnwritten(typ) {
			inUse = append(inUse, typ)
		}
	}
	slices.Sort(inUse)
	return inUse
}

// admits reports whether a replica may serve a request for a pinned key of the given type.
func (g *pinGate) admits(typ string, request protocol.Body) bool {
	// Only an Accept stores a state. But while the Prepare waits, no handler runs, so that callers
	// get a definite error. Queries need neither.
	if kind := request.Kind(); kind != protocol.KindPrepare && kind != protocol.KindAccept {
		return true
	}
	// The gate of a member that was removed and joins again may still be open. An abort of that
	// join would check nothing.
	isOpen := slices.Contains(g.open, typ) && g.cluster.placement.base.Has(g.env.cfg.Self)
	if !isOpen && !g.isUsed(typ) {
		g.env.emit(&Report{What: protocol.ReportPinned, Shard: g.env.shard})
	}
	g.usedAt[typ] = g.env.now
	return isOpen
}

func (g *pinGate) isUsed(typ string) bool {
	at, ok := g.usedAt[typ]
	return ok && g.env.now-at < pinUseTTL
}

func (g *pinGate) hasUnwritten(typ string) bool {
	for change := range g.copies.unwritten.all() {
		if change.slot.id.Type == typ {
			return true
		}
	}
	return false
}
