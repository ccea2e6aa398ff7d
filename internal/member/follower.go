package member

import (
	"fmt"

	"chainmail/coordinator/membership"
	"chainmail/engine"
	"chainmail/transport"
)

// follower passes every new placement to the parts of this member that need it, such as the
// engine, the transport and the failure detector.
type follower struct {
	*clusterView
	lifecycle    *lifecycle
	sender       *sender
	reachability *reachability
	bound        string // ID of the cluster that the store is bound to
}

// run applies each new placement, from the Raft log or directly from the leader, until the member
// stops.
func (f *follower) run() {
	w := f.Coordinator.Watch()
	defer w.Close()
	for {
		select {
		case p := <-w.C():
			f.Reporter.Changed()
			if last := f.newest.Load(); last == nil || p.Revision >= last.Revision { // the leader may have sent a newer one
				f.apply(p)
			}
		case p := <-f.lifecycle.fetched:
			if last := f.newest.Load(); last == nil || p.Revision > last.Revision {
				f.apply(p)
			}
		case <-f.ctx.Done():
			return
		}
	}
}

// apply passes a new placement to the parts of the node.
func (f *follower) apply(p *membership.Placement) {
	f.newest.Store(p)
	if !f.bind(p.ClusterID) {
		return
	}
	f.raiseMinVersion(p.MinVersion())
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
	f.Engine.SetPlacement(p.View(), f.Coordinator.IsLeader())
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
	if err == nil {
		err = f.writeStore(func() error { return f.Store.Bind(f.ctx, cluster) })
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
	f.Engine.SetPlacement(f.Coordinator.Placement().View(), f.Coordinator.IsLeader())
}
