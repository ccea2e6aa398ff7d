package workflow

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/syncx"
	"chainmail/internal/upgrade"
)

// This file keeps compensations after the attempts of their run.
//
// A run abandons an attempt at its Timeout, and when its activation ends. The function may go on, so
// the run stores its member in state.Abandoned, and continues. Only before a compensation does it ask
// those members, until they run no function of it any more.

// undoableMark ends the ID in the tag of a Child that its parent, or a run above that, may compensate.
const undoableMark = "^"

func markedUndoable(tag string) string { return tagID(tag) + undoableMark + "/" + tagStep(tag) }

// isUndoable reports whether another run may compensate this one after its end.
func (s *state) isUndoable() bool {
	for id := range s.Parents.All() {
		if strings.HasSuffix(id, undoableMark) {
			return true
		}
	}
	return false
}

// willCompensate reports whether the run is stopping, and it or a parent then runs compensations.
func (s *state) willCompensate() bool {
	isFailing := s.isCanceled()
	if s.Run.HasOutcome { // a canceled run may still have succeeded
		isFailing = s.Result.Code != 0
	}
	return isFailing && s.Compensations.Len() > 0 || s.Run.ParentCompensates
}

// precedesCompensation reports whether a compensation may follow the attempts of the named step, so
// that the run must wait for them without a time limit.
func (s *state) precedesCompensation(name string) bool {
	return isForwardStep(name) && (s.willCompensate() || s.isUndoable())
}

// needsOutcome reports whether a cancellation must learn if the named step takes effect. Nothing can
// undo it, and its success may still let the run succeed.
func (s *state) needsOutcome(name string) bool {
	return s.isCanceled() && !s.Steps.Has(undoPrefix+name) && s.precedesCompensation(name)
}

// isInDoubt reports whether s waits for a retry, and one of its attempts has timed out or was lost.
func (s *step) isInDoubt() bool {
	return s.Kind == KindStep && s.Status == Waiting && s.Result.Code == protocol.AppUnknown
}

// awaitsAbandoned reports whether only abandoned attempts keep the run from compensating or ending.
func (s *state) awaitsAbandoned() bool {
	isIdle := s.Run.OpenSteps == 0 && (s.Run.Status == Running || s.Run.Status == Waiting)
	return s.Run.HasOutcome && isIdle && s.Abandoned.Len() > 0 && (s.willCompensate() || s.isUndoable())
}

// tracksAbandoned reports whether the cluster version allows what this file stores and sends.
func (t *turn) tracksAbandoned() bool { return t.host.ClusterVersion() >= upgrade.AbandonedAttempts }

// noteAbandoned records that the function of the named step may still be running.
func (t *turn) noteAbandoned(name string) {
	if isForwardStep(name) && t.tracksAbandoned() {
		// An attempt from before that cluster version has no member. This one is the best guess.
		t.Abandoned.Set(cmp.Or(t.Run.Member, t.host.Member()), name)
	}
}

func (s *state) abandonedMembers() (members []string) {
	for member := range s.Abandoned.All() {
		members = append(members, member)
	}
	return members
}

// inheritAttempts adds the attempts that may still run to a state that a restore puts in the place
// of replaced. The snapshot does not know those that have begun after it.
func (s *state) inheritAttempts(replaced *state) {
	if s.Run.Nonce != replaced.Run.Nonce || s.Run.Status.HasEnded() {
		return
	}
	inherit := func(member, name string) {
		if member != "" && !s.Abandoned.Has(member) { // there is no member before upgrade.AbandonedAttempts
			s.Abandoned.Set(member, name)
		}
	}
	for member, name := range replaced.Abandoned.All() {
		inherit(member, name)
	}
	for name, x := range replaced.Steps.All() {
		isGivenUp := x.Attempts > 0 && x.Status == Failed && x.Result.Code == protocol.AppUnknown // by Terminate
		if isForwardStep(name) && (x.Status == Running || isGivenUp) {
			inherit(replaced.Run.Member, name)
		}
	}
}

// updateAbandoned stores the step that each member has reported as running, where "" means none.
func (s *state) updateAbandoned(reports map[string]string) {
	for member, name := range reports {
		if name == "" {
			s.Abandoned.Delete(member)
		} else if s.Abandoned.Has(member) {
			s.Abandoned.Set(member, name)
		}
	}
}

// skipAttempts stops waiting for the attempts of the named step. It reports whether the run did wait.
func (t *turn) skipAttempts(name string) (wasAwaited bool) {
	if s, _ := t.Steps.Get(name); s.Status == Running && s.IsCanceled && isForwardStep(name) {
		t.endStep(name, s, notReturned(t.def.typ))
		wasAwaited = true
	} else if !t.awaitsAbandoned() {
		return false
	}
	for member, running := range t.Abandoned.All() {
		if running == name {
			t.Abandoned.Delete(member)
			wasAwaited = true
		}
	}
	return wasAwaited
}

func abandonedActivity(member string) string {
	return fmt.Sprintf("may still be running on member %s, and compensations wait until it has returned", member)
}

// abandonedBackoff has the pauses between the questions for an abandoned attempt.
var abandonedBackoff = syncx.Backoff{First: 100 * time.Millisecond, Max: 2 * time.Second}

// watchAbandoned asks the members in state.Abandoned, until an answer differs from that, or until
// the run's state changes. It returns the answers that differ.
func (x *execution) watchAbandoned(last *round) map[string]string {
	reports := map[string]string{}
	for i := 0; ; i++ {
		for member, stored := range last.abandoned {
			if name, err := x.host.Peers().AskAttempt(x.ctx, member, last.nonce); err == nil && name != stored {
				reports[member] = name
			}
		}
		if len(reports) > 0 {
			return reports
		}
		select {
		case <-time.After(abandonedBackoff.Delay(i)):
		case <-x.host.Changed():
			return nil
		case <-x.ctx.Done():
			return nil
		}
	}
}

// awaitEarlier returns once the attempts before a have ended. Only an attempt after that can tell
// whether they have taken effect.
func (x *execution) awaitEarlier(a *attempt) {
	for _, member := range a.earlier {
		for i := 0; ; i++ {
			if name, err := x.host.Peers().AskAttempt(x.ctx, member, a.nonce); err == nil && name == "" {
				break
			}
			if !syncx.Sleep(x.ctx, abandonedBackoff.Delay(i)) {
				return
			}
		}
	}
	a.hasWaited = !a.hasTimedOut
}
