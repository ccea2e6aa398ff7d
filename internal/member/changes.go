package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/internal/plural"
	"chainmail/internal/syncx"
)

// selfChanges submits the changes that add or remove this member, and waits for its record to
// follow. The rest is up to the leader and to lifecycle, so it continues if the caller gives up.
type selfChanges struct {
	*clusterView
	checks *checks
}

// JoinRing puts this member on the ring, and returns when it serves. q has the options of the
// change. See Node.JoinRing.
func (s *selfChanges) JoinRing(ctx context.Context, q admin.ChangeRequest) error {
	q.Add = []string{s.ID}
	q.Why = "enter"
	// A member with CauseDown needs no request, because the leader puts it back.
	isRequested := func(m membership.Member) bool {
		return m.Cause == membership.CauseDown || m.Cause == membership.NoCause && m.State != membership.Standby
	}
	err := s.request(ctx, q, 0, isRequested, func(_ *membership.Placement, m membership.Member) (bool, error) {
		return m.State == membership.Active && isRequested(m), nil
	})
	if err == nil {
		return s.checks.WaitReady(ctx)
	}
	if why := s.Coordinator.NotJoined(); why != nil {
		return fmt.Errorf("enter as member %s: %w; it has not joined a cluster: %v", s.ID, err, why)
	}
	return fmt.Errorf("enter as member %s: %w", s.ID, err)
}

// Leave takes this member out of the cluster. q has the options of the change. See Node.Leave.
func (s *selfChanges) Leave(ctx context.Context, q admin.ChangeRequest) error {
	return s.leave(ctx, q, 0)
}

// FollowLeave is like Leave, for a request that the placement of the given version has. It submits nothing,
// because an operator may have aborted that request already.
func (s *selfChanges) FollowLeave(ctx context.Context, version uint64) error {
	return s.leave(ctx, admin.ChangeRequest{}, version)
}

func (s *selfChanges) leave(ctx context.Context, q admin.ChangeRequest, requestedAt uint64) error {
	// A closed member skips this check, so that request reports why it has ended.
	if s.ctx.Err() == nil && !s.Coordinator.Joined() {
		return fmt.Errorf("leave as member %s: %w; stop it instead", s.ID, ErrNoCluster)
	}
	q.Remove = []string{s.ID}
	q.Why = "leave"
	isRequested := func(m membership.Member) bool {
		isLeaving := m.Cause == membership.CauseRequested && m.State != membership.Active
		// A member that is shutting down returns at its next start, so a permanent leave still needs
		// its own request.
		return isLeaving || m.Cause == membership.CauseShutdown && q.UntilRestart
	}
	err := s.request(ctx, q, requestedAt, isRequested, func(p *membership.Placement, m membership.Member) (bool, error) {
		if len(p.Target) == 1 && membership.In(p.Target, s.ID) {
			// The last member cannot leave. Members that are shutting down still need it to take their
			// copies and votes, so wait for them before the caller stops it.
			s.awaitShutdowns(ctx)
			return false, fmt.Errorf("%w; stop it instead", ErrLastMember)
		}
		// Nobody is left to take the copies. awaitShutdowns does not prevent that if the others
		// were closed without Leave, or if this member leaves permanently.
		if allStopped(p, s.Coordinator.HasLeader()) {
			return false, fmt.Errorf("all others have stopped: %w; stop it instead", ErrLastMember)
		}
		return false, nil // Leave returns when the process has ended
	})
	switch {
	case isClosed(s.done) && s.Err() == nil:
		// request returns an error at every end of the member, even a regular one.
		return nil
	case ctx.Err() != nil:
		// The change continues. Cancel the running handlers, so that they cannot hold up the handover.
		err = fmt.Errorf("%w; left are %s", err, s.remaining()) // before Interrupt, which changes it
		s.Host.Interrupt()
	}
	return fmt.Errorf("leave as member %s: %w", s.ID, err)
}

