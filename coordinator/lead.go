package coordinator

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"chainmail/coordinator/membership"
)

const leadEvery = 100 * time.Millisecond

// leader does what only the leader of the log does. On other members it waits.
type leader struct {
	*local
	*proposer
	nudge      chan struct{}
	health     health
	votes      votes
	alone      alone
	succession succession
	readIn     uint64    // the last term in which this member has applied the entries of earlier leaders
	notReady   uint64    // the revision that waits for reports
	refusedAt  uint64    // the revision at which removing absent members was refused
	forgot     time.Time // when it last tried to forget a standby

	spared map[string]uint64 // members with pinned keys that are down, and the revision of the last warning
}

// lead is the leader's loop. Its actions depend only on the placement and on what it observes now,
// so another leader does the same.
func (c *leader) lead() {
	w := c.Watch()
	defer w.Close()
	tick := time.NewTicker(leadEvery)
	defer tick.Stop()
	leading := c.raft.LeaderCh() // not Config.NotifyCh: Raft would stand still while nobody reads that
	var since time.Time          // when this member began to lead; zero: it does not lead
	for {
		select {
		case <-c.ctx.Done():
			return
		case <-leading:
		case p := <-w.C():
			if err := errors.Join(c.Bind(p.ClusterID), c.noteFormed(p)); err != nil {
				c.log.Error("cannot note that the cluster is formed", "error", err)
			}
		case <-tick.C:
		case <-c.nudge:
		}
		c.lookForLeader(time.Now())
		c.succeed(time.Now())
		if !c.IsLeader() {
			if !since.IsZero() {
				since = time.Time{}
				c.health.over()
			}
			continue
		}
		if since.IsZero() {
			since = time.Now()
			c.votes = votes{}
			c.health.fresh()
			c.spared = map[string]uint64{}
			c.log.Info("leading", "member", c.cfg.Self.ID)
		}
		if c.hasReadLog() {
			c.moveOn(since)
		}
	}
}

// hasReadLog waits until this leader has applied the entries of earlier leaders, and reports
// whether it has. Until then its placement may be that of an old snapshot, while Raft's servers are
// the newest. The leader would remove voters that have joined since.
func (c *leader) hasReadLog() bool {
	if term := c.raft.CurrentTerm(); term != c.readIn {
		if _, err := c.newest(c.ctx); err != nil {
			return false
		}
		c.readIn = term
	}
	return true
}

func (c *leader) moveOn(since time.Time) {
	p := c.Placement()
	if p.ClusterID == "" || len(p.Base) == 0 {
		c.initCluster(p)
		return
	}
	if c.due(p) && c.seated(p) {
		ctx, done := context.WithTimeout(c.ctx, c.cfg.Heartbeat)
		_, err := c.propose(ctx, membership.Command{Advance: &membership.Advance{Version: p.Version, Stage: p.Stage}})
		done()
		c.warn("advance the change", err)
	}
	if c.cfg.Peers != nil || time.Since(since) > max(c.cfg.DownAfter, 2*c.cfg.Heartbeat) { // by now, each member has answered a heartbeat or failed to
		c.markMembers(p)
		c.goOn(p)
		c.releaseKept(c.Placement())
	}
	c.balanceVotes(p)
}

// due reports whether the active step may advance. It remembers a revision that is not ready,
// because only a new revision can change that.
func (c *leader) due(p *membership.Placement) bool {
	if p.Stage == membership.StageStable || p.Revision == c.notReady {
		return false
	}
	if !membership.Ready(p) {
		c.notReady = p.Revision
		return false
	}
	return true
}

// markMembers records in the log which members are down and which are up again.
func (c *leader) markMembers(p *membership.Placement) {
	asked := map[string]bool{} // members that get heartbeats
	for _, s := range c.servers() {
		asked[string(s.ID)] = true
	}
	for _, m := range p.Members {
		// A member that another leader has marked down is up only if it answers this leader. It may
		// not have been silent for long enough yet to count as down here, in particular if this
		// leader has just started.
		staysDown := m.Down && !(asked[m.ID] && c.health.answers(m.ID))
		down := m.ID != c.cfg.Self.ID && (staysDown || c.health.down(m.ID, c.cfg.DownAfter))
		down = down || m.Phase == membership.Stopped // answers from before it ended mean nothing
		if down != m.Down {
			ctx, done := context.WithTimeout(c.ctx, c.cfg.Heartbeat)
			_, err := c.propose(ctx, membership.Command{Mark: &membership.Mark{Member: m.ID, Incarnation: m.Incarnation, Down: down}})
			done()
			c.warn("mark "+m.ID, err)
			c.log.Info("member marked", "member", m.ID, "down", down)
		}
	}
}

