package member

import (
	"fmt"

	"chainmail/coordinator/membership"
	"chainmail/engine"
	"chainmail/internal/bridge"
	"chainmail/transport"
)

// follower passes every new placement to the parts that need it.
type follower struct {
	*known
	registrar *registrar
	carrier   *carrier
	reach     *reach
	entrance  *entrance
	leaver    *leaver
	bound     string // ID of the cluster that the store is bound to
}

// run applies each new placement, from the Raft log or directly from the leader, until the member
// stops. It starts leaver.depart when this member may leave the cluster.
func (f *follower) run() {
	w := f.Coordinator.Watch()
	defer w.Close()
	var last *membership.Placement
	// placed records that this member has been on the ring, and leaves that Leave was called.
	placed, leaves := false, false
	note := func(p *membership.Placement) {
		m, _ := p.Member(f.ID) // an old placement may list another incarnation, or none
		if !placed && p.Places(f.ID) && m.Incarnation == f.Incarnation {
			placed = true
			f.entrance.stop() // stop rejoining: if a change removes the member from now on, it must stay out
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
			f.place(last, p)
			last = p
			note(p)
		case p := <-f.registrar.told:
			if last == nil || p.Revision > last.Revision {
				f.place(last, p)
				last = p
				note(p) // by the time the Raft log catches up, a change may have removed the member again
			}
		case <-f.leaver.leaves:
			leaves = true
		case <-f.ctx.Done():
			return
		}
		if last == nil {
			continue
		}
		// Absence from a placement means removal only if this member was on the ring at or before
		// that revision.
		seated := f.seated.Load()
		wasPlaced := placed || seated != 0 && seated <= last.Revision
		if f.leaver.goes(last, wasPlaced, leaves) && f.leaver.departing.CompareAndSwap(false, true) {
			f.wg.Go(f.leaver.depart)
		}
	}
}

// place passes a new placement to the parts of the node. last is the placement before it, or nil
// for the first one.
func (f *follower) place(last, p *membership.Placement) {
	f.newest.Store(p)
	if !f.bind(p.ClusterID) {
		return
	}
	moved := false
	f.locate(func(places map[string]string) {
		for _, m := range p.Members {
			moved = moved || places[m.ID] != "" && places[m.ID] != m.Address
			places[m.ID] = m.Address
		}
	})
	f.carrier.sendEarly()
	if moved {
		f.Transport.Readdress()
	}
	id := transport.Identity{Version: p.Version, RingDigest: f.RingDigest(p)}
	f.identity.Store(&id)
	f.Engine.SetPlacement(bridge.Placement(p), f.Coordinator.IsLeader())
	f.reach.watch(p)
	f.learned(p.Revision) // must be last: peers assume that a member reporting this revision monitors all its members
}

// bind binds the coordinator and the store to the given cluster ID, and reports whether it
// succeeded. On failure it stops the member, before the member has answered any call.
func (f *follower) bind(cluster string) bool {
	if cluster == "" || f.bound == cluster {
		return true
	}
	err := f.Coordinator.Bind(cluster)
	if err == nil && f.Store != nil {
		err = f.Store.Bind(f.ctx, cluster)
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

// WantPlacement passes the newest placement in the local Raft log to the engine again.
func (f *follower) WantPlacement() {
	f.Engine.SetPlacement(bridge.Placement(f.Coordinator.Placement()), f.Coordinator.IsLeader())
}
