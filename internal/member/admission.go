package member

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/host"
	"chainmail/internal/raw"
	"chainmail/internal/upgrade"
	"chainmail/rpc"
)

// This file keeps a member from registering, owning keys and querying indexes until its program has passed
// the trial.

// maxRegistrationDelay is how long the trial of a new schema version may delay the registration. An unregistered
// member is no replica, and the leader would eventually remove it.
const maxRegistrationDelay = 30 * time.Second

// admitRegistration returns an error unless this process may register. The registration makes its
// schema versions final if no other member can own its keys. So a broken Migrate must be found first.
func (t *trial) admitRegistration(ctx context.Context) error {
	isAhead := func(d *host.Type) bool { return d.NeedsTrial() && d.SchemaVersion > t.Placement().Schemas[d.Name] }
	if slices.ContainsFunc(t.Host.Types(), isAhead) && time.Since(t.began) < maxRegistrationDelay {
		if err := t.awaitPass(ctx, t.passed, maxRoundInterval); err != nil {
			return err
		}
	}
	return t.refuseIfBroken(ctx)
}

// awaitPass waits until passed is closed, but no longer than timeout.
func (t *trial) awaitPass(ctx context.Context, passed <-chan struct{}, timeout time.Duration) error {
	select {
	case <-passed:
		return nil
	case <-time.After(timeout):
	case <-ctx.Done():
	}
	return fmt.Errorf("member %s is still trying its program on the stored states", t.ID)
}

// admitOwner returns an error unless this process may own keys. It first waits until the Raft log has
// the findings; see AwaitTrial for occasion.
func (t *trial) admitOwner(ctx context.Context, occasion any) error {
	ctx, done := context.WithTimeout(ctx, attemptTimeout)
	defer done()
	if err := t.AwaitTrial(ctx, occasion); err != nil {
		return err
	}
	if err := t.refuseIfBroken(ctx); err != nil {
		return err
	}
	for _, r := range t.result.Load().migrations {
		if r.Failed > 0 {
			t.Logger.Warn("Migrate fails for some stored states; their keys cannot be used in the new schema version",
				"member", t.ID, "type", r.Type.Name, "keys", r.Tried, "failed", r.Failed, "error", r.Failure)
		} else {
			t.Logger.Info("Migrate has converted all stored states on trial", "member", t.ID, "type", r.Type.Name, "keys", r.Tried)
		}
	}
	return nil
}

// refuseIfBroken stops the member if one of its schema versions does not fit the stored states. It does so
// only while that version can be rolled back. Afterwards, no other program could serve the keys that do fit.
func (t *trial) refuseIfBroken(ctx context.Context) error {
	if t.whyBroken(t.Placement()) == "" {
		return nil
	}
	p, err := t.Coordinator.LeaderPlacement(ctx) // this member may still be replaying the Raft log
	if err != nil {
		return err
	}
	if why := t.whyBroken(p); why != "" {
		err = fmt.Errorf("%w: the program of member %s is incompatible with its stored states: %s", ErrTypes, t.ID, why)
		t.Engine.Fail(err)
	}
	return err
}

func (t *trial) whyBroken(p *membership.Placement) string {
	found := t.result.Load()
	for _, r := range found.migrations {
		if r.IsBroken() && r.Type.SchemaVersion > p.Schemas[r.Type.Name] {
			return fmt.Sprintf("Migrate of type %s fails for %d of %d states, and has changed none: %s",
				r.Type.Name, r.Failed, r.Tried, r.Failure)
		}
	}
	for _, b := range found.report.Disputes {
		mayRollBack := t.types()[b.Type].SchemaVersion > p.Schemas[b.Type]
		if p.Cluster() < upgrade.Trials && p.Enforces(b.Type, b.Index) && mayRollBack {
			return fmt.Sprintf("its index function disagrees with the stored index %s of type %s; "+
				"give the index a new name, or first run `cluster upgrade finalize`, after which it can be rebuilt",
				b.Index, b.Type)
		}
	}
	return ""
}

// CheckIndex returns an error if the entries of an index may not be those of this process's program. It
// waits a moment for the first pass of the trial. It implements host.Member.
func (t *trial) CheckIndex(ctx context.Context, typ, index string) error {
	if t.types()[typ] == nil {
		return nil
	}
	if err := t.awaitPass(ctx, t.passedPeers, maxRoundInterval); err != nil {
		return err
	}
	p := t.Placement()
	isDisputed := slices.Contains(t.result.Load().report.DisputesIn(p), p.BuildOf(typ, index).Build)
	// Cluster version 1 has no rebuilds. An index that was wrong before the upgrade would stay unavailable.
	if p.Cluster() >= upgrade.Trials && p.Enforces(typ, index) && isDisputed {
		return fmt.Errorf("the index function of member %s disagrees with the stored index, "+
			"which is rebuilt when its rollout is final; see: cluster index status", t.ID)
	}
	return nil
}

// checkQuery returns an error if q queries an index that fails CheckIndex.
func (t *trial) checkQuery(ctx context.Context, q *protocol.Request) error {
	index, isQuery := strings.CutPrefix(q.Method, protocol.FindMethodPrefix)
	if !isQuery || t.types()[q.Key.Type] == nil {
		return nil
	}
	// Unlike a turn, a query holds up no other call, so it may wait for as long as its caller does.
	if deadline, ok := ctx.Deadline(); ok {
		_ = t.awaitPass(ctx, t.passedPeers, time.Until(deadline)) // CheckIndex reports the timeout
	}
	if err := t.CheckIndex(ctx, q.Key.Type, index); err != nil {
		return &rpc.Error{Class: rpc.ErrUnavailable, Text: err.Error()}
	}
	return nil
}

// Scan is Scanner.Scan. It implements host.Member.
func (e *env) Scan(ctx context.Context, q calls.ListQuery) (raw.ListPage, error) {
	return e.Scanner.Scan(ctx, q)
}
