package coordinator

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"chainmail/internal/syncx"

	"github.com/hashicorp/raft"
)

// Only voters may send Raft RPCs, because only they lead or request votes. A single RPC from any
// other process could end a leader's term, or append an entry to the Raft log.
//
// A member that was offline for a long time does not know the current voters. If the sender is not
// a voter in this member's own configuration, it therefore asks other members at once. It accepts
// confirmation from
//   - the servers in its own configuration, except the sender
//   - the members at the addresses in Config.RetryJoin, if no server in its own configuration
//     responds and knows a leader
//
// A member without Raft state belongs to no cluster yet. It accepts any sender, unless a member in
// Config.RetryJoin is part of a cluster, or does not respond and so might be. The gate then
// decides which RPCs reach Raft.

// authorizationTTL is how long a peer may keep sending Raft RPCs after other members have
// confirmed that it is a voter. By then, this member's own Raft log has usually caught up.
const authorizationTTL = 10 * time.Second

var errNoVote = errors.New("it has no vote, as far as this member and those that it asked know; " +
	`if it leads the cluster, list running members in "retry_join" and restart this one`)

// authorize reports whether the peer of a connection may send Raft RPCs.
func (c *rpcFilter) authorize(from *inboundConn) bool {
	if from.Member() == "" {
		return false
	}
	wasConfirmed := !from.confirmedAt.IsZero() && time.Since(from.confirmedAt) < authorizationTTL
	if hasVote(c.servers(), from.Member()) || wasConfirmed {
		return true
	}
	if !c.isConfirmedVoter(from.Member()) {
		if c.ctx.Err() == nil { // during Close, all requests fail, whoever the peer is
			c.logRefusal(from.Member(), errNoVote)
		}
		return false
	}
	from.confirmedAt = time.Now()
	return true
}

func hasVote(servers []raft.Server, id string) bool {
	return slices.ContainsFunc(servers, func(s raft.Server) bool {
		return string(s.ID) == id && s.Suffrage == raft.Voter
	})
}

// isConfirmedVoter asks other members whether the member id is a voter, and reports whether to
// accept its RPCs under the rules at the top of this file.
func (c *rpcFilter) isConfirmedVoter(id string) bool {
	ctx, done := context.WithTimeout(c.ctx, c.cfg.Heartbeat/2)
	defer done()
	var (
		serverConfirms  bool // a server in Raft's configuration confirms that id is a voter
		serverHasLeader bool // a server in Raft's configuration knows a leader
		seedConfirms    bool // a member in RetryJoin confirms that id is a voter
		seedHasState    bool // a member in RetryJoin is part of a cluster
		seedIsSilent    bool // a member in RetryJoin does not respond, so it might be part of a cluster
	)
	// A member that has missed a recovery still lists the voters of the old Raft log.
	isTrusted := func(s Status, err error) bool {
		return err == nil && s.ClusterName == c.cfg.ClusterName &&
			s.Recovered.Began() >= c.Placement().Recovered.Began()
	}
	// The sender must not confirm its own vote.
	servers := slices.DeleteFunc(c.servers(), func(s raft.Server) bool {
		return string(s.ID) == id || string(s.ID) == c.cfg.Self.ID
	})
	var wg sync.WaitGroup
	wg.Go(func() {
		for _, r := range syncx.FanOut(ctx, servers, c.statusOfServer) {
			if isTrusted(r.Value, r.Err) {
				serverConfirms = serverConfirms || r.Value.hasVoter(id)
				serverHasLeader = serverHasLeader || r.Value.LeaderAddr != ""
			}
			if serverConfirms {
				done() // the seeds need not be waited for either
			}
		}
	})
	seeds, err := c.seeds(ctx)
	// DNS may not list all expected members yet.
	seedIsSilent = err != nil || len(seeds.diagnostics) > 0 && len(seeds.addrs) < c.cfg.BootstrapExpect
	for _, r := range syncx.FanOut(ctx, c.otherAddresses(seeds.addrs), c.statusAt) {
		seedIsSilent = seedIsSilent || r.Err != nil && !nobodyListens(r.Err)
		if isTrusted(r.Value, r.Err) {
			seedConfirms = seedConfirms || r.Value.hasVoter(id)
			seedHasState = seedHasState || r.Value.HasState
		}
	}
	wg.Wait()
	switch {
	case serverConfirms:
		return true
	case seedConfirms && !serverHasLeader:
		// All servers that this member knows may have been replaced while it was offline.
		return true
	}
	// The first election of a cluster has nobody to confirm it. But if a cluster may exist, a
	// stranger's high term must not be accepted: it would later depose that cluster's leader.
	return c.raft.LastIndex() == 0 && !seedHasState && !seedIsSilent
}
