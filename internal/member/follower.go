package member

import (
	"fmt"

	"chainmail/coordinator/membership"
	"chainmail/engine"
	"chainmail/internal/bridge"
	"chainmail/transport"
)

// follower passes every new placement to the parts of this member that need it, such as the
// engine, the transport and the failure detector.
type follower struct {
	*clusterView
	registrar    *registrar
	sender       *sender
	reachability *reachability
	joiner       *joiner
	leaver       *leaver
	bound        string // ID of the cluster that the store is bound to
}

// run applies each new placement, from the Raft log or directly from the leader, until the member
// stops. It starts leaver.depart when this member may leave the cluster.
func (f *follower) run() {
	w := f.Coordinator.Watch()
	defer w.Close()
	var last *membership.Placement
	placed := false    // this member has been on the ring
	isLeaving := false // Leave was called
	note := func(p *membership.Placement) {
		m, _ := p.Member(f.ID) // an old placement may list another incarnation, or none
		if !placed && p.Places(f.ID) && m.Incarnation == f.Incarnation {
			placed = true
			f.joiner.stop() // stop rejoining: if a change removes the member from now on, it must stay out
			f.notePlaced()
		}
	}
	for {
		select {
		case p := <-w.C():
			f.Reporter.Changed()
			if last != nil && p.Revision < last.Revision { // the leader has already sent a newer placement
				continue
			}
			f.apply(last, p)
			last = p
			note(p)
		case p := <-f.registrar.fetched:
			if last == nil || p.Revision > last.Revision {
				f.apply(last, p)
				last = p
				note(p) // by the time the Raft log catches up, a change may have removed the member again
			}
		case <-f.leaver.leaves:
			isLeaving = true
		case <-f.ctx.Done():
			return
		}
		if last == nil {
			continue
		}
		// Absence from a placement means removal only if this member was on the ring at or before
		// that revision.
		placedAt := f.placedAt.Load()
		wasPlaced := placed || placedAt != 0 && placedAt <= last.Revision
		if f.leaver.shouldDepart(last, wasPlaced, isLeaving) && f.leaver.departing.CompareAndSwap(false, true) {
			f.wg.Go(f.leaver.depart)
		}
	}
}

// apply passes a new placement to the parts of the node. last is the placement before it, or nil
// for the first one.
func (f *follower) apply(last, p *membership.Placement) {
	f.newest.Store(p)
	if !f.bind(p.ClusterID) {
		return
	}
	moved := false
	f.updateAddresses(func(addresses map[string]string) {
		for _, m := range p.Members {
			moved = moved || addresses[m.ID] != "" && addresses[m.ID] != m.Address
			addresses[m.ID] = m.Address
		}
	})
	f.sender.sendEarly()
	if moved {
		f.Transport.Readdress()
	}
	id := transport.Identity{Version: p.Version, RingDigest: f.RingDigest(p)}
	f.identity.Store(&id)
	f.Engine.SetPlacement(bridge.Placement(p), f.Coordinator.IsLeader())
	f.reachability.watch(p)
	f.raiseRevision(p.Revision) // must be last: peers assume that a member reporting this revision monitors all its members
}

// bind records in the coordinator and the store which cluster their data belongs to, and reports
// whether it succeeded. On failure it stops the member, before the member has answered any call.
func (f *follower) bind(cluster string) bool {
	if cluster == "" || f.bound == cluster {
		return true
	}
	err := f.Coordinator.Bind(cluster)
	if err == nil && f.Durable {
		err = f.Watch.Write("copies", CopiesWrite, func() error { return f.Store.Bind(f.ctx, cluster) })
	}
	if err != nil {
		if f.ctx.Err() == nil {
			f.Engine.Fail(fmt.Errorf("%w: %w", engine.ErrStore, err))
		}
		return false
	}
	f.bound = cluster
	return true
}

// WantPlacement gives the engine the newest placement in the local Raft log. The engine calls it
// when a message shows that its own placement is outdated.
func (f *follower) WantPlacement() {
	f.Engine.SetPlacement(bridge.Placement(f.Coordinator.Placement()), f.Coordinator.IsLeader())
}
