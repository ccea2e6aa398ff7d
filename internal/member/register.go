package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/internal/bridge"
	"chainmail/internal/calls"
)

// registrar records this member's lifecycle in the Raft log: that it has started, serves or stops.
// It also submits the engine's reports of handoff progress.
type registrar struct {
	*clusterView
	refusal atomic.Pointer[error]      // why the registration of this start is refused, or nil
	fetched chan *membership.Placement // placements that fetchPlacement got from the leader, for the follower

	handedOver atomic.Bool // this member is leaving, and has handed over all its copies

	// memberCtx ends when this member is no longer part of the cluster. Its cause wraps ErrRemoved.
	memberCtx    context.Context
	cancelMember context.CancelCauseFunc
}

func newRegistrar(k *clusterView) *registrar {
	r := &registrar{clusterView: k, fetched: make(chan *membership.Placement)}
	r.memberCtx, r.cancelMember = context.WithCancelCause(context.Background())
	return r
}

const (
	registerTimeout = 2 * time.Second
	// minRegisterDelay is the initial backoff after a failed registration. It doubles up to
	// maxRegisterDelay.
	minRegisterDelay = 50 * time.Millisecond
	maxRegisterDelay = time.Second
	// minServePoll is the initial interval at which serve checks whether this start is registered.
	// It doubles up to maxRegisterDelay.
	minServePoll = 20 * time.Millisecond
)

// fatalRefusals maps the codes with which Raft permanently refuses to register this member to the
// errors with which the member then stops. Retrying would not help.
var fatalRefusals = map[membership.Code]error{
	membership.CodeSuperseded: ErrSuperseded, membership.CodeVersion: coordinator.ErrClusterVersion, membership.CodeTypes: ErrTypes,
}

// register records this start of the member in the Raft log, and does so again whenever the latest
// placement does not list it. It also registers again after a long time without a leader. That is
// how a member that was removed while it was offline finds out, because nobody replicates the Raft
// log to it any more.
func (r *registrar) register() {
	w := r.Coordinator.Watch()
	defer w.Close()
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	led := time.Now()
	var refused membership.Code // the refusal that was logged last
	pause := minRegisterDelay
	for {
		if r.Coordinator.Led() {
			led = time.Now()
		}
		// After twice DownAfter, the leader has already marked this member as down, so registering
		// cannot delay that.
		alone := time.Since(led) > 2*r.DownAfter
		if alone {
			led = time.Now() // wait equally long before the next attempt
		}
		m, ok := r.latest().Member(r.ID)
		if !ok || !r.isSelf(m) || m.Address != r.Address || alone {
			ctx, done := context.WithTimeout(r.ctx, registerTimeout)
			err := r.Coordinator.Register(ctx, r.Incarnation, r.Starts, r.Durable && r.placedAs() == r.Incarnation)
			done()
			var refusal *coordinator.Refusal
			if errors.Is(err, coordinator.ErrRemoved) || errors.As(err, &refusal) && refusal.Code == membership.CodeBanned {
				if r.handedOver.Load() { // the member was leaving anyway, and nothing is lost
					r.markRemoved(nil)
					return
				}
				r.Logger.Error("this member was removed", "member", r.ID, "error", err)
				r.markRemoved(fmt.Errorf("%w: %w", ErrRemoved, err))
				return
			}
			if refusal != nil && fatalRefusals[refusal.Code] != nil {
				r.Engine.Fail(fmt.Errorf("%w: %w", fatalRefusals[refusal.Code], err))
				return
			}
			if err == nil {
				pause = minRegisterDelay
				r.refusal.Store(nil)
			} else {
				duplicate := errors.Is(err, coordinator.ErrTaken)
				if refusal != nil || duplicate {
					if r.refusal.Swap(&err) == nil && duplicate {
						r.Logger.Error("another process runs as this member: this one takes part in nothing", "member", r.ID, "error", err)
					}
				}
				if refusal != nil && refusal.Code != refused && refusal.Version > 0 { // at version 0, the cluster is just being formed
					refused = refusal.Code
					r.Logger.Error("the log refuses to list this start: it takes part in nothing until that is mended",
						"member", r.ID, "error", err)
				}
				r.Logger.Debug("not registered yet", "member", r.ID, "error", err)
				if !calls.Sleep(r.ctx, pause) {
					return
				}
				pause = min(2*pause, maxRegisterDelay)
				continue
			}
		}
		select {
		case <-w.C():
		case <-tick.C:
		case <-r.ctx.Done():
			return
		}
	}
}

