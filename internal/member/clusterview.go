package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"sync/atomic"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/syncx"
	"chainmail/transport"
)

// clusterView is what this member derives from the newest placement.
type clusterView struct {
	*env
	cluster   atomic.Pointer[string]             // the ID of the cluster that this member is bound to
	identity  atomic.Pointer[transport.Identity] // the fields that depend on the placement
	addresses atomic.Pointer[map[string]string]  // member -> address
	revision  atomic.Uint64                      // of the last placement that all parts have; heartbeats report it
	isUniform atomic.Bool                        // all members in that placement have this process's Code
	wanted    chan struct{}                      // capacity 1: see WantPlacement
}

func newClusterView(e *env) *clusterView {
	e.MinVersion = cmp.Or(e.MinVersion, new(coordinator.MinVersion))
	k := &clusterView{env: e, wanted: make(chan struct{}, 1)}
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
	return isHigher && k.isOpen() && k.Placement().Version < version
}

// checkNotLost returns an error if this member knows that the cluster has gone on without it, or
// without its Raft log. It must then serve nothing, although it may still reach a quorum of some
// keys: their values are old, and their writes are lost. Call it only after Start.
func (k *clusterView) checkNotLost() error {
	if err := k.Err(); errors.Is(err, ErrRemoved) {
		return err
	}
	if p := k.Placement(); p.ClusterID != "" && p.Version < k.MinVersion.Load() {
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

// WantPlacement makes this member fetch the placement in the background, because another member has a
// newer one. It implements engine.Cluster.
func (k *clusterView) WantPlacement() { syncx.Signal(k.wanted) }

// Placement returns the newest placement that this member knows. Call it only after Start.
func (e *env) Placement() *membership.Placement { return e.Caller.Placement() }

// Seen returns the newest placement that this member has received if it is newer than p, and nil
// otherwise. After a restart, the engine has the one that the store has saved.
func (k *clusterView) Seen(ctx context.Context, p *membership.Placement) *membership.Placement {
	if !k.isOpen() {
		return nil
	}
	newest := p
	if q := k.Placement(); q.Revision > p.Revision {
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

// serves reports whether the latest placement lists this process. Until then, the member owns no keys. Its
// Raft log may still be catching up, and may list members that were removed long ago.
func (k *clusterView) serves() bool { return k.IsListedIn(k.Placement()) }

// IsListedIn reports whether placement p lists this very process: this member, with its current
// incarnation and start ID.
func (k *clusterView) IsListedIn(p *membership.Placement) bool {
	m, ok := p.Member(k.ID)
	return ok && k.isSelf(m)
}

// lists reports whether the given member is in placement p. It returns true if p belongs to no cluster yet,
// because this member cannot tell then.
func lists(p *membership.Placement, id string) bool {
	_, ok := p.Member(id)
	return ok || p.ClusterID == ""
}

// joined reports whether p lists this member's current incarnation. A joining member replays the
// Raft log from the beginning, so a placement from before that point may list members that were
// removed long ago.
func (k *clusterView) joined(p *membership.Placement) bool {
	m, _ := p.Member(k.ID)
	return m.Incarnation == k.Incarnation
}

// Trusts reports whether this member is certain that another member is part of the cluster now.
func (k *clusterView) Trusts(id string) bool {
	p := k.Placement()
	_, listed := p.Member(id)
	return listed && k.IsListedIn(p)
}