// awaitShutdowns waits until the members that are shutting down have ended, or until ctx ends. They
// need the last member of the ring to take their copies and their votes, so it must stop after them.
func (s *selfChanges) awaitShutdowns(ctx context.Context) {
	isShuttingDown := func(m membership.Member) bool { return m.Cause == membership.CauseShutdown && !m.Down }
	for slices.ContainsFunc(s.Placement().Members, isShuttingDown) && s.whyEnded() == nil {
		if !syncx.Sleep(ctx, pollInterval) {
			return
		}
	}
}

// request submits q, unless isRequested shows that this member's record already reflects it. It then
// waits until isDone returns true or an error. It returns coordinator.ErrAborted if the request is
// undone, and ErrRemoved when this process is no longer a member. requestedAt is a version at which the
// log had the request, or 0 if none is known.
func (s *selfChanges) request(ctx context.Context, q admin.ChangeRequest, requestedAt uint64, isRequested func(membership.Member) bool,
	isDone func(*membership.Placement, membership.Member) (bool, error)) error {
	q.By = s.ID
	q.Key = coordinator.NewKey()
	obstacle := "" // why the last attempt to submit it has to be repeated
	for {
		if err := s.whyEnded(); err != nil {
			return err
		}
		p := s.Placement()
		m, _ := p.Member(s.ID)
		// Skip placements from before this start or the request. After Left, only the end can come.
		if s.isSelf(m) && m.State != membership.Left && p.Version >= requestedAt {
			done, err := isDone(p, m)
			switch {
			case done || err != nil:
				return err
			case isRequested(m):
				requestedAt = p.Version
			case requestedAt != 0:
				// Submitting it again would override the operator who has aborted it.
				return fmt.Errorf("the request was undone, and the member is %s at version %d: %w",
					m.StateText(), p.Version, coordinator.ErrAborted)
			case p.Running == nil:
				// A change is refused while another one runs. ExpectVersion also has it refused if p, on
				// which this decision rests, is outdated.
				q.ExpectVersion = p.Version
				requestedAt, obstacle, err = s.submit(ctx, q)
				if err != nil {
					return err
				}
			}
		}
		if !syncx.Sleep(ctx, pollInterval) {
			return fmt.Errorf("%w; placement %s%s", ctx.Err(), p, obstacle)
		}
	}
}

// submitTimeout limits one attempt to submit a change, so that the caller notices the member's end. An
// attempt asks all members, and may wait some seconds for a silent one.
const submitTimeout = 2 * attemptTimeout

// submit makes one attempt to submit q, and returns the version at which the change began. If the
// caller should try again, it returns 0, and a text to append to its error.
func (s *selfChanges) submit(ctx context.Context, q admin.ChangeRequest) (version uint64, obstacle string, err error) {
	ctx, done := context.WithTimeout(ctx, submitTimeout)
	defer done()
	ch, err := s.Coordinator.Submit(ctx, q)
	r, isRefused := errors.AsType[*coordinator.Refusal](err)
	switch {
	case !isRefused:
		return ch.Started, "", nil
	case r.Code == membership.CodeRunning || r.Code == membership.CodeNotReady || r.Code == membership.CodeStale:
		return 0, "; " + r.Error(), nil
	}
	return 0, "", err
}

// maxListedKeys is the maximum number of remaining keys that an error message lists.
const maxListedKeys = 5

// remaining describes the copies and activations that this member has not handed over yet.
func (s *selfChanges) remaining() string {
	ctx, done := context.WithTimeout(s.ctx, time.Second)
	defer done()
	stats, _ := s.Engine.Stats(ctx)
	copies := stats.Orphans
	if membership.In(s.Placement().Base, s.ID) { // none is an orphan yet
		copies = s.Store.Totals().Copies
	}
	all := plural.Of(copies, "copy", "copies") + " and " + plural.Of(stats.Activations, "activation", "activations")
	var names []string
	err := s.Engine.Each(ctx, func(c *core.Core) { names = append(names, c.Left(maxListedKeys-len(names))...) })
	if err != nil || len(names) == 0 {
		return all
	}
	return all + ", such as " + strings.Join(names, ", ")
}
