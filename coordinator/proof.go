package coordinator

import (
	"bytes"
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"chainmail/coordinator/membership"
	"chainmail/internal/syncx"
)

// Members also send each other placements outside Raft, because the Raft log may reach some of
// them late or not at all. Such a placement could be forged. The receiver therefore asks the
// voters whether they have applied it. It takes the voters and their addresses from its own Raft
// configuration, never from the sender.

// proofRequest asks a voter for the digest of its placement at a revision, to verify that a
// placement received outside Raft was committed.
type proofRequest struct {
	Revision uint64 `json:"revision"`
}

// proofAnswer has the digest of a voter's committed placement, with which the requester verifies a
// placement that it received outside Raft. Digest is empty if the member does not have that
// revision.
type proofAnswer struct {
	Digest []byte `json:"digest,omitempty"`
	Leads  bool   `json:"leads,omitempty"`
}

// prover verifies that a placement received outside Raft was committed.
type prover struct {
	*local
	*discovery
}

// proofWait returns how long a member that is asked to confirm a placement waits to apply that
// revision itself, before it denies it. An idle leader tells its followers of a commit after one
// to two times commitTimeout. With a shorter wait, they would deny a placement that is committed.
func (c *prover) proofWait() time.Duration { return 2*c.cfg.commitTimeout + 100*time.Millisecond }

// proofTimeout returns the timeout of a request to confirm a placement. It exceeds proofWait,
// because the responder may wait that long for the placement before it answers.
func (c *prover) proofTimeout() time.Duration { return c.proofWait() + 200*time.Millisecond }

func (c *prover) answerProof(ctx context.Context, q proofRequest) (proofAnswer, error) {
	w := c.Watch()
	defer w.Close()
	limit := time.NewTimer(c.proofWait())
	defer limit.Stop()
	for {
		select {
		case p := <-w.C():
			if p.Revision >= q.Revision {
				return proofAnswer{c.digestAt(q.Revision), c.IsLeader()}, nil
			}
		case <-limit.C:
			return proofAnswer{}, nil
		case <-ctx.Done():
			return proofAnswer{}, ctx.Err()
		case <-c.ctx.Done():
			return proofAnswer{}, ErrClosed
		}
	}
}

// digestAt returns the digest of the placement that this member applied at a revision, or nil if
// it does not have that revision.
func (c *prover) digestAt(revision uint64) []byte {
	if p := c.fsm.at(revision); p != nil && p.Revision == revision {
		return c.cfg.Node.PlacementDigest(p)
	}
	return nil
}

// Proven reports whether the placement with the given revision and digest was committed. It checks
// locally if it can, and otherwise asks the voters. The leader's confirmation is enough. Without
// it, more of the responding voters must confirm the placement than deny it.
func (c *prover) Proven(ctx context.Context, revision uint64, digest []byte) bool {
	if mine := c.digestAt(revision); mine != nil {
		return bytes.Equal(mine, digest)
	}
	if p := c.Placement(); p.ClusterID != "" && revision >= membership.Beyond(p.Revision) {
		// The revision is from after a recovery. This member must learn of that through Raft,
		// which decides whether its copies are still valid.
		return false
	}
	var leader, others []raft.Server
	_, leads := c.raft.LeaderWithID()
	for _, s := range c.serversToAsk(ctx) {
		switch {
		case s.Suffrage != raft.Voter || string(s.ID) == c.cfg.Self.ID:
			// Any process with a certificate can become a non-voter, so only voters are trusted.
		case s.ID == leads:
			leader = append(leader, s)
		default:
			others = append(others, s)
		}
	}
	// Ask the leader alone first. Its confirmation is enough, and takes only one request.
	if yes, _ := c.poll(ctx, leader, revision, digest); yes > 0 {
		return true
	}
	yes, no := c.poll(ctx, append(others, leader...), revision, digest)
	return yes > no
}

// serversToAsk returns the servers that can confirm that a placement was committed: those in this
// member's Raft configuration. If that is empty, because the Raft state was only in memory, it
// asks the members in Config.RetryJoin and uses the response with the highest applied index.
func (c *prover) serversToAsk(ctx context.Context) (servers []raft.Server) {
	if own := c.servers(); len(own) > 0 {
		return own
	}
	ctx, done := context.WithTimeout(ctx, c.proofTimeout())
	defer done()
	last := uint64(0)
	seeds, _ := c.seeds(ctx) // ignore lookup errors, and ask the seeds that resolved
	for _, r := range syncx.FanOut(ctx, seeds.addrs, c.statusAt) {
		if s := r.Value; r.Err == nil && c.isOwn(s) && s.Applied > last {
			last = s.Applied
			servers = raftServers(s.Servers)
		}
	}
	return servers
}

// poll asks servers whether they have applied a placement, and counts confirmations and denials.
// It skips servers that are known to be unreachable, which would only delay it. It returns early
// when the leader confirms.
func (c *prover) poll(ctx context.Context, servers []raft.Server, revision uint64, digest []byte) (yes, no int) {
	ctx, done := context.WithTimeout(ctx, c.proofTimeout())
	defer done()
	ask := func(ctx context.Context, s raft.Server) (proofAnswer, error) {
		return RequestProof.Call(ctx, c.cfg.Requests.At(string(s.Address), string(s.ID)), proofRequest{revision})
	}
	unreachable := func(s raft.Server) bool { return c.cfg.Peers != nil && c.cfg.Peers.Apart(string(s.ID)) }
	reachable := slices.DeleteFunc(slices.Clone(servers), unreachable)
	for _, r := range syncx.FanOut(ctx, reachable, ask) {
		a, err := r.Value, r.Err
		switch confirmed := len(a.Digest) > 0 && bytes.Equal(a.Digest, digest); {
		case err != nil: // silence is no denial
		case confirmed && a.Leads:
			yes += len(servers) // the leader outweighs all denials
			done()
		case confirmed:
			yes++
		default:
			no++
		}
	}
	return yes, no
}
