package coordinator

import (
	"context"
	"sync/atomic"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/internal/peer"
	"chainmail/internal/syncx"
)

// Raft tells a follower of a commit only with its next message, and retries a member that was offline only
// every few seconds. It does not reach a member at all whose link to the leader is broken. Calls stall while
// members have different placements, so a member that learns of a newer one fetches it.
//
// This is the only way in which a placement travels outside Raft. The member chooses whom it asks, so a
// wrong revision in a heartbeat or a message costs one request, and changes nothing.

// leaderFetchTimeout is how long a fetch waits for the leader alone, before it asks the other voters too.
const leaderFetchTimeout = 400 * time.Millisecond

// fetcher gets placements from the voters, and gives them to the other members.
type fetcher struct {
	*local
	*discovery
	sent atomic.Pointer[encodedPlacement] // the last answer
}

// encodedPlacement saves encoding a placement for each member that asks for it.
type encodedPlacement struct {
	of       *membership.Placement
	snapshot []byte
}

// FetchPlacement asks the leader for a newer placement, or else the voters of this member's own Raft
// configuration. It reports whether Placement returns a newer one now.
func (c *fetcher) FetchPlacement(ctx context.Context) bool {
	if c.IsLeader() {
		return false
	}
	own := c.fsm.newest.Load()
	b := c.fetchSnapshot(ctx, own.Revision)
	if len(b) == 0 {
		return false
	}
	p, err := membership.Restore(b)
	if err != nil { // this binary is too old for it, and stops when Raft delivers it
		return false
	}
	if !c.mayAdopt(own, p) {
		return false
	}
	c.fsm.setFetched(p)
	return true
}

// mayAdopt reports whether the fetched placement p continues the log of own. This member must learn of a recovery
// through Raft, which decides whether its copies are still valid.
func (c *fetcher) mayAdopt(own, p *membership.Placement) bool {
	if own.ClusterID != "" {
		return p.ClusterID == own.ClusterID && p.Revision < membership.Beyond(own.Revision)
	}
	// Without a placement, it cannot tell whether there was a recovery. So it waits until the leader has registered it.
	m, isListed := p.Member(c.cfg.Self.ID)
	self := c.self.Load()
	return isListed && m.Incarnation == self.Incarnation && m.Start == self.Start
}

// fetchSnapshot returns an encoded placement with a revision above after, or nil.
func (c *fetcher) fetchSnapshot(ctx context.Context, after uint64) []byte {
	timeout := max(c.cfg.Heartbeat, queueTimeout)
	addr, leader := c.raft.LeaderWithID()
	if leader != "" && !c.isUnreachable(string(leader)) {
		if b, isAnswered := fetchFrom(ctx, after, leaderFetchTimeout, c.cfg.Requests.At(string(addr), string(leader))); isAnswered {
			return b // if the leader has nothing newer, nobody has
		}
	}
	// Any process with a certificate can become a non-voter, so the voters come first.
	var voters []peer.Destination
	for _, v := range c.otherVoters() {
		if !c.isUnreachable(string(v.ID)) { // it would only delay the next fetch
			voters = append(voters, c.cfg.Requests.At(string(v.Address), string(v.ID)))
		}
	}
	b, isAnswered := fetchFrom(ctx, after, timeout, voters...)
	// All voters that this member knows may have been replaced while it was offline. Only then does it trust
	// another member to name the leader.
	if !isAnswered && leader == "" {
		b, _ = fetchFrom(ctx, after, timeout, c.toLeader)
	}
	return b
}

// fetchFrom asks all sources at once, and returns the first placement with a revision above after.
func fetchFrom(ctx context.Context, after uint64, timeout time.Duration, sources ...peer.Destination) (b []byte, isAnswered bool) {
	ctx, done := context.WithTimeout(ctx, timeout)
	defer done()
	ask := func(ctx context.Context, from peer.Destination) ([]byte, error) {
		return RequestFetch.Call(ctx, from, after)
	}
	for _, answer := range syncx.FanOut(ctx, sources, ask) {
		if len(answer.Value) > 0 {
			return answer.Value, true
		}
		if answer.Err == nil && !isAnswered {
			isAnswered = true
			// This source may get the next placement at any time. A silent one must not delay the fetch of that.
			defer time.AfterFunc(leaderFetchTimeout, done).Stop()
		}
	}
	return nil, isAnswered
}

func (c *local) isUnreachable(id string) bool {
	return c.cfg.Peers != nil && c.cfg.Peers.Unreachable(id)
}

// IsPlacementSource reports whether a newer revision at the given member is a reason to fetch the placement. While
// the leader is reachable, only the leader's revision counts. Other followers often apply an entry a moment earlier.
func (c *fetcher) IsPlacementSource(member string) bool {
	_, leader := c.raft.LeaderWithID()
	return leader == "" || string(leader) == member || c.isUnreachable(string(leader))
}

// answerFetch answers RequestFetch. It also passes on a placement that this member has only fetched, because
// the sender may have learned of it from this member.
func (c *fetcher) answerFetch(_ context.Context, after uint64) ([]byte, error) {
	p := c.fsm.newest.Load()
	if p.Revision <= after {
		return nil, nil
	}
	if last := c.sent.Load(); last != nil && last.of == p {
		return last.snapshot, nil
	}
	b, err := membership.Snapshot(p)
	if err == nil {
		c.sent.Store(&encodedPlacement{p, b})
	}
	return b, err
}