// StayOut tells the coordinator whether this member is leaving. A leaving member does not ask to
// rejoin the Raft group after it was removed from it.
func (c *Coordinator) StayOut(on bool) { c.departed.Store(on) }

// Depart tells the leader that this incarnation of the member has handed everything over, after a
// change has removed it. It returns when the member is no longer part of the Raft group. If another
// incarnation has taken its place, Depart returns ErrRemoved and leaves that one alone.
func (c *Coordinator) Depart(ctx context.Context, incarnation uint64) error {
	b, err := json.Marshal(departRequest{c.cfg.Self.ID, incarnation})
	if err != nil {
		return err
	}
	_, err = c.leaderRequest(ctx, KindDepart, b)
	return err
}

// letGo removes an incarnation that has departed from Raft and from the list of members. It does
// not touch a newer incarnation of the same member.
func (c *leader) letGo(ctx context.Context, id string, incarnation uint64) error {
	if !c.IsLeader() {
		return ErrNotLeader
	}
	// Read the servers first. If a newer incarnation changes them afterwards, removing the server
	// fails.
	servers := c.configured()
	p, err := c.newest(ctx) // a new leader may not know yet that the member is back
	if err != nil {
		return fmt.Errorf("%w: %w", ErrNotLeader, err)
	}
	m, listed := p.Member(id)
	if !listed && slices.Contains(p.Banned, membership.Ban{Member: id, Incarnation: incarnation}) {
		return nil // done before; a server with this name is a newer incarnation that has not registered yet
	}
	if listed && m.Incarnation != incarnation {
		return fmt.Errorf("incarnation %x of member %s departs, but %x is listed: %w", incarnation, id, m.Incarnation, ErrRemoved)
	}
	if p.Places(id) {
		return fmt.Errorf("member %s is still on the ring at version %d; remove it with a change first", id, p.Version)
	}
	if p.Keeps(id) {
		return fmt.Errorf("member %s has the only copies of keys with one replica at version %d; wait until they have moved, or declare them lost", id, p.Version)
	}
	if id == c.cfg.Self.ID {
		c.handLeadershipOver(ctx)
		return ErrNotLeader
	}
	if err := c.removeServer(id, servers); err != nil {
		return err
	}
	if !listed {
		return nil
	}
	_, err = c.propose(ctx, membership.Command{Unregister: &membership.Unregister{Member: id, Incarnation: incarnation}})
	return err
}

// removeServer removes a server from Raft, if the servers are still the given ones.
func (c *leader) removeServer(id string, servers []raft.Server) error {
	for i, s := range servers {
		if string(s.ID) != id {
			continue
		}
		if s.Suffrage == raft.Voter {
			// If others have just joined, a leaving voter passes its vote to one of them. Otherwise
			// the next failure could cost the majority.
			if given, err := c.passVote(c.Placement(), id); err != nil {
				return fmt.Errorf("member %s has a vote that nobody could take over: %w", id, err)
			} else if given {
				return fmt.Errorf("member %s has a vote that another takes over now; try again", id)
			}
			if !c.canSpare(id) {
				return fmt.Errorf("member %s has a vote that is needed now; try again later", id)
			}
			demote := func() raft.IndexFuture { return c.raft.DemoteVoter(s.ID, 0, queueTimeout) }
			if err := c.changeServers(servers, demote); err != nil {
				return fmt.Errorf("%w: %w", ErrNotLeader, err)
			}
			servers = slices.Clone(servers)
			servers[i].Suffrage = raft.Nonvoter
		}
		remove := func() raft.IndexFuture { return c.raft.RemoveServer(s.ID, 0, queueTimeout) }
		if err := c.changeServers(servers, remove); err != nil {
			return fmt.Errorf("%w: %w", ErrNotLeader, err)
		}
	}
	return nil
}
