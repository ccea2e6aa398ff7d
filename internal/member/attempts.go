package member

import (
	"context"
	"errors"
	"syscall"
	"time"

	"chainmail/internal/peer"
	"chainmail/internal/syncx"
)

// requestAttempt asks for a step of a workflow's run whose function is running on a member. It needs
// the cluster version upgrade.AbandonedAttempts.
var requestAttempt = peer.Request[uint64, string]{Kind: 0x6c, Name: "attempt", From: peer.Listed}

const (
	// attemptRequestTimeout bounds one requestAttempt.
	attemptRequestTimeout = 2 * time.Second
	// exitTimeout is the time that a process gets to exit after it has closed its port or has left.
	exitTimeout = 5 * time.Second
	// silentTimeout is how long a member that nobody reaches is taken to be alive. A partition looks
	// like a power loss, which must not block a run for ever. It is the default of RemoveDownAfter.
	silentTimeout = 5 * time.Minute
)

// AskAttempt implements host.Peers.
func (s *Self) AskAttempt(ctx context.Context, member string, run uint64) (step string, _ error) {
	asking, done := context.WithTimeout(ctx, attemptRequestTimeout)
	defer done()
	step, err := requestAttempt.Call(asking, s.To(member), run)
	if err == nil {
		return step, nil
	}
	if _, isListed := s.Placement().Member(member); !isListed || errors.Is(err, syscall.ECONNREFUSED) {
		syncx.Sleep(ctx, exitTimeout)
		return "", ctx.Err()
	}
	if since, isGone := s.UnreachableByAll(member); isGone && time.Since(since) >= silentTimeout {
		return "", nil
	}
	return "", err
}

// answerAttempt answers requestAttempt.
func (e *env) answerAttempt(_ context.Context, run uint64) (step string, _ error) {
	return e.Host.RunningAttempt(run), nil
}
