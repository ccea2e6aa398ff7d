package member

import (
	"context"
	"errors"
	"fmt"

	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/rpc"
)

// joiner puts this member on the ring.
type joiner struct {
	*clusterView
	registrar *registrar
	checks    *checks
	joining   context.Context // ends when the member stops, is told to leave, or is on the ring
	stop      context.CancelFunc
}

// JoinRing puts this member on the ring, and returns when it serves. q has the options of the
// change. See Node.JoinRing.
func (e *joiner) JoinRing(ctx context.Context, q admin.ChangeRequest) error {
	w := e.Coordinator.Watch()
	defer w.Close()
	var sent joinAttempt
	for {
		if e.registrar.isRemoved() { // check this first: the last placement of a removed member may still list it
			return e.registrar.removalError()
		}
		p := e.Coordinator.Placement()
		listed, err := false, sent.failed(p, e.ID)
		if m, ok := p.Member(e.ID); ok && m.Incarnation == e.Incarnation { // otherwise the placement predates this incarnation
			listed = true
			if membership.In(p.Base, e.ID) {
				return e.checks.WaitReady(ctx)
			}
		}
		if err == nil && listed && sent == (joinAttempt{}) && !p.Places(e.ID) {
			sent, err = e.submitJoin(ctx, q)
		}
		if err != nil {
			return fmt.Errorf("enter as member %s: %w", e.ID, err)
		}
		select {
		case <-w.C():
		case <-e.registrar.memberCtx.Done():
		case <-e.ctx.Done():
			return rpc.ErrClosed
		case <-ctx.Done():
			if why := e.Coordinator.NotJoined(); why != nil {
				return fmt.Errorf("enter as member %s: %w; it has not joined a cluster: %v", e.ID, ctx.Err(), why)
			}
			return fmt.Errorf("enter as member %s: %w; placement %s", e.ID, ctx.Err(), p)
		}
	}
}

// joinAttempt is the result of submitting the change that adds a member. The zero value means that no
// change was submitted yet, for example because another one was running.
type joinAttempt struct {
	change  string               // id of the submitted change
	refused *coordinator.Refusal // why the change was refused; the member may be on the ring already
}

// failed returns why the attempt to join the ring has failed. It returns nil if the member is on
// the ring, or if the placement is too old to tell.
func (e joinAttempt) failed(p *membership.Placement, id string) error {
	if p.Places(id) {
		return nil
	}
	if e.refused != nil && p.Version >= e.refused.Version {
		return e.refused
	}
	for _, ch := range p.History {
		if ch.ID == e.change {
			return fmt.Errorf("change %s ended as %s", ch.ID, ch.Outcome)
		}
	}
	return nil
}

func (e *joiner) submitJoin(ctx context.Context, q admin.ChangeRequest) (joinAttempt, error) {
	q.Add, q.By, q.Why = []string{e.ID}, e.ID, "enter"
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	// A removed member may find no leader, and Submit would then wait until ctx ends.
	defer context.AfterFunc(e.registrar.memberCtx, cancel)()
	ch, err := e.Coordinator.Submit(ctx, q)
	var r *coordinator.Refusal
	switch {
	case e.registrar.isRemoved():
		return joinAttempt{}, e.registrar.removalError()
	case errors.Is(err, coordinator.ErrRemoved):
		return joinAttempt{}, fmt.Errorf("%w: %w", ErrRemoved, err)
	case errors.As(err, &r) && (r.Code == membership.CodeRunning || r.Code == membership.CodeNotReady):
		return joinAttempt{}, nil // JoinRing retries at the next placement
	case errors.As(err, &r) && r.Code == membership.CodeInvalid:
		return joinAttempt{refused: r}, nil
	}
	return joinAttempt{change: ch.ID}, err
}
