package host

import (
	"context"
	"slices"
	"sync"
)

// Peers asks the members of the cluster, including this one, for the attempts that they run.
type Peers interface {
	// AskAttempt returns Host.RunningAttempt of a member, or "" if its process has ended. It returns
	// an error if that is not known yet.
	AskAttempt(ctx context.Context, member string, run uint64) (step string, _ error)
}

// attempts lists the functions of workflow steps that are running on this member. They belong to the
// Host, because one that ignores its context outlives its activation.
type attempts struct {
	mu    sync.Mutex
	byRun map[uint64][]string // the names of their steps, oldest first
}

// BeginAttempt records that the function of a step is about to run, until end is called. run
// identifies the step's run in the cluster.
func (t *Turn) BeginAttempt(run uint64, step string) (end func()) {
	all := &t.i.h.attempts
	all.mu.Lock()
	defer all.mu.Unlock()
	if all.byRun == nil {
		all.byRun = map[uint64][]string{}
	}
	all.byRun[run] = append(all.byRun[run], step)
	return func() { all.remove(run, step) }
}

func (all *attempts) remove(run uint64, step string) {
	all.mu.Lock()
	defer all.mu.Unlock()
	steps := all.byRun[run]
	if len(steps) == 1 {
		delete(all.byRun, run)
		return
	}
	i := slices.Index(steps, step)
	all.byRun[run] = slices.Delete(steps, i, i+1)
}

// RunningAttempt returns the name of a step of a run whose function is running on this member, or "".
func (h *Host) RunningAttempt(run uint64) (step string) {
	h.attempts.mu.Lock()
	defer h.attempts.mu.Unlock()
	if steps := h.attempts.byRun[run]; len(steps) > 0 {
		return steps[0]
	}
	return ""
}

// Peers returns Config.Peers.
func (t *Turn) Peers() Peers { return t.i.h.cfg.Peers }
