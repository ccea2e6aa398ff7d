package agent

import (
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/member"
	"chainmail/internal/syncx"
	"chainmail/rpc"
)

const (
	// leaveStallTimeout ends a departure on SIGTERM that makes no progress, such as without a leader.
	// It outlasts an election, and is shorter than the 90 s after which systemd kills a process.
	leaveStallTimeout = time.Minute
	// leaveProgressInterval is the pause between two measurements of progress. Each asks all members.
	leaveProgressInterval = 5 * time.Second
)

// requestLeave follows the departure that "cluster leave" has submitted, unless it does so already. It
// has no timeout, and ends at the latest when the node is closed. If the change is aborted, the member
// keeps serving.
func (a *agent) requestLeave(version uint64) {
	if a.isLeaving.Swap(true) {
		return
	}
	a.log.Info("leaving the cluster", "member", a.node.ID())
	go func() {
		err := member.Of(a.node).FollowLeave(context.Background(), version)
		if err == nil || a.node.Err() != nil || errors.Is(err, rpc.ErrClosed) {
			return // run reports the member's end
		}
		a.isLeaving.Store(false)
		a.log.Warn("this member has not left, and keeps serving", "member", a.node.ID(), "error", err)
	}()
}

// leaveUntilRestart takes the member off the ring after a signal. It returns an error if the member
// could not finish leaving, unless there was no other member to hand over to.
func (a *agent) leaveUntilRestart(ctx context.Context, signals <-chan os.Signal) error {
	a.log.Info("leaving the cluster until the next start", "member", a.node.ID())
	// Copies in memory end with the process, so to leave is never worse than to stop. Those on a
	// disk stay, and nobody is there to accept a warning.
	self, _ := coordinator.Of(a.node).Placement().Member(a.node.ID())
	var accept []string
	if !self.Durable {
		accept = membership.WarningsExcept(admin.WarnPinned)
	}
	switch err := a.handOver(ctx, signals, accept); {
	case err == nil || a.node.Err() != nil:
		return a.exitResult()
	case errors.Is(err, chainmail.ErrRefused) && self.Durable:
		a.log.Warn("stopping without leaving", "member", a.node.ID(), "error", err)
		return nil
	case errors.Is(err, chainmail.ErrRefused):
		return fail(Leaving, "stopped without leaving: %w", err)
	case errors.Is(err, chainmail.ErrLastMember) || errors.Is(err, chainmail.ErrNoCluster):
		a.log.Info("no other member to hand over to: stopping without leaving", "member", a.node.ID(), "error", err)
		return nil
	default:
		return fail(Leaving, "%w", err)
	}
}

// handOver makes the member leave, and waits until that is done, or until leave_timeout, a stall or a
// second signal. The member keeps serving meanwhile, so handOver still reloads the configuration and
// the token file.
func (a *agent) handOver(ctx context.Context, signals <-chan os.Signal, accept []string) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if budget := a.cfg.LeaveTimeout; budget > 0 {
		var done context.CancelFunc
		ctx, done = context.WithTimeoutCause(ctx, budget, fmt.Errorf(`"leave_timeout" of %s has passed`, budget))
		defer done()
	} else {
		// Without a timeout, a departure that cannot finish would keep the process from stopping.
		go func() { cancel(awaitStall(ctx, a.node)) }()
	}
	left := make(chan error, 1)
	go func() { left <- a.node.Leave(ctx, chainmail.UntilRestart(), chainmail.Accept(accept...)) }()
	ticker := time.NewTicker(tokenPollInterval)
	defer ticker.Stop()
	for {
		select {
		case err := <-left:
			if err != nil && ctx.Err() != nil {
				return fmt.Errorf("%v: %w", context.Cause(ctx), err)
			}
			return err
		case <-signals:
			a.log.Warn("second signal: stopping immediately", "member", a.node.ID())
			cancel(errors.New("second signal")) // Leave then returns, and names what is not handed over
		case <-a.sighup:
			a.reload(ctx)
			a.readTokens(true)
		case <-ticker.C:
			a.readTokens(false)
		}
	}
}

// awaitStall blocks until the departure of n has stalled or ctx has ended. Its error says which.
func awaitStall(ctx context.Context, n *chainmail.Node) error {
	var last leaveProgress
	for changedAt := time.Now(); syncx.Sleep(ctx, leaveProgressInterval); {
		if now := measureLeave(ctx, n); now != last {
			last = now
			changedAt = time.Now()
		} else if time.Since(changedAt) >= leaveStallTimeout {
			return fmt.Errorf("no progress for %s", leaveStallTimeout)
		}
	}
	return ctx.Err()
}

// leaveProgress has numbers that change while a departure, or a change ahead of it, progresses.
// Callers alone do not change them.
type leaveProgress struct {
	stageBegan  uint64
	filledBytes int     // sum over the fills of all members
	compared    float64 // sum of the fractions of their sources
	remaining   int     // orphans and activations of the leaving member, once it is off the ring
}

func measureLeave(ctx context.Context, n *chainmail.Node) leaveProgress {
	out := leaveProgress{stageBegan: coordinator.Of(n).Placement().StageBegan}
	for _, m := range n.Admin().Members(ctx) {
		if m.ID == n.ID() && m.State == membership.Draining {
			out.remaining = m.Orphans + m.Activations
		}
		for _, f := range m.Filling {
			out.filledBytes += f.Bytes
			for _, s := range f.Sources {
				out.compared += s.Fraction
			}
		}
	}
	return out
}
