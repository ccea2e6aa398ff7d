package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"golang.org/x/time/rate"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/syncx"
)

// checks implements the readiness checks of this member.
type checks struct {
	*clusterView
	lifecycle    *lifecycle
	supervisor   *supervisor
	reachability *reachability
}

// Ready returns the conditions under which this member serves. The member is ready if all of them are
// OK. A process needs a Raft leader once, to register, and does not serve until then. After that, no
// check needs a leader or a particular other member, or one fault would take all members out of their
// load balancer. Reporter.MayStop tells whether another member may stop.
func (c *checks) Ready(ctx context.Context) []admin.Check {
	p := c.Placement()
	version := p.Version
	if p.IsFounding() { // the engine gets no placement
		version = 0
	}
	s, err := c.statsAt(ctx, version)
	m, listed := p.Member(c.ID)
	check := func(name string, ok bool, why string) admin.Check {
		if ok {
			why = ""
		}
		return admin.Check{Name: name, OK: ok, Why: why}
	}
	// A leader records within moments that this member is up and has filled its ranges, and only
	// then do the others use it. Without a leader, there is nothing to wait for.
	isLeaderless := c.NoLeader() != ""
	isPlaced := membership.In(p.Base, c.ID)
	// A member that is not on the ring yet stays ready while it fills its ranges to join.
	isFilled := s.Complete && (!m.Refilling || isLeaderless) || !isPlaced
	isServing := !m.Down && m.Phase == membership.Serving || isLeaderless && m.Phase <= membership.Starting
	notServing := fmt.Sprintf("the log lists this member as %s, down %t", m.Phase, m.Down)
	if m.Phase == membership.Starting && c.isOpen() && len(c.lifecycle.trial.types()) > 0 {
		notServing += "; it first tries its program on the stored states"
	}
	stalled := c.supervisor.Hangs()
	short := c.Caller.Overloaded(protocol.Key{}, "")
	unconfirmed := c.reachability.UnconfirmedBy()
	// Only a leader can end the phase Starting, and until then the others rightly keep this member's keys.
	// The leader must have been missing for long, because a member that has just started may not know it yet.
	isOwner := len(unconfirmed) == 0 || m.Phase == membership.Starting && c.Coordinator.NoLeaderReason() != ""
	return []admin.Check{
		check("disk", stalled == "", stalled+" hangs: look at the disk"),
		check("cluster", p.ClusterID != "", c.unknownText(c.Coordinator.Status().HasState, c.refusedText())),
		check("registered", listed && c.isSelf(m) && (s.Registered || p.IsFounding()) && !c.IsOut(), c.unlistedText()),
		check("engine", err == nil && s.Version >= version, fmt.Sprintf("the engine is at version %d of %d", s.Version, p.Version)),
		check("quorum", c.reachesQuorum(p), "this member cannot reach a majority of the replicas of any key; see: cluster members"),
		check("filled", err == nil && isFilled && len(p.Base) > 0, unfilledText(p)),
		check("serving", isServing, notServing),
		check("owner", isOwner,
			strings.Join(unconfirmed, ", ")+" may still send this member's keys to other replicas; wait a moment"),
		check("memory", short == "", short),
	}
}

// IsOut implements status.Member.
func (c *checks) IsOut() bool { return c.isRemoved() || c.checkNotLost() != nil }

// reachesQuorum reports whether this member reaches a majority of the replicas of some keys, directly
// or through another member. Otherwise it is cut off, or the cluster is down.
func (c *checks) reachesQuorum(p *membership.Placement) bool {
	isGone := func(id string) bool {
		_, gone := c.reachability.UnreachableByAll(id)
		return gone
	}
	for set := range p.ReplicaSets(p.Count("")) {
		if membership.HasMajority(set, isGone) {
			return true
		}
	}
	return len(p.Base) == 0 // the check "filled" explains that
}

// unfilledText explains, for the readiness check "filled", why this member does not hold its
// ranges yet.
func unfilledText(p *membership.Placement) string {
	if p.IsFounding() {
		return p.FoundingProgress()
	}
	for _, id := range p.Founders {
		if _, registered := p.Member(id); !registered {
			return fmt.Sprintf("the first ring waits for member %s to register; "+
				"start it, or leave it out with a change that removes it", id)
		}
	}
	return "this member is filling its ranges, or the ring is empty"
}