// serve moves this member from phase Starting to Serving, so that it owns its keys again. It first
// waits for a placement that lists this process, because the member cannot answer calls without one.
func (r *registrar) serve() {
	for pause := minServePoll; r.ctx.Err() == nil; pause = min(2*pause, maxRegisterDelay) {
		m, _ := r.latest().Member(r.ID)
		switch {
		case !r.isSelf(m):
			r.fetchPlacement()
		case m.Phase != membership.Starting || r.Caller.Draining():
			return
		default:
			ctx, done := context.WithTimeout(r.ctx, registerTimeout)
			if err := r.Coordinator.SetPhase(ctx, r.Incarnation, r.StartNumber(), membership.Serving); err != nil {
				r.Logger.Debug("keys are not taken back yet", "member", r.ID, "error", err)
			}
			r.fetchPlacement()
			done()
		}
		calls.Sleep(r.ctx, pause)
	}
}

// fetchPlacement fetches the newest placement from the leader. If it lists this start and can be verified,
// fetchPlacement passes it to the follower. Raft would deliver it later: the leader retries a member that
// was offline for long only every few seconds, and until then this member could not serve.
func (r *registrar) fetchPlacement() {
	ctx, done := context.WithTimeout(r.ctx, registerTimeout)
	defer done()
	p, err := r.Coordinator.LeaderPlacement(ctx)
	if err != nil {
		return
	}
	if m, _ := p.Member(r.ID); !r.isSelf(m) || !r.Coordinator.Proven(ctx, p.Revision, r.PlacementDigest(p)) {
		return
	}
	select {
	case r.fetched <- p:
	case <-ctx.Done():
	}
}

// stopped records in the Raft log that this process is stopping, so that the other members need
// not wait for a heartbeat timeout.
func (r *registrar) stopped(ctx context.Context) {
	if err := r.Coordinator.SetPhase(ctx, r.Incarnation, r.StartNumber(), membership.Stopped); err != nil {
		r.Logger.Debug("the end of this member is not in the log", "member", r.ID, "error", err)
	}
}

// markRemoved records that this member is no longer part of the cluster. err is nil if the member has
// left normally, and otherwise the reason why the cluster refused it.
func (r *registrar) markRemoved(err error) {
	r.cancelMember(cmp.Or(err, fmt.Errorf("%w: %s has left; start it again to join with a new incarnation", ErrRemoved, r.ID)))
	r.end(err)
}

// removalError returns the error for operations on a member that has left or was removed, which
// wraps ErrRemoved. It returns nil until markRemoved is called.
func (r *registrar) removalError() error { return context.Cause(r.memberCtx) }

// isRemoved reports whether markRemoved was called.
func (r *registrar) isRemoved() bool { return r.memberCtx.Err() != nil }

// Report submits the engine's handoff progress, such as having filled its ranges, to the Raft log.
func (r *registrar) Report(ctx context.Context, x core.Report) error {
	select {
	case <-r.opened:
	case <-ctx.Done():
		return ctx.Err()
	}
	report := membership.Report{Member: r.ID, Incarnation: r.Incarnation, StageBegan: x.StageBegan, What: bridge.What(x.What)}
	if slices.Contains(r.Coordinator.Placement().Reports, report) { // the engine repeats it until the stage ends
		return nil
	}
	return r.Coordinator.Report(ctx, []membership.Report{report})
}
