package server

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/api"
	"chainmail/internal/plural"
	"chainmail/internal/syncx"
)

// targetPollInterval is the pause between two rounds of a targetChange. Each round asks the leader.
const targetPollInterval = 250 * time.Millisecond

// targetChange is one run of "change apply --members". It may find its change running or done
// already, or another change in its way, because scripts repeat it.
type targetChange struct {
	cli          *cli
	client       *api.Client
	request      admin.ChangeRequest // Members is sorted
	isDetached   bool
	isShrinkOnly bool // --if-shrinking
	// isRecorded is set once the Raft log has had these members as its target. They are not
	// submitted again after that, which would undo an operator's abort.
	isRecorded bool
	lastWait   string // the last message of sayWaiting
}

// run returns when the ring has exactly the named members, or with isDetached, when a change leads
// there. A deadline of ctx must be that of --timeout.
func (t *targetChange) run(ctx context.Context) error {
	for {
		isDone, err := t.advance(ctx)
		switch {
		case isDone:
			return err
		case ctx.Err() != nil:
		case isTransient(err) && !errors.Is(err, api.ErrNoEndpoint):
			t.sayWaiting("the cluster: %v", err)
		case err != nil:
			return err
		}
		if !syncx.Sleep(ctx, targetPollInterval) {
			return t.stoppedWaiting(ctx.Err())
		}
	}
}

// advance takes the next action that the leader's placement calls for.
func (t *targetChange) advance(ctx context.Context) (isDone bool, err error) {
	p, err := t.currentPlacement(ctx)
	if err != nil {
		return false, err
	}
	t.client.FailFast = false // a member has answered, so allow for its restart
	q := membership.ChangeCommand{Members: t.request.Members, Replicas: t.request.Replicas, Weights: t.request.Weights}
	rest, r := membership.Resolve(&p, q)
	if r.Code != membership.CodeOK {
		return false, usage("--members: %s", r.Text)
	}
	// The leader's own changes affect neither Wanted, nor the replica counts, nor the weights.
	isUndone := t.isRecorded && (!slices.Equal(p.Wanted(), t.request.Members) || len(rest.Replicas)+len(rest.Weights) > 0)
	absent := absentMembers(&p, rest.Add)
	others := otherHolders(&p, t.request.Members)
	isReached := rest.IsEmpty() && p.Running == nil && !slices.ContainsFunc(p.Members, p.IsHandingOver)
	switch {
	case t.isShrinkOnly && len(others) == 0:
		// This comes first, because --if-shrinking must not submit a change that only adds members.
		t.cli.say("only the named members hold keys; all others may be stopped")
		return true, nil
	case isReached && !t.isShrinkOnly:
		// With --if-shrinking, only the case above means done, because other members may still hold keys.
		return true, t.printRing(&p)
	case rest.IsEmpty() && p.Running == nil:
		t.sayWaiting("members to hand over their last copies: %s; see cluster status", plural.List(others, ", "))
	case rest.IsEmpty():
		// The running change already leads to the named members, perhaps from an earlier run.
		return t.await(ctx, p.Changes()[0])
	case isUndone:
		return false, fail(exitFailed, "cluster change list",
			"the change was aborted or replaced; the target is now %s", membership.SetString(p.Target))
	case len(absent) > 0:
		t.sayWaiting("members to start and join: %s", plural.List(absent, ", "))
	case t.isRecorded && p.HeldBack.Check != "":
		t.sayWaiting("the leader: %s; see cluster status", p.HeldBack)
	case t.isRecorded:
		// Submitting the request again could undo an operator's abort.
		t.sayWaiting("the leader to continue the change; see cluster change status")
	case isMemberChangeRunning(&p) && !t.request.Retarget:
		// A script cannot foresee such a change, so wait instead of failing with a conflict.
		t.sayWaiting("change %s of member %s (%s); --retarget would replace it", p.Running.ID, p.Running.By, p.Running.Why)
	default:
		return t.submit(ctx, &p)
	}
	return false, nil
}

// currentPlacement returns a placement that is at least as new as the leader's was before the call.
func (t *targetChange) currentPlacement(ctx context.Context) (membership.Placement, error) {
	ctx, done := context.WithTimeout(ctx, t.cli.timeout)
	defer done()
	return api.GetCurrentPlacement.Call(ctx, t.client, nil)
}

