package member

import (
	"context"
	"errors"
	"maps"
	"sync"
	"syscall"
	"time"

	"chainmail/internal/peer"
	"chainmail/internal/syncx"
	"chainmail/internal/upgrade"
)

// requestAttempt asks a member whether it is running an attempt of a workflow's run. The answer is the name
// of the step, or "". It needs the cluster version upgrade.AbandonedAttempts.
var requestAttempt = peer.Request[uint64, string]{Kind: 0x6c, Name: "attempt", From: peer.Listed}

// requestLeftAttempts lists the attempts that are still running when their member closes or leaves. That
// member answers no requestAttempt afterwards. It needs the same cluster version.
var requestLeftAttempts = peer.Request[leftAttempts, peer.None]{Kind: 0x6d, Name: "left attempts", From: peer.Subject}

// leftAttempts is the query of requestLeftAttempts.
type leftAttempts struct {
	Member   string        `json:"member"`
	Attempts []leftAttempt `json:"attempts"`
}

type leftAttempt struct {
	Run  uint64 `json:"run"`
	Step string `json:"step"`
}

// Subject implements what peer.Subject needs.
func (q leftAttempts) Subject() string { return q.Member }

const (
	// A stopping member waits returnTimeout for its attempts to return. It then has announceTimeout to
	// announce the remaining ones. Both must fit into the 5 s of Close; see yieldTimeout.
	returnTimeout   = 100 * time.Millisecond
	announceTimeout = 200 * time.Millisecond
	// attemptRequestTimeout bounds one requestAttempt.
	attemptRequestTimeout = 2 * time.Second
	// exitTimeout is the time that a process gets to exit after it has closed its port or has left.
	exitTimeout = 5 * time.Second
	// silentTimeout is how long a member that nobody reaches counts as alive. It may only be
	// partitioned, but a power loss looks the same and must not block a run for ever.
	// It is the default of RemoveDownAfter.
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
	if step := s.announced.find(member, run); step != "" {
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

// AnnounceAttempts tells the other members which attempts are still running after this member has given up
// its keys. The process may outlive the member, so a closed port does not show that they have ended.
func (e *env) AnnounceAttempts() {
	if !e.isOpen() {
		return
	}
	e.Host.BequeathAttempts()
	p := e.Placement()
	if len(e.Host.RunningAttempts()) == 0 || p.Cluster() < upgrade.AbandonedAttempts {
		return
	}
	syncx.Sleep(e.ctx, returnTimeout)
	q := leftAttempts{Member: e.ID}
	for run, step := range e.Host.RunningAttempts() {
		q.Attempts = append(q.Attempts, leftAttempt{run, step})
	}
	if len(q.Attempts) == 0 {
		return
	}
	e.Logger.Warn("steps of workflows are still running; end the process", "member", e.ID)
	ctx, done := context.WithTimeout(e.ctx, announceTimeout)
	defer done()
	var wg sync.WaitGroup
	for _, m := range p.Members {
		wg.Go(func() { requestLeftAttempts.Call(ctx, e.To(m.ID), q) })
	}
	wg.Wait()
}

// announcedAttempts keeps the content of each requestLeftAttempts. It expires after silentTimeout, because
// nothing tells when the sender's process exits.
type announcedAttempts struct {
	mu    sync.Mutex
	steps map[memberRun]announcedStep
}

type memberRun struct {
	member string
	run    uint64
}

type announcedStep struct {
	name string
	at   time.Time
}

func (s announcedStep) hasExpired() bool { return time.Since(s.at) >= silentTimeout }

// add answers requestLeftAttempts.
func (all *announcedAttempts) add(_ context.Context, q leftAttempts) (peer.None, error) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.steps == nil {
		all.steps = map[memberRun]announcedStep{}
	}
	maps.DeleteFunc(all.steps, func(_ memberRun, s announcedStep) bool { return s.hasExpired() })
	for _, a := range q.Attempts {
		all.steps[memberRun{q.Member, a.Run}] = announcedStep{a.Step, time.Now()}
	}
	return peer.None{}, nil
}

// find returns the step of a run that a member has announced, or "".
func (all *announcedAttempts) find(member string, run uint64) (step string) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if s := all.steps[memberRun{member, run}]; !s.hasExpired() {
		return s.name
	}
	return ""
}