// unknownText returns the reason to report when this member does not know its cluster.
func (c *checks) unknownText(hasState bool, refused string) string {
	if hasState {
		return "this member has a Raft log, and waits for a leader; " + cmp.Or(refused, "a majority of the voters must run")
	}
	if err := c.Coordinator.NotJoined(); err != nil {
		return err.Error()
	}
	return "no cluster is known; " + cmp.Or(refused, "join one, or bootstrap a new one")
}

// firstFailure returns the name and reason of the first check that fails, or "" if the member is ready.
// Later checks depend on earlier ones.
func (c *checks) firstFailure(ctx context.Context) (name, why string) {
	for _, x := range c.Ready(ctx) {
		if !x.OK {
			return x.Name, x.Why
		}
	}
	return "", ""
}

// WaitReady waits until all checks of Ready are OK. See Node.WaitReady.
func (c *checks) WaitReady(ctx context.Context) error {
	for failure := ""; ; {
		if err := c.whyEnded(); err != nil {
			return err
		}
		name, why := c.firstFailure(ctx)
		if name == "" {
			return nil
		}
		if failure == "" || ctx.Err() == nil { // the end of ctx fails checks that would pass
			failure = name + ": " + why
		}
		if !syncx.Sleep(ctx, pollInterval) {
			return errors.Join(ctx.Err(), errors.New(failure))
		}
	}
}

func (c *checks) unlistedText() string {
	if c.isRemoved() {
		return "this member is no longer part of the cluster"
	}
	if err := c.checkNotLost(); err != nil {
		return err.Error()
	}
	if err := c.lifecycle.refusal.Load(); err != nil {
		return (*err).Error()
	}
	if !c.Coordinator.HasLeader() {
		return "this process needs a leader to register; " + cmp.Or(c.refusedText(), "a majority of the voters must run")
	}
	if t := c.lifecycle.trial; c.isOpen() && len(t.types()) > 0 && !isClosed(t.passed) {
		return "this member is trying its program on the stored states"
	}
	return "the log does not list this incarnation and start yet"
}

// maxEngineLag is how long the engine may lag behind the Raft log before the member reports that it
// is not ready. The engine gets each step of a change slightly after Raft has applied it, and a
// load balancer's probe must not fail during that gap.
const maxEngineLag = time.Second

// statsAt waits up to maxEngineLag for the engine to reach the given placement version, and returns
// the engine's statistics.
func (c *checks) statsAt(ctx context.Context, version uint64) (core.Stats, error) {
	for began := time.Now(); ; {
		s, err := c.Engine.Stats(ctx)
		if err != nil || s.Version >= version || time.Since(began) > maxEngineLag {
			return s, err
		}
		if !syncx.Sleep(ctx, pollInterval) {
			return s, ctx.Err()
		}
	}
}

// readyLogInterval is how often logReady runs the readiness checks.
const readyLogInterval = 2 * time.Second

// logReady logs each change of readiness, with the first failing check if the member is not ready.
// The output is rate-limited: if readiness flaps, the latest state is logged after some minutes.
func (c *checks) logReady() {
	limiter := rate.NewLimiter(rate.Every(10*time.Minute), 5)
	began, logged, last := time.Now(), "starting", ""
	for syncx.Sleep(c.ctx, readyLogInterval) {
		name, why := c.firstFailure(c.ctx)
		// Log a failure only if it is seen twice in a row, because a single one may be transient.
		if steady := name == last || name == ""; c.ctx.Err() == nil && steady && name != logged && limiter.Allow() {
			logged = name
			if name == "" {
				c.Logger.Info("this member is ready", "member", c.ID, "elapsed", time.Since(began).Round(time.Millisecond).String())
			} else {
				c.Logger.Warn("this member is not ready", "member", c.ID, "check", name, "reason", why)
			}
			began = time.Now()
		}
		last = name
	}
}
