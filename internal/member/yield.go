package member

import (
	"context"
	"errors"
	"slices"
	"time"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/syncx"
	"chainmail/ring"
)

const (
	// yieldTimeout is how long Close may take to hand keys over. The rest of Close takes 3.5 seconds
	// at most, and Close promises to return within 5 seconds.
	yieldTimeout = 1200 * time.Millisecond
	// yieldQuiet is how long no call must have arrived from a member or client before this member
	// stops. Senders with an old placement still send calls here, and these have to be redirected.
	yieldQuiet        = 50 * time.Millisecond
	yieldPollInterval = 5 * time.Millisecond
)

// Yield prepares a graceful stop. It transfers the Raft leadership, and then the ownership of this
// member's keys if another member can take them. It spends at most yieldTimeout on that.
func (l *lifecycle) Yield() {
	if !l.isOpen() || !l.Coordinator.HasLeader() || l.Coordinator.Err() != nil {
		return
	}
	p := l.Placement()
	if m, ok := p.Member(l.ID); !ok || !l.isSelf(m) || len(p.Members) == 1 {
		return
	}
	ctx, done := context.WithTimeout(l.ctx, yieldTimeout)
	defer done()
	l.Coordinator.StepAside(ctx)
	if !l.replaceable(p) {
		l.stopped(ctx)
		return
	}
	if err := l.Coordinator.SetPhase(ctx, l.Incarnation, l.StartNumber(), membership.Stopping); err != nil {
		if !errors.Is(err, coordinator.ErrRemoved) { // a member that has left owns none
			l.Logger.Warn("keys are not handed over", "member", l.ID, "error", err)
		}
		return
	}
	l.drain(ctx)
	l.stopped(ctx)
}

// replaceable reports whether another member could take over this member's keys: both are on the
// ring, and the other one is up.
func (l *lifecycle) replaceable(p *membership.Placement) bool {
	return membership.In(p.Base, l.ID) && othersUp(p, l.ID)
}

// othersUp reports whether a member of the ring other than id is up.
func othersUp(p *membership.Placement, id string) bool {
	return slices.ContainsFunc(p.Base, func(x ring.Member) bool {
		m, _ := p.Member(x.ID)
		return m.ID != id && !m.Down
	})
}

// allStopped reports whether all members of the target were stopped by Close. A member that has
// crashed does not count, because it may be back soon. Without a leader, Stopping counts too: a leader
// may end before the others learn that its last entry is committed.
func allStopped(p *membership.Placement, hasLeader bool) bool {
	return len(p.Target) > 0 && !slices.ContainsFunc(p.Target, func(x ring.Member) bool {
		m, _ := p.Member(x.ID)
		hasStopped := m.Phase == membership.Stopped || m.Phase == membership.Stopping && !hasLeader
		return !hasStopped
	})
}

// drain lets calls finish before this member stops. It waits until none is in progress and none
// has arrived for yieldQuiet, or until ctx ends.
func (l *lifecycle) drain(ctx context.Context) {
	began := l.Engine.Now()
	for {
		busy, inFlight := 0, 0
		if err := l.Engine.Each(ctx, func(c *core.Core) {
			busy = busy + c.Busy()
			inFlight = inFlight + c.Underway()
		}); err != nil {
			return
		}
		last := max(began, protocol.Time(l.sender.lastAsk.Load()))
		if busy == 0 && inFlight == 0 && l.Engine.Now() >= last.Add(yieldQuiet) {
			return
		}
		if !syncx.Sleep(ctx, yieldPollInterval) {
			l.Logger.Warn("calls are under way and end now", "member", l.ID, "calls", inFlight, "activations", busy)
			return
		}
	}
}
