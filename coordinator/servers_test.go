package coordinator

import (
	"context"
	"errors"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"chainmail/admin"
	"chainmail/coordinator/membership"
)

// holdDraining takes members off the ring, and pauses their change before a last step. They keep
// their votes until it has ended.
func (c *cluster) holdDraining(ids ...string) membership.Change {
	l := c.leader()
	for _, m := range c.members {
		m.setSlow(time.Second)
	}
	ch := c.submit(l, admin.ChangeRequest{Remove: ids, Replicas: []admin.Count{{Replicas: 1}}})
	c.eventually("the members are off the ring", func() bool { return !slices.ContainsFunc(ids, l.Placement().Places) })
	if _, err := l.Pause(c.ctx, ch.ID); err != nil {
		c.t.Fatal(err)
	}
	return ch
}

// TestVirtualVotersDepartTogether has four voters, of which one is down. The log can spare either
// of the two that depart, but not both.
func TestVirtualVotersDepartTogether(t *testing.T) {
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		c.grown(names(4)...)
		l := c.leader()
		others := slices.DeleteFunc(names(4), func(id string) bool { return id == l.id })
		dead, leaving := others[0], others[1:]
		ch := c.holdDraining(leaving...)
		c.members[dead].kill()
		c.forget(dead)
		c.eventually(dead+" is down", func() bool { return c.isDown(dead) })

		ctx, done := context.WithTimeout(c.ctx, time.Minute)
		defer done()
		if _, err := l.Abort(ctx, ch.ID); err != nil {
			c.t.Fatal(err)
		}
		c.pass(3 * votersInterval)
		for _, id := range leaving {
			if m := c.members[id]; m.ReportDrained(ctx, 1, m.Placement().Version) == nil {
				m.kill()
				c.forget(id)
			}
		}
		if len(c.members) != 2 {
			c.t.Errorf("got %d members that have left, want 1", 3-len(c.members))
		}
		if err := l.SetLimits(ctx, membership.Limits{Rate: 5}); err != nil {
			c.t.Errorf("the log has lost its majority: %v; servers %v", err, l.servers())
		}
	})
}

// Members that leave together must not pass the leadership to each other, or none of them could depart.
func TestVirtualLeadershipGoesToMemberThatStays(t *testing.T) {
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		c.grown(names(5)...)
		leaving, staying := names(5)[:3], names(5)[3:]
		c.holdDraining(leaving...)
		for _, id := range leaving {
			c.elect(c.members[id])
			c.members[id].handOverLeadership(c.ctx)
			if l := c.leader(); !slices.Contains(staying, l.id) {
				c.t.Errorf("%s has made %s the leader", id, l.id)
			}
		}
	})
}

// TestVirtualFailedTransfers transfers the leadership again and again to members that are cut off
// and behind. The leader must accept entries after each attempt, and further attempts must succeed
// once those members are back.
func TestVirtualFailedTransfers(t *testing.T) {
	for _, mute := range []bool{false, true} {
		virtual(t, *virtualRuns, func(c *cluster, _ *rand.Rand) {
			// The members that are cut off remain the targets only while they are not marked down.
			c.grownWith(func(cfg *Config) { cfg.DownAfter = time.Hour }, names(5)...)
			leaving, staying := names(5)[:3], names(5)[3:]
			c.holdDraining(leaving...)
			l := c.members[leaving[0]]
			c.elect(l)
			if mute {
				c.net.setMute()
			}
			for _, id := range staying {
				c.net.isolate(addrOf(id))
			}
			for attempt := range 20 {
				if err := l.raft.Barrier(0).Error(); err != nil {
					c.t.Fatalf("the leader accepts no entry after %d failed transfers: %v", attempt, err)
				}
				result := make(chan error, 1)
				go func() { result <- l.TransferLeadership() }()
				if synctest.Wait(); len(result) == 0 {
					if err := l.TransferLeadership(); !errors.Is(err, raft.ErrLeadershipTransferInProgress) {
						c.t.Fatalf("an attempt during another one returned %v", err)
					}
				}
				if <-result == nil {
					c.t.Fatal("the leadership went to a member that is cut off")
				}
				synctest.Wait() // Raft accepts entries again only just after it has reported the result
			}
			for _, id := range staying {
				c.net.heal(addrOf(id))
			}
			c.within(0, 2*defaultHeartbeat, "the members that stay catch up", func() bool {
				return !slices.ContainsFunc(staying, func(id string) bool { return c.members[id].raft.LastIndex() < l.raft.LastIndex() })
			})
			c.eventually("a member that stays leads", func() bool {
				now := c.leader()
				if slices.Contains(leaving, now.id) {
					now.handOverLeadership(c.ctx)
				}
				return slices.Contains(staying, now.id)
			})
		})
	}
}

// slowLog calls wait for each message of level Info.
type slowLog struct {
	hclog.Logger
	wait func(msg string)
}

func (l slowLog) Named(string) hclog.Logger { return l }
func (l slowLog) Info(msg string, _ ...any) { l.wait(msg) }

// elect moves the leadership to a voter.
func (c *cluster) elect(m *member) {
	c.t.Helper()
	c.eventually(m.id+" leads", func() bool {
		if l := c.leader(); l != m {
			_ = l.raft.LeadershipTransferToServer(raft.ServerID(m.id), raft.ServerAddress(addrOf(m.id))).Error()
		}
		return m.IsLeader()
	})
}

// TestVirtualElectedAgainWithOldPlacement holds the leader loop after it has read the placement.
// Meanwhile another leader adds two voters, and the first leader is elected again. Its loop must
// not remove the new voters, although its placement does not list them.
func TestVirtualElectedAgainWithOldPlacement(t *testing.T) {
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		held, release := context.WithCancel(c.ctx)
		defer release()
		var waits atomic.Bool
		a := c.start("a", func(cfg *Config) {
			production(cfg)
			cfg.Logger = slowLog{hclog.NewNullLogger(), func(msg string) {
				if msg == "member marked" {
					waits.Store(true)
					<-held.Done()
				}
			}}
		})
		b := c.start("b", production)
		c.start("c", production)
		if err := a.Bootstrap(c.ctx, voters(names(3)...), false); err != nil {
			c.t.Fatal(err)
		}
		c.placed(names(3)...)
		c.elect(a)
		c.net.isolate(addrOf("c"))
		c.eventually("the loop of a waits", waits.Load)
		c.net.heal(addrOf("c"))

		c.elect(b)
		c.join("d", "e")
		c.submit(b, admin.ChangeRequest{Add: []string{"d", "e"}})
		c.placed(names(5)...)
		c.eventually("all have a vote", func() bool { return len(c.votes()) == 5 })
		c.elect(a)
		before := len(configurations(c.t, a))
		release()
		c.pass(time.Minute)
		if changes := configurations(c.t, a)[before:]; len(changes) > 0 {
			c.t.Errorf("the servers were changed: %v", changes)
		}
	})
}
