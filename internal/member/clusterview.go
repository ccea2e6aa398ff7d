package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/transport"
)

// clusterView is this member's view of its cluster. The local Raft log is not the only source: the
// leader or another member may send a newer placement before Raft delivers it.
type clusterView struct {
	*env
	cluster   atomic.Pointer[string]               // the ID of the cluster that this member is bound to
	identity  atomic.Pointer[transport.Identity]   // the fields that depend on the placement
	addresses atomic.Pointer[map[string]string]    // member -> address
	newest    atomic.Pointer[membership.Placement] // the last placement that the follower has applied
	verified  atomic.Pointer[protocol.Placement]   // the newest verified placement sent by another member
	revision  atomic.Uint64                        // highest placement revision received, from Raft or from another member
}

func newClusterView(e *env) *clusterView {
	e.MinVersion = cmp.Or(e.MinVersion, new(coordinator.MinVersion))
	k := &clusterView{env: e}
	k.cluster.Store(&e.ClusterID)
	k.identity.Store(&transport.Identity{})
	k.addresses.Store(&map[string]string{})
	return k
}

// Identity returns the identity that this member sends in transport handshakes.
func (k *clusterView) Identity() transport.Identity {
	id := *k.identity.Load()
	id.ClusterID, id.Member, id.Incarnation, id.Start = *k.cluster.Load(), k.ID, k.Incarnation, k.StartNumber()
	id.MinVersion = k.MinVersion.Load()
	if k.isOpen() {
		id.Generation, id.Clock = k.Coordinator.Generation(), uint64(k.Engine.Now())
	}
	return id
}

// SetClusterID sets the ID of this member's cluster, so that the transport refuses connections
// with other clusters and closes existing ones.
func (k *clusterView) SetClusterID(id string) {
	k.cluster.Store(&id)
	k.Transport.DropOtherClusters()
}

// raiseMinVersion records a membership.Placement.MinVersion. It reports whether this member has just
// learned that its own placement is below it.
func (k *clusterView) raiseMinVersion(version uint64) (isOutdated bool) {
	isHigher, err := k.MinVersion.Raise(version)
	if err != nil {
		k.Logger.Warn("cannot save that an older Raft log was given up", "member", k.ID, "error", err)
	}
	return isHigher && k.isOpen() && k.latest().Version < version
}

// checkNotLost returns an error if this member knows that the cluster has gone on without it, or
// without its Raft log. It must then serve nothing, although it may still reach a quorum of some
// keys: their values are old, and their writes are lost. Call it only after Start.
func (k *clusterView) checkNotLost() error {
	if err := k.Err(); errors.Is(err, ErrRemoved) {
		return err
	}
	if p := k.latest(); p.ClusterID != "" && p.Version < k.MinVersion.Load() {
		return fmt.Errorf("member %s is at version %d of a Raft log whose members were declared lost; "+
			"use the members of the recovered log, and let this one reach them", k.ID, p.Version)
	}
	return nil
}

// resolve returns the address of a member.
func (k *clusterView) resolve(member string) (addr string, ok bool) {
	addr, ok = (*k.addresses.Load())[member]
	return addr, ok
}

// latest returns the newest placement that this member uses. For a few seconds after a start, this
// may be a placement fetched from the leader that is ahead of the local Raft log.
func (k *clusterView) latest() *membership.Placement {
	p := k.Coordinator.Placement()
	if q := k.newest.Load(); q != nil && q.Revision > p.Revision {
		return q
	}
	return p
}

// Seen returns the newest placement that this member has received if it is newer than p, and nil
// otherwise. The leader sends each stage of a change directly to the engines, so the engine may be
// ahead of the local Raft log.
func (k *clusterView) Seen(ctx context.Context, p *membership.Placement) *membership.Placement {
	if !k.isOpen() {
		return nil
	}
	newest := p
	if q := k.latest(); q.Revision > p.Revision {
		newest = q
	}
	for shard := range protocol.Shards { // shards may switch to a new placement at different times
		var v *protocol.Placement
		err := k.Engine.Do(ctx, shard, func(c *core.Core) { v = c.Placement() })
		if err == nil && v != nil && v.Revision > newest.Revision {
			q := membership.FromView(*newest, v)
			newest = &q
		}
	}
	if newest == p {
		return nil
	}
	return newest
}

// raiseRevision records that this member has received the placement with the given revision. It
// keeps the highest one, which heartbeats report.
func (k *clusterView) raiseRevision(revision uint64) {
	for old := k.revision.Load(); old < revision && !k.revision.CompareAndSwap(old, revision); {
		old = k.revision.Load()
	}
}

// updateAddresses atomically updates the table of member addresses, by calling the given function
// on a copy, possibly more than once. Members that have left stay in the table for a while (see
// pruneRemovedMembers), because they may still wait for answers.
func (k *clusterView) updateAddresses(change func(addresses map[string]string)) {
	for {
		old := k.addresses.Load()
		addresses := maps.Clone(*old)
		change(addresses)
		if k.addresses.CompareAndSwap(old, &addresses) {
			return
		}
	}
}

// addAddresses learns the addresses of new members from a placement that another member has sent.
// The engine uses that placement immediately. Without the addresses, its messages to new members
// would be lost until the local Raft log lists them.
func (k *clusterView) addAddresses(v *protocol.Placement) {
	addresses := *k.addresses.Load()
	unknown := func(m protocol.MemberInfo) bool { return m.Address != "" && addresses[m.ID] == "" }
	if !slices.ContainsFunc(v.Members, unknown) {
		return
	}
	k.updateAddresses(func(to map[string]string) {
		for _, m := range v.Members {
			if unknown(m) && to[m.ID] == "" {
				to[m.ID] = m.Address
			}
		}
	})
}

// serves reports whether this member may own keys and answer calls. It may once the latest
// placement lists its current process.
func (k *clusterView) serves() bool { return k.listedBy(k.latest()) }

// listedBy reports whether placement p lists this very process: this member, with its current
// incarnation and start ID.
func (k *clusterView) listedBy(p *membership.Placement) bool {
	m, ok := p.Member(k.ID)
	return ok && k.isSelf(m)
}

// lists reports whether the given member is in the latest placement, or in a newer one that
// another member has sent. It returns true while this member has no placement and cannot tell.
func (k *clusterView) lists(id string) bool { return k.listsAt(k.latest(), id) }

// listsAt reports whether the given member is in placement p, or in a newer one that another
// member has sent. It returns true if p belongs to no cluster yet. p must come from latest.
func (k *clusterView) listsAt(p *membership.Placement, id string) bool {
	if _, ok := p.Member(id); ok || p.ClusterID == "" {
		return true
	}
	v := k.verified.Load()
	if v == nil || v.Revision <= p.Revision {
		return false
	}
	_, ok := v.Member(id)
	return ok
}

// joined reports whether p lists this member's current incarnation. A joining member replays the
// Raft log from the beginning, so a placement from before that point may list members that were
// removed long ago.
func (k *clusterView) joined(p *membership.Placement) bool {
	m, _ := p.Member(k.ID)
	return m.Incarnation == k.Incarnation
}

// registered reports whether the local Raft log lists this member's current process. Until then
// the Raft log may still be catching up, and may list members that were removed long ago.
func (k *clusterView) registered() bool { return k.listedBy(k.Coordinator.Placement()) }

// Trusts reports whether this member is certain that another member is part of the cluster now.
func (k *clusterView) Trusts(id string) bool {
	p := k.Coordinator.Placement()
	_, listed := p.Member(id)
	return listed && k.listedBy(p)
}
