package member

import (
	"fmt"
	"slices"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine"
	"chainmail/internal/syncx"
	"chainmail/transport"
)

// follower passes every new placement to the parts of this member that need it, such as the
// engine, the transport and the failure detector.
type follower struct {
	*clusterView
	sender       *sender
	reachability *reachability
	bound        string // ID of the cluster that the store is bound to
}

// run applies each new placement until the member stops.
func (f *follower) run() {
	w := f.Coordinator.Watch()
	defer w.Close()
	for {
		select {
		case p := <-w.C():
			f.Reporter.Changed()
			f.apply(p)
		case <-f.ctx.Done():
			return
		}
	}
}

// apply passes a placement to the parts of the node.
func (f *follower) apply(p *membership.Placement) {
	if p.Revision <= f.revision.Load() { // Raft has delivered what was fetched before
		return
	}
	if !f.bind(p.ClusterID) {
		// The cluster ID could not be saved with the data, and the member is stopping.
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
	// Answers to new members may have been waiting for these addresses.
	f.sender.sendEarly()
	if moved {
		// The process at an old address may still run, so its connections need not fail by themselves.
		f.Transport.Readdress()
	}
	id := transport.Identity{Version: p.Version, RingDigest: f.RingDigest(p)}
	f.identity.Store(&id)
	f.isUniform.Store(!slices.ContainsFunc(p.Members, func(m membership.Member) bool { return m.Code != f.Code }))
	f.Engine.SetPlacement(p.View())
	f.reachability.watch(p)
	// Only now, because peers assume that a member that reports a revision monitors all its members.
	f.revision.Store(p.Revision)
	if f.Coordinator.IsLeader() {
		f.Transport.SendHeartbeats() // the others see the revision, and fetch the placement
	}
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

// fetchBackoff is the pause after fetches that have brought nothing. Otherwise two members that disagree
// about an owner for another reason would keep the leader busy. It begins short, because a late request
// for one placement often finds nothing, and calls wait for the next one a few milliseconds later.
var fetchBackoff = syncx.Backoff{First: 250 * time.Microsecond, Max: 10 * time.Millisecond}

// fetchOnDemand fetches the placement after each call of WantPlacement, until the member stops.
func (f *follower) fetchOnDemand() {
	var revision uint64
	misses := 0 // fetches that have brought nothing at that revision
	for {
		select {
		case <-f.wanted:
		case <-f.ctx.Done():
			return
		}
		if f.Coordinator.FetchPlacement(f.ctx) {
			continue
		}
		if latest := f.Coordinator.Placement().Revision; latest != revision {
			revision = latest
			misses = 0
		}
		syncx.Sleep(f.ctx, fetchBackoff.Delay(misses))
		misses++
	}
}
