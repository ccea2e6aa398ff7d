package coordinator

import (
	"context"
	"fmt"
	"iter"

	"chainmail/admin"
	"chainmail/coordinator/membership"
)

// An Awaiter has the placements of a cluster: a Coordinator, or a client of one.
type Awaiter interface {
	// Await calls met with ever newer placements, and returns nil once met returns true. It may skip
	// placements, and repeat one.
	Await(ctx context.Context, met func(*membership.Placement) bool) error
}

// Follow implements chainmail.Coordinator.
func Follow(ctx context.Context, from Awaiter) iter.Seq2[admin.Placement, error] {
	return func(yield func(admin.Placement, error) bool) {
		var seen uint64
		err := from.Await(ctx, func(p *membership.Placement) (isDone bool) {
			if p.Revision <= seen {
				return false
			}
			seen = p.Revision
			described, err := p.Describe()
			return !yield(described, err) || err != nil
		})
		if err != nil {
			yield(admin.Placement{}, fmt.Errorf("follow the placement: %w", err))
		}
	}
}

// Wait waits until the goal of a change is reached, and returns the last change that has worked on
// it; see admin.Goal. An id of "" means the running change. The error matches ErrAborted if the
// request was undone.
func (c *Coordinator) Wait(ctx context.Context, id string) (membership.Change, error) {
	first, err := c.Change(ctx, id)
	if err != nil {
		return first, err
	}
	return AwaitGoal(ctx, c, first)
}

// AwaitGoal is Coordinator.Wait for a change that has been looked up.
func AwaitGoal(ctx context.Context, from Awaiter, first membership.Change) (membership.Change, error) {
	last := first
	goal := admin.Goal{Why: "this member's log does not have it yet"}
	err := from.Await(ctx, func(p *membership.Placement) bool {
		now, isListed := p.Goal(first.ID)
		if isListed {
			goal = now
			last, _ = findChange(p, goal.Change)
		}
		// A placement that lacks the change is either from before it, or has evicted it.
		isEvicted := !isListed && p.Version > first.Started
		return goal.Outcome != membership.Running || isEvicted
	})
	switch {
	case err != nil:
		return last, fmt.Errorf("wait for change %s: %s: %w", first.ID, goal.Why, err)
	case goal.Outcome == membership.Running:
		return last, fmt.Errorf("change %s has ended, but is no longer in the history; look at the members: %w",
			first.ID, ErrUnknownOutcome)
	case goal.Outcome == membership.Aborted:
		return last, fmt.Errorf("%s: %w", goal.Why, ErrAborted)
	}
	return last, nil
}
