package coordinator

import (
	"context"
	"errors"
	"fmt"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
)

// Submit starts a change and returns it as the placement records it. A retry with the same
// idempotency key returns the same change. If the change is rejected, the error is a *Refusal. While
// that is for a reason that may pass, such as a member that has not registered, Submit waits until
// ctx ends.
func (c *Coordinator) Submit(ctx context.Context, q admin.ChangeRequest) (membership.Change, error) {
	if q.Key == "" { // propose retries, which must not start a second change
		q.Key = NewKey()
	}
	var r membership.Result
	err := c.retryUntilReady(ctx, func() (p *membership.Placement, err error) {
		p, r, err = c.submitOnce(ctx, *changeCommand(q))
		return p, err
	})
	if err != nil {
		return membership.Change{ID: r.ID}, fmt.Errorf("submit change: %w", err)
	}
	return c.Change(ctx, r.ID)
}

// submitOnce checks a change against the leader's placement, which it returns, and proposes it.
func (c *Coordinator) submitOnce(ctx context.Context, cmd membership.ChangeCommand) (*membership.Placement, membership.Result, error) {
	for {
		p, err := c.LeaderPlacement(ctx)
		if err != nil {
			return nil, membership.Result{}, err
		}
		prepared, r := c.prepare(ctx, p, cmd)
		if r.Code != membership.CodeOK {
			return p, r, refusal(r) // nil for a repetition
		}
		r, err = c.propose(ctx, membership.Command{Change: &prepared})
		// The observations are for the version of p. The caller did not set ExpectVersion, so retry
		// with new observations.
		if r.Code != membership.CodeStale || cmd.ExpectVersion != 0 {
			return p, r, err
		}
	}
}

// notReadyInterval is the longest pause before a change that is not ready is checked again. A member
// that did not answer may do so without a new placement.
const notReadyInterval = time.Second

// retryUntilReady calls try until it returns anything but a Refusal with CodeNotReady, or until ctx
// ends. try also returns the placement that it has used.
func (c *Coordinator) retryUntilReady(ctx context.Context, try func() (*membership.Placement, error)) error {
	var notReady error
	for {
		p, err := try()
		if r, ok := errors.AsType[*Refusal](err); ok && r.Code == membership.CodeNotReady {
			notReady = err
			pause, done := context.WithTimeout(ctx, notReadyInterval)
			err = c.Await(pause, func(now *membership.Placement) bool { return now.Revision > p.Revision })
			done()
			if ctx.Err() == nil && !errors.Is(err, ErrClosed) {
				continue
			}
			err = errors.Join(err, ctx.Err())
		}
		// The end of ctx may have interrupted an attempt. The reason for the wait says more than that.
		if err != nil && ctx.Err() != nil && notReady != nil && !errors.Is(err, ErrUnknownOutcome) {
			return fmt.Errorf("%w: %w", notReady, ctx.Err())
		}
		return err
	}
}
