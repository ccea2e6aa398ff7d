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
	bound     string // the cluster that the store belongs to
}

// run passes every new placement to the parts that need it. It starts depart when this member
// may leave the cluster.
func (f *follower) run() {
	w := f.Coordinator.Watch()
	defer w.Close()
	var last *membership.Placement
	// placed: this member was on the ring at some time. leaves: it was told to leave.
	placed, leaves := false, false
	note := func(p *membership.Placement) {
		m, _ := p.Member(f.ID) // a placement from before this run lists another incarnation, or none
		if !placed && p.Places(f.ID) && m.Incarnation == f.Incarnation {
			placed = true
			f.entrance.stop() // the member has its place back; if a change removes it now, it must stay out
			f.notePlaced()
		}
	}
	for {
		select {
		case p := <-w.C():
			f.Changed()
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
				note(p) // by the time the log arrives here, a change may have removed the member again
			}
		case <-f.leaver.leaves:
			leaves = true
		case <-f.ctx.Done():
			return
		}
		if last == nil {
			continue
		}
		// A placement from before this member came on the ring does not show that it was removed.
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
	id := transport.Identity{Version: p.Version, RingDigest: f.Digest(p)}
	f.identity.Store(&id)
	f.Engine.SetPlacement(bridge.Placement(p), f.Coordinator.IsLeader())
	f.reach.watch(p)
	f.learned(p.Revision) // last, because others rely on a member that tells this revision to watch all members in it
}

// bind ties the member and its store to the cluster of a placement. If that fails, it stops the
// member before it answers any call.
func (f *follower) bind(cluster string) bool {
	if cluster == "" || f.bound == cluster {
		return true
	}
	err := f.Coordinator.Bind(cluster)
	if err == nil && f.Bind != nil {
		err = f.Bind(f.ctx, cluster)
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

// WantPlacement passes the newest placement of the local log to the engine again.
func (f *follower) WantPlacement() {
	f.Engine.SetPlacement(bridge.Placement(f.Coordinator.Placement()), f.Coordinator.IsLeader())
}
