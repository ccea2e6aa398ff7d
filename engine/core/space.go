package core

import (
	"slices"

	"chainmail/engine/protocol"
)

// A member whose disk is full (see Reach.Full) must not store more, and must not keep the others
// from doing so:
//
//   - It yields its keys to other owners, and pauses its fills.
//   - As a replica it ignores requests that would make a copy larger. That is safe, because any
//     message may be lost. It still stores deletes, which free its space.
//   - The others do not repair its copies, and do not wait for it. When it has space again, they
//     compare their copies with it, as after an outage.
//
// If a key has no quorum without full members, its owner refuses to let the state grow. The full
// members then take part in the remaining commits, so that the key can be read and deleted.

func (c *cluster) isFull(id string) bool { return slices.Contains(c.full, id) }

// neededFullReplica returns a replica with a full disk if owner cannot commit the slot's key
// without such replicas. Otherwise it returns "".
func (c *cluster) neededFullReplica(s *slot, owner string) string {
	if len(c.full) == 0 {
		return ""
	}
	p := c.place(s)
	hasSpace := func(id string) bool { return !c.isFull(id) && c.mayAnswer(id) && c.links.connected(owner, id) }
	if c.quorum(p, W, hasSpace) {
		return ""
	}
	for _, id := range union(p.base, p.joint) {
		if c.isFull(id) && !c.isDown(id) {
			return id
		}
	}
	return ""
}

// hasSpaceFor reports whether a member may store more pages. hasState is false for those of a
// tombstone. A full member takes a tombstone while it can be garbage-collected, because that needs
// the same one on all replicas.
func (c *cluster) hasSpaceFor(id string, hasState bool) bool {
	if !c.isFull(id) {
		return true
	}
	return !hasState && c.placement.Stage == protocol.Stable && c.mayAnswer(id)
}

// hasSpaceToPromise reports whether this member may store a promise to owner. Only the first
// promise for a key takes space.
func (r *replica) hasSpaceToPromise(s *slot, owner string) bool {
	return s.hasCopy() || !r.cluster.isFull(r.env.cfg.Self) || r.cluster.neededFullReplica(s, owner) != ""
}

// hasSpaceToAccept reports whether this member may store a commit of owner.
func (r *replica) hasSpaceToAccept(s *slot, owner string, b *protocol.Accept) bool {
	self := r.env.cfg.Self
	if !r.cluster.isFull(self) || r.cluster.hasSpaceFor(self, containsState(b.Pages)) {
		return true
	}
	if s.hasCopy() && addedBytes(s.pages, b) <= 0 {
		return true
	}
	// An owner that needs this member lets only bookkeeping grow. But a copy that is behind would grow
	// by all that it has missed, so that reads alone could use up the reserve.
	return s.stamp == b.Prev && !isCatchUp(b) && r.cluster.neededFullReplica(s, owner) != ""
}

func containsState(pages []protocol.Page) bool {
	return slices.ContainsFunc(pages, func(p protocol.Page) bool { return !protocol.IsDedupPage(p.Name) })
}

// addedBytes returns by how much a commit would make a copy with the given pages grow.
func addedBytes(have protocol.Pages, b *protocol.Accept) (n int) {
	for _, p := range b.Pages {
		n += len(p.Name) + len(p.Data)
	}
	if b.Full {
		return n - have.Bytes()
	}
	for _, name := range append(pageNames(b.Pages), b.Removed...) {
		if data, ok := have.Data(name); ok {
			n -= len(name) + len(data)
		}
	}
	return n
}

// noteFreedDisks schedules the repair of the members that are no longer full. Call it before full
// becomes the current list. The sweep begins at most one such repair in Config.SweepEvery.
func (h *handover) noteFreedDisks(full []string) {
	for _, id := range h.cluster.full {
		if id != h.env.cfg.Self && !slices.Contains(full, id) && h.cluster.hasCounted(id) {
			h.postponed[id] = true
		}
	}
}
