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

// requestAttempt asks for a step of a workflow's run whose function is running on a member. It needs
// the cluster version upgrade.AbandonedAttempts.
var requestAttempt = peer.Request[uint64, string]{Kind: 0x6c, Name: "attempt", From: peer.Listed}

// requestLeftAttempts tells a member which attempts outlive the Close or the departure of another, which
// answers no requestAttempt after that. It needs the same cluster version.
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
	// returnTimeout is the time that a stopping member gives its attempts to return, and announceTimeout
	// the time to announce the others. Close has no more to spare; see yieldTimeout.
	returnTimeout   = 100 * time.Millisecond
	announceTimeout = 200 * time.Millisecond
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

// AnnounceAttempts tells the other members of the attempts that have not returned although this member
// has given up its keys. Its process may go on, so a closed port does not show that they have ended.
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

// announcedAttempts keeps each requestLeftAttempts for silentTimeout. Like a silent member, its sender
// may have exited since.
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
