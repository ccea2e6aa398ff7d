package member

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"time"

	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/internal/calls"
	"chainmail/internal/plural"
	"chainmail/rpc"
)

// leaver takes this member out of its cluster, or hands its keys over before it stops.
type leaver struct {
	*clusterView
	registrar *registrar
	sender    *sender
	joiner    *joiner
	leaves    chan struct{} // signals the follower that Leave was called; capacity 1
	departing atomic.Bool
}

// shouldDepart reports whether this member should leave the cluster now. A member that a change
// has removed from the ring does so automatically. A standby, or a member whose join was aborted,
// does so only on request. The argument placed says whether the member has been on the ring, and
// the argument leaves whether Leave was called.
func (l *leaver) shouldDepart(p *membership.Placement, placed, leaves bool) bool {
	if p.Places(l.ID) || p.Running != nil {
		return false
	}
	m, listed := p.Member(l.ID)
	mine := listed && m.Incarnation == l.Incarnation
	return placed && (mine && m.Removed || !listed) || leaves && mine
}

// depart hands over all copies after this member was removed from the ring. Then it asks the
// leader to remove the member from the cluster.
func (l *leaver) depart() {
	l.Logger.Info("removed from the ring, handing copies over", "member", l.ID)
	l.Coordinator.StayOut(true)
	if err := l.handOver(l.ctx); err != nil {
		l.Coordinator.StayOut(false)
		l.departing.Store(false)
		return
	}
	l.registrar.handedOver.Store(true)
	l.linger()
	if l.OnRemoved != nil {
		l.OnRemoved(l.ctx)
	}
	if err := l.Coordinator.Depart(l.ctx, l.Incarnation); err != nil && l.ctx.Err() == nil {
		l.Logger.Warn("the leader did not let this member go", "member", l.ID, "error", err)
	}
	l.registrar.markRemoved(nil)
}

const (
	// lingerQuiet is how long no call must have arrived before a removed member departs. Members
	// with an old placement still send calls here, and these have to be redirected.
	lingerQuiet = 250 * time.Millisecond
	// maxLinger bounds the total wait for such a quiet period.
	maxLinger = 3 * time.Second
)

// linger keeps a removed member running while others still send it calls, which it has to
// redirect. It waits until none has arrived for lingerQuiet, but no longer than maxLinger.
func (l *leaver) linger() {
	began := l.Engine.Now()
	for now := began; now < began.Add(maxLinger); now = l.Engine.Now() {
		last := max(began, core.Time(l.sender.lastAsk.Load()))
		if now >= last.Add(lingerQuiet) {
			return
		}
		if !calls.Sleep(l.ctx, time.Duration(last.Add(lingerQuiet)-now)) {
			return
		}
	}
}

var errBackOnRing = errors.New("the member is on the ring again")

const pollInterval = 20 * time.Millisecond

// handOver waits until the engine has handed over all its copies and ended all activations. It
// returns errBackOnRing if the member is added to the ring again.
func (l *leaver) handOver(ctx context.Context) error {
	for {
		if l.Coordinator.Placement().Places(l.ID) {
			return errBackOnRing
		}
		s, err := l.Engine.Stats(ctx)
		if err != nil {
			return err
		}
		if l.Store.Totals().Copies == 0 && s.Activations == 0 && s.HandingOver == 0 {
			return nil
		}
		if !calls.Sleep(ctx, pollInterval) {
			return fmt.Errorf("member %s still holds %s: %w", l.ID, l.remaining(s), ctx.Err())
		}
	}
}

// maxListedKeys is the maximum number of remaining keys that an error message lists.
const maxListedKeys = 5

// remaining describes the copies and activations that this member has not handed over yet.
func (l *leaver) remaining(s core.Stats) string {
	all := plural.Of(l.Store.Totals().Copies, "copy", "copies") + " and " + plural.Of(s.Activations, "activation", "activations")
	var names []string
	ctx, done := context.WithTimeout(l.ctx, time.Second)
	defer done()
	err := l.Engine.Each(ctx, func(c *core.Core) { names = append(names, c.Left(maxListedKeys-len(names))...) })
	if err != nil || len(names) == 0 {
		return all
	}
	return all + ", such as " + strings.Join(names, ", ")
}

// leftOrClosed returns the result of Leave on a closed node: nil if the member has left, otherwise
// ErrClosed.
func (l *leaver) leftOrClosed() error {
	if l.registrar.isRemoved() {
		return nil
	}
	return rpc.ErrClosed
}

// Leave takes this member out of the cluster. q has the options of the change. See Node.Leave.
func (l *leaver) Leave(ctx context.Context, q admin.ChangeRequest) error {
	l.joiner.stop() // otherwise rejoin would put the member back on the ring
	q.Remove, q.By, q.Why = []string{l.ID}, l.ID, "leave"
	for {
		if l.ctx.Err() != nil { // a closed node has an old placement
			return l.leftOrClosed()
		}
		p := l.latest()
		if !l.Coordinator.Joined() {
			return fmt.Errorf("leave as member %s: %w; stop it instead", l.ID, ErrNoCluster)
		}
		if !l.listedBy(p) { // after a start, the placement is empty or old
			select {
			case <-time.After(pollInterval):
				continue
			case <-l.registrar.memberCtx.Done():
				return nil
			case <-ctx.Done():
				l.Host.Interrupt()
				return fmt.Errorf("leave as member %s: %w; the log does not list this start yet", l.ID, ctx.Err())
			}
		}
		if !membership.In(p.Target, l.ID) {
			break
		}
		if len(p.Target) == 1 {
			return fmt.Errorf("leave as member %s: %w; stop it instead", l.ID, ErrLastMember)
		}
		_, err := l.Coordinator.Submit(ctx, q)
		var r *coordinator.Refusal
		if err == nil || errors.As(err, &r) && r.Code == membership.CodeInvalid {
			break
		}
		if errors.As(err, &r) && r.Code == membership.CodePinned {
			return fmt.Errorf("leave as member %s: %w: %w", l.ID, ErrPinned, err)
		}
		if errors.As(err, &r) && r.Code != membership.CodeRunning {
			return fmt.Errorf("leave as member %s: %w", l.ID, err)
		}
		if !calls.Sleep(ctx, 5*pollInterval) { // wait for the change that is running
			l.Host.Interrupt()
			return fmt.Errorf("leave as member %s: %w: %w", l.ID, ctx.Err(), err)
		}
	}
	select {
	case l.leaves <- struct{}{}:
	default: // the signal from an earlier call is still pending
	}
	w := l.Coordinator.Watch()
	defer w.Close()
	for {
		select {
		case <-l.registrar.memberCtx.Done():
			return nil
		case p := <-w.C():
			// This happens when all members leave at the same time. The last member on the ring
			// cannot leave, so it has stopped, and no leader remains to remove the others from the
			// cluster.
			if !p.Places(l.ID) && allStopped(p) {
				return fmt.Errorf("leave as member %s: all others have stopped: %w; stop it instead", l.ID, ErrLastMember)
			}
		case <-l.ctx.Done():
			return l.leftOrClosed()
		case <-ctx.Done():
			s, _ := l.Engine.Stats(l.ctx)
			left := l.remaining(s) // before Interrupt, which changes it
			l.Host.Interrupt()
			return fmt.Errorf("leave as member %s: %w; left are %s, placement %s", l.ID, ctx.Err(), left, l.Coordinator.Placement())
		}
	}
}
