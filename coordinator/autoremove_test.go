package coordinator

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
)

// hasServer reports whether Raft sends the log to a member.
func (c *cluster) hasServer(id string) bool {
	return slices.ContainsFunc(c.leader().Status().Servers, func(s Server) bool { return s.ID == id })
}

// TestVirtualJoinerDies kills a member permanently while it joins, in either stage, and nobody
// intervenes. The step must return to copy as soon as the member is marked down. The change must
// continue without the member, and the log must finally forget it.
func TestVirtualJoinerDies(t *testing.T) {
	virtual(t, *virtualRuns, func(c *cluster, r *rand.Rand) {
		after := time.Minute
		c.grownWith(func(cfg *Config) { cfg.RemoveDownAfter = after }, "a", "b", "c")
		c.join("d", "e")
		stage := []membership.Stage{membership.StageCopy, membership.StageSwitch}[r.IntN(2)]
		d := c.members["d"]
		for _, m := range c.members {
			m.setSilent(stage == membership.StageSwitch && m != d || stage == membership.StageCopy && m == d)
		}
		ch := c.submit(c.any(r), admin.ChangeRequest{Add: []string{"d", "e"}})
		c.eventually("stage "+stage.String(), func() bool { return c.leaderPlacement().Stage == stage })
		giveUp := time.Now().Add(joinTimeoutFactor * defaultDownAfter)
		d.kill()
		c.forget("d")
		c.eventually("d is marked down", func() bool { return c.isDown("d") })
		for _, m := range c.members { // earlier the step could end with d, which had filled its ranges
			m.setSilent(false)
		}
		if p := c.leaderPlacement(); p.Stage == membership.StageSwitch && p.Running.ID == ch.ID {
			c.t.Errorf("the step stays in switch without d: %s", p)
		}
		c.within(time.Until(giveUp), time.Until(giveUp)+3*defaultHeartbeat,
			"the change goes on without d", func() bool {
				h, _ := findChange(c.leaderPlacement(), ch.ID)
				return h.Outcome == membership.Retargeted && strings.Contains(h.Because, "d died while joining")
			})
		c.placed("a", "b", "c", "e")
		c.within(0, after+time.Minute, "d is forgotten", func() bool {
			_, listed := c.leaderPlacement().Member("d")
			return !listed && !c.hasServer("d")
		})
	})
}

// TestStandbyRemoved kills a standby. A change must remove it like a member of the ring, and the
// leader must forget it.
func TestStandbyRemoved(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := founded(t, "a", "b", "c")
		c.join("d")
		if _, err := c.leader().Submit(c.ctx, admin.ChangeRequest{Remove: []string{"d"}}); err == nil ||
			!strings.Contains(err.Error(), "cluster leave") {
			t.Errorf("a standby that is up is removed: %v", err)
		}
		c.members["d"].kill()
		c.forget("d")
		c.eventually("d is marked down", func() bool { return c.isDown("d") })
		c.submit(c.follower(), admin.ChangeRequest{Remove: []string{"d"}})
		c.eventually("d is forgotten", func() bool {
			_, listed := c.leaderPlacement().Member("d")
			return !listed && !c.hasServer("d")
		})
	})
}

// TestVirtualRemovePastPinned kills two members. The first one cannot be removed, because it holds
// pinned keys. The second one must be removed anyway.
func TestVirtualRemovePastPinned(t *testing.T) {
	virtual(t, 1, func(c *cluster, _ *rand.Rand) {
		for _, id := range names(5) {
			c.start(id, func(cfg *Config) {
				production(cfg)
				cfg.RemoveDownAfter, cfg.Types = time.Minute, []membership.Type{{Name: "local", Replicas: membership.Pinned}}
			})
		}
		if err := c.members["a"].Bootstrap(c.ctx, voters(names(5)...), false); err != nil {
			c.t.Fatal(err)
		}
		c.placed(names(5)...)
		if err := c.members["a"].ReportPins(c.ctx, []membership.Pin{{Member: "a", Type: "local", Keys: 1}}); err != nil {
			c.t.Fatal(err)
		}
		for _, id := range []string{"a", "b"} {
			c.members[id].kill()
			c.forget(id)
			c.pass(90 * time.Second)
		}
		if p := c.leaderPlacement(); !membership.In(p.Target, "a") || membership.In(p.Target, "b") {
			c.t.Errorf("a must stay, and b must go: %s", p)
		}
	})
}
