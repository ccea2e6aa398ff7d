package member

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/internal/bridge"
)

// registrar tells the log about this member: that it has started, that it serves, that it stops,
// and what its engine reports.
type registrar struct {
	*known
	refusal atomic.Pointer[error]      // why the log refuses to list this start; nil: it does not refuse
	told    chan *membership.Placement // placements that learn got from the leader, for the follower

	removed     chan struct{} // closed when the cluster has let this member go
	removedOnce sync.Once
	banned      error // set before removed is closed: this incarnation was refused
}

func newRegistrar(k *known) *registrar {
	return &registrar{known: k, told: make(chan *membership.Placement), removed: make(chan struct{})}
}

const (
	registerTimeout = 2 * time.Second
	// registerAgain is the first pause after a failed attempt to register. The pauses double up to
	// maxRegisterDelay.
	registerAgain    = 50 * time.Millisecond
	maxRegisterDelay = time.Second
	// servingLook is how long a starting member waits before it checks again whether the log lists
	// it. The later pauses are longer.
	servingLook = 20 * time.Millisecond
)

// register records this start of the member in the log. It does so again whenever the newest
// placement does not list the start. It also does so when the member has had no leader for long:
// the member may have been removed while it was away, and then nobody sends it the log any more.
func (r *registrar) register() {
	w := r.Coordinator.Watch()
	defer w.Close()
	look := time.NewTicker(time.Second)
	defer look.Stop()
	led := time.Now()
	var refused membership.Code // the refusal that was logged last
	pause := registerAgain
	for {
		if r.Coordinator.Led() {
			led = time.Now()
		}
		// By then the leader has marked this member as down, so registering does not delay that.
		alone := time.Since(led) > 2*r.DownAfter
		if alone {
			led = time.Now() // wait as long before the next attempt
		}
		m, ok := r.latest().Member(r.ID)
		if !ok || !r.is(m) || m.Address != r.Address || alone {
			ctx, done := context.WithTimeout(r.ctx, registerTimeout)
			err := r.Coordinator.Register(ctx, r.Incarnation, r.Starts, r.Bind != nil && r.placedAs() == r.Incarnation)
			done()
			var refusal *coordinator.Refusal
			if errors.Is(err, coordinator.ErrRemoved) || errors.As(err, &refusal) && refusal.Code == membership.CodeBanned {
				r.Logger.Error("this member was removed", "member", r.ID, "error", err)
				r.letGo(fmt.Errorf("%w: %w", ErrRemoved, err))
				return
			}
			if refusal != nil && refusal.Code == membership.CodeSuperseded {
				r.Engine.Fail(fmt.Errorf("%w: %w", ErrSuperseded, err))
				return
			}
			if refusal != nil && refusal.Code == membership.CodeVersion {
				r.Engine.Fail(fmt.Errorf("%w: %w", coordinator.ErrClusterVersion, err))
				return
			}
			if refusal != nil && refusal.Code == membership.CodeTypes { // every later attempt would fail in the same way
				r.Engine.Fail(fmt.Errorf("%w: %w", ErrTypes, err))
				return
			}
			if err == nil {
				pause = registerAgain
				r.refusal.Store(nil)
			} else {
				twin := errors.Is(err, coordinator.ErrTaken)
				if refusal != nil || twin {
					if r.refusal.Swap(&err) == nil && twin {
						r.Logger.Error("another process runs as this member: this one takes part in nothing", "member", r.ID, "error", err)
					}
				}
				if refusal != nil && refusal.Code != refused && refusal.Version > 0 { // at version 0, the cluster is just being formed
					refused = refusal.Code
					r.Logger.Error("the log refuses to list this start: it takes part in nothing until that is mended", "member", r.ID, "error", err)
				}
				r.Logger.Debug("not registered yet", "member", r.ID, "error", err)
				select {
				case <-time.After(pause):
				case <-r.ctx.Done():
					return
				}
				pause = min(2*pause, maxRegisterDelay)
				continue
			}
		}
		select {
		case <-w.C():
		case <-look.C:
		case <-r.ctx.Done():
			return
		}
	}
}

// serve takes this member's keys back as soon as the member knows that the log lists this start.
// Until then the other replicas keep the keys, because a member that does not know that it is
// listed answers no calls.
func (r *registrar) serve() {
	for pause := servingLook; r.ctx.Err() == nil; pause = min(2*pause, maxRegisterDelay) {
		m, _ := r.latest().Member(r.ID)
		switch {
		case !r.is(m):
			r.learn()
		case m.Phase != membership.Starting || r.Closing():
			return
		default:
			ctx, done := context.WithTimeout(r.ctx, registerTimeout)
			if err := r.Coordinator.SetPhase(ctx, r.Incarnation, r.StartNumber(), membership.Serving); err != nil {
				r.Logger.Debug("keys are not taken back yet", "member", r.ID, "error", err)
			}
			r.learn()
			done()
		}
		select {
		case <-time.After(pause):
		case <-r.ctx.Done():
		}
	}
}

// learn asks the leader for the newest placement. Raft would bring it later: it contacts a member
// that was away for long only every few seconds, and until then this member could not serve.
func (r *registrar) learn() {
	ctx, done := context.WithTimeout(r.ctx, registerTimeout)
	defer done()
	p, err := r.Coordinator.LeaderPlacement(ctx)
	if err != nil {
		return
	}
	if m, _ := p.Member(r.ID); !r.is(m) || !r.Coordinator.Proven(ctx, p.Revision, PlacementDigest(p)) {
		return
	}
	select {
	case r.told <- p:
	case <-ctx.Done():
	}
}

// stopped records in the log that this start ends, so that the other members need not find it out
// from missing heartbeats.
func (r *registrar) stopped(ctx context.Context) {
	if err := r.Coordinator.SetPhase(ctx, r.Incarnation, r.StartNumber(), membership.Stopped); err != nil {
		r.Logger.Debug("the end of this member is not in the log", "member", r.ID, "error", err)
	}
}

// letGo records that the cluster has let this member go. err is the reason if it was refused.
func (r *registrar) letGo(err error) {
	r.removedOnce.Do(func() {
		r.banned = err
		close(r.removed)
	})
}

// Removed returns a channel that is closed when this member is no longer part of the cluster.
func (r *registrar) Removed() <-chan struct{} { return r.removed }

// isRemoved reports whether the channel of Removed is closed.
func (r *registrar) isRemoved() bool {
	select {
	case <-r.removed:
		return true
	default:
		return false
	}
}

// RemovedError returns ErrRemoved if the cluster refused this member, and nil if it left. Call it
// only after the channel of Removed is closed.
func (r *registrar) RemovedError() error { return r.banned }

// Report passes a report of the engine to the log.
func (r *registrar) Report(ctx context.Context, x core.Report) error {
	select {
	case <-r.opened:
	case <-ctx.Done():
		return ctx.Err()
	}
	return r.Coordinator.Report(ctx, []membership.Report{{Member: r.ID, Incarnation: r.Incarnation, StageBegan: x.StageBegan, What: bridge.What(x.What)}})
}
