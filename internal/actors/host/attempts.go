package host

import (
	"cmp"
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
	all := t.i.h.attempts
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

// oldest returns the name of a running step of a run, or "".
func (all *attempts) oldest(run uint64) (step string) {
	all.mu.Lock()
	defer all.mu.Unlock()
	if steps := all.byRun[run]; len(steps) > 0 {
		return steps[0]
	}
	return ""
}

// list returns the result of oldest for each run that has a running step.
func (all *attempts) list() map[uint64]string {
	all.mu.Lock()
	defer all.mu.Unlock()
	oldest := map[uint64]string{}
	for run, steps := range all.byRun {
		oldest[run] = steps[0]
	}
	return oldest
}

// inherited has the attempts of the Hosts that this process has closed. It is global, because a program
// may start its member again while those still run.
var inherited struct {
	mu  sync.Mutex
	all []*attempts
}

// BequeathAttempts makes the other Hosts of this process report the attempts of h, which is about to close.
func (h *Host) BequeathAttempts() {
	inherited.mu.Lock()
	defer inherited.mu.Unlock()
	inherited.all = slices.DeleteFunc(append(inherited.all, h.attempts), func(a *attempts) bool { return len(a.list()) == 0 })
}

// RunningAttempts returns the name of a step for each run that has a function running on this member.
func (h *Host) RunningAttempts() map[uint64]string { return h.attempts.list() }

// RunningAttempt returns the name of a step of a run whose function is running on this member, or was
// left by a closed one in this process. It returns "" if there is none.
func (h *Host) RunningAttempt(run uint64) (step string) {
	step = h.attempts.oldest(run)
	inherited.mu.Lock()
	defer inherited.mu.Unlock()
	for _, a := range inherited.all {
		step = cmp.Or(step, a.oldest(run))
	}
	return step
}

// Peers returns Config.Peers.
func (t *Turn) Peers() Peers { return t.i.h.cfg.Peers }