// submit submits the request, which p calls for, and waits for its change.
func (t *targetChange) submit(ctx context.Context, p *membership.Placement) (isDone bool, err error) {
	submitCtx, done := context.WithTimeout(ctx, t.cli.timeout)
	defer done()
	ch, err := t.cli.submit(submitCtx, t.client, t.request)
	if _, mayPass := errors.AsType[*transientWarnings](err); mayPass {
		t.sayWaiting("members: %v", err)
		syncx.Sleep(ctx, warningPollInterval) // run notices the end of ctx
		return false, nil
	}
	if x, ok := errors.AsType[*exitError](err); ok && x.code != exitPreflight { // not confirmed
		return false, err
	}
	if err != nil {
		if now, e := t.currentPlacement(ctx); e == nil && now.Revision != p.Revision {
			return false, nil // the leader may have begun a change first, so decide again
		}
		return false, err
	}
	if ch.Started <= p.Version { // an old change with this idempotency key says nothing about the ring
		t.isRecorded = true
		return false, nil
	}
	return t.await(ctx, ch)
}

// await waits for a change that leads to the named members, and reports whether it is done.
func (t *targetChange) await(ctx context.Context, ch membership.Change) (isDone bool, err error) {
	t.isRecorded = true
	if t.isDetached {
		return true, t.cli.printChangeID(ch)
	}
	ctx, stop := interruptible(ctx) // not earlier, so that Ctrl-C still ends the question of confirm
	defer stop()
	p, err := t.cli.followChange(ctx, t.client, ch.ID)
	if err != nil {
		return false, err
	}
	// If possible, ask nothing more: the change may have removed the asked member.
	isOwnGoal := p.Goal.Change == ch.ID || slices.Equal(ch.Members, t.request.Members)
	if p.Goal.Outcome == membership.Done && isOwnGoal && !t.isShrinkOnly {
		return true, t.cli.printOutcome(p)
	}
	t.cli.say("change %s was %s", p.ID, outcome(p.Change))
	return false, nil
}

// printRing reports that nothing is left to do. In JSON, it prints the last change if that is done,
// and otherwise an empty one.
func (t *targetChange) printRing(p *membership.Placement) error {
	t.cli.say("the ring is %s; nothing is left to change", plural.List(t.request.Members, " "))
	last := membership.Change{Members: t.request.Members, Outcome: membership.Done}
	if all := p.Changes(); len(all) > 0 && all[0].Outcome == membership.Done {
		last = all[0]
	}
	if t.isDetached {
		return t.cli.printChangeID(last)
	}
	return t.cli.Print(last, func(w io.Writer) { leaverRows(w, p.Leavers(last)) })
}

// sayWaiting says what the command waits for, unless it has just said the same.
func (t *targetChange) sayWaiting(format string, args ...any) {
	if text := fmt.Sprintf(format, args...); text != t.lastWait {
		t.lastWait = text
		t.cli.say("waiting for "+format, args...)
	}
}

// stoppedWaiting returns the error for a timeout or an interrupt.
func (t *targetChange) stoppedWaiting(cause error) error {
	state := "no change has been recorded"
	if t.isRecorded {
		state = "the change continues"
	}
	const next = "run the same command again"
	if errors.Is(cause, context.DeadlineExceeded) {
		return fail(exitGaveUp, next, "the ring is not yet as requested after %s; %s", t.cli.timeout, state)
	}
	return fail(exitDetached, next, "detached; %s", state)
}

// otherHolders returns the members outside named that hold keys, or are meant to.
func otherHolders(p *membership.Placement, named []string) []string {
	ids := slices.Concat(p.Wanted(), p.Founders)
	for _, m := range p.Members {
		if p.Needs(m.ID) {
			ids = append(ids, m.ID)
		}
	}
	slices.Sort(ids)
	return slices.DeleteFunc(slices.Compact(ids), func(id string) bool { return slices.Contains(named, id) })
}

// absentMembers describes those of ids that cannot be added before they have been started.
func absentMembers(p *membership.Placement, ids []string) (out []string) {
	for _, id := range ids {
		switch m, isKnown := p.Record(id); {
		case !isKnown:
			out = append(out, id+" (unknown)")
		case m.State == membership.Left:
			out = append(out, id+" (left)")
		case m.StoreMissing:
			out = append(out, id+" (store missing)")
		case m.Down || m.Incarnation == 0:
			out = append(out, id+" (down)")
		case m.Cause == membership.CauseShutdown || m.Phase == membership.Stopping:
			out = append(out, id+" (stopping)")
		}
	}
	return out
}

// isMemberChangeRunning reports whether a change is running that no operator has submitted, but the
// leader, or a member that joins or leaves. Scripts cannot foresee those, so they are no conflict.
func isMemberChangeRunning(p *membership.Placement) bool {
	if p.Running == nil {
		return false
	}
	_, isMember := p.Record(p.Running.By)
	return isMember
}
