package coordinator

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"chainmail/admin"
	"chainmail/coordinator/command"
	"chainmail/coordinator/membership"
)

const (
	queueTimeout = 2 * time.Second // timeout for enqueuing an operation in Raft
	retryPause   = 50 * time.Millisecond
)

// proposer proposes commands to Raft.
type proposer struct {
	*local
	*discovery
	reports reportBatcher
}

// propose commits a command through Raft and returns its result. It works on any member. All
// commands are safe to retry, so propose retries until the result is known or ctx ends.
func (c *proposer) propose(ctx context.Context, cmd membership.Command) (membership.Result, error) {
	cmd.At = timeOf(c.cfg.Clock.Wall()).UnixMilli()
	b, err := command.Encode(cmd)
	if err != nil { // the caller's input is too large, or is not UTF-8
		r := membership.Result{Code: membership.CodeInvalid, Text: err.Error()}
		return r, refusal(r)
	}
	unknown := false // an attempt may have been appended to the Raft log
	for {
		r, err := c.proposeOnce(ctx, b)
		if err == nil {
			return r, refusal(r)
		}
		if errors.Is(err, ErrRemoved) { // final for this incarnation
			return membership.Result{}, err
		}
		unknown = unknown || !notAppended(err)
		if end := c.sleep(ctx, retryPause); end != nil {
			// Even if the last attempt has clearly failed, an earlier one may still be committed.
			if unknown && !errors.Is(err, ErrUnknownOutcome) {
				err = fmt.Errorf("%w: %w", ErrUnknownOutcome, err)
			}
			return membership.Result{}, fmt.Errorf("%w: %w", err, end)
		}
	}
}

// notAppended reports whether err proves that the command was not appended to the Raft log. A
// network error on the way to the leader does not.
func notAppended(err error) bool {
	before := []error{ErrNotLeader, ErrNoLeader, ErrClosed, ErrUnlisted, ErrBusy, ErrNotFound}
	isRefusal := slices.ContainsFunc(before, func(e error) bool { return errors.Is(err, e) })
	return isRefusal && !errors.Is(err, ErrUnknownOutcome)
}

func refusal(r membership.Result) error {
	if r.Code == membership.CodeOK || r.Code == membership.CodeUnchanged {
		return nil
	}
	return &Refusal{r}
}

func (c *proposer) proposeOnce(ctx context.Context, b []byte) (membership.Result, error) {
	if c.IsLeader() {
		return c.proposeAsLeader(ctx, b)
	}
	ctx, done := context.WithTimeout(ctx, c.cfg.Heartbeat)
	defer done()
	return RequestPropose.Call(ctx, c.toLeader, b)
}

func (c *proposer) proposeAsLeader(ctx context.Context, b []byte) (membership.Result, error) {
	// An entry above the cluster version would stop the members that have an older binary.
	if r := c.Placement().TooEarly(b); r.Code != membership.CodeOK {
		p, err := c.readLinearizable(ctx) // unapplied entries may have raised the cluster version
		if err != nil {
			return membership.Result{}, err
		}
		if r := p.TooEarly(b); r.Code != membership.CodeOK {
			return r, nil
		}
	}
	switch cmd, err := command.Decode(b); {
	case err != nil: // followers would refuse the entry, and it would block the leader's log
		return membership.Result{}, err
	case cmd.Register != nil:
		// Two members that have swapped their addresses would otherwise wait for each other forever.
		if err := c.releaseAddress(ctx, cmd.Register.Member); err != nil {
			return membership.Result{}, err
		}
	case cmd.Depart != nil && hasVote(c.configured(), cmd.Depart.Member):
		// Its process would end, and Raft may have no majority without it.
		return membership.Result{Code: membership.CodeNotReady,
			Text: "member " + cmd.Depart.Member + " still has a vote"}, nil
	case len(cmd.Report) > 0:
		// All members report at about the same time, so their reports share one Raft entry.
		return c.commitReports(ctx, cmd)
	}
	return c.appendIfEffective(ctx, b)
}

// appendIfEffective commits an encoded command through Raft and returns its result. It skips the
// Raft log if it can tell that the command would be rejected or have no effect.
func (c *proposer) appendIfEffective(ctx context.Context, b []byte) (membership.Result, error) {
	if r, ok := c.resultWithoutEntry(ctx, b); ok {
		return r, nil
	}
	return c.appendToLog(ctx, b)
}

func (c *proposer) appendToLog(ctx context.Context, b []byte) (membership.Result, error) {
	if ctx.Err() != nil { // the command never reaches Raft, so its outcome is known
		return membership.Result{}, ErrNoLeader
	}
	var f raft.ApplyFuture
	err := c.callRaft(ctx, func() error {
		f = c.raft.Apply(b, queueTimeout)
		return f.Error()
	})
	switch {
	case err == nil:
		return f.Response().(membership.Result), nil
	case errors.Is(err, ErrClosed), errors.Is(err, ErrBusy), errors.Is(err, ErrUnknownOutcome):
		return membership.Result{}, err
	case errors.Is(err, raft.ErrNotLeader), errors.Is(err, raft.ErrLeadershipTransferInProgress):
		return membership.Result{}, fmt.Errorf("%w: %w", ErrNotLeader, err)
	case errors.Is(err, raft.ErrRaftShutdown):
		return membership.Result{}, ErrClosed
	default: // the entry may be in the log, and the next leader may commit it
		return membership.Result{}, fmt.Errorf("%w: %w", ErrUnknownOutcome, err)
	}
}

// resultWithoutEntry returns a command's result and true if the command would be rejected or have
// no effect. Such a command needs no Raft log entry, so retries do not grow the log. It returns
// false unless this member is the leader and its placement is up to date.
func (c *proposer) resultWithoutEntry(ctx context.Context, b []byte) (membership.Result, bool) {
	term, ok := c.appliedAll()
	if !ok {
		return membership.Result{}, false
	}
	cmd, err := command.Decode(b)
	if err != nil {
		return membership.Result{}, false
	}
	_, r := membership.Apply(*c.Placement(), cmd)
	// A deposed leader may have an old placement, and would refuse a valid command.
	if r.Code.ChangesPlacement() || !c.confirmLeadership(ctx, term) {
		return membership.Result{}, false
	}
	return r, true
}

// readLinearizable performs a linearizable read of the placement: the result is at least as new as
// any placement that a member has seen. It succeeds only on the leader.
func (c *proposer) readLinearizable(ctx context.Context) (*membership.Placement, error) {
	if term, ok := c.appliedAll(); ok {
		if p := c.Placement(); c.confirmLeadership(ctx, term) {
			return p, nil
		}
	}
	// An empty command acts as a barrier: it changes nothing, but is applied after all earlier
	// entries.
	nothing, err := command.Encode(membership.Command{})
	if err == nil {
		_, err = c.appendToLog(ctx, nothing)
	}
	if err != nil && ctx.Err() != nil { // never report an unknown outcome for a read
		return nil, ErrNoLeader
	}
	return c.Placement(), err
}

// appliedAll returns the current term, and reports whether this member's placement is up to date:
// it has applied a command of that term and all entries up to its commit index. If it is also the
// leader in that term, no member had applied more at the time of the call: a follower may apply an
// entry before the leader does, but not before the leader commits it.
func (c *proposer) appliedAll() (term uint64, ok bool) {
	term = c.raft.CurrentTerm()
	committed := c.raft.CommitIndex()
	return term, c.fsm.term.Load() == term && c.fsm.index.Load() >= committed
}

// confirmLeadership reports whether this member is the leader in the given term, as confirmed by a
// majority.
func (c *proposer) confirmLeadership(ctx context.Context, term uint64) bool {
	return c.verifyLeader(ctx) == nil && c.raft.CurrentTerm() == term
}

// changeCommand converts the request to a ChangeCommand, with its members, replica counts and
// weights sorted.
func changeCommand(q admin.ChangeRequest) *membership.ChangeCommand {
	counts := slices.SortedStableFunc(slices.Values(q.Replicas), func(a, b membership.Count) int {
		return cmp.Compare(a.Type, b.Type)
	})
	weights := slices.SortedStableFunc(slices.Values(q.Weights), func(a, b membership.Weight) int {
		return cmp.Compare(a.Member, b.Member)
	})
	members := slices.Clone(q.Members) // keeps an empty set apart from nil
	slices.Sort(members)
	return &membership.ChangeCommand{Add: q.Add, Remove: q.Remove, Members: members,
		Replicas: counts, Weights: weights, Release: q.Release, UntilRestart: q.UntilRestart,
		Retarget: q.Retarget, Accept: q.Accept,
		ExpectVersion: q.ExpectVersion, Key: q.Key, By: q.By, Why: q.Why}
}

// Change returns a change by id, or the running one if id is "". If this member does not know the
// change, it asks the leader.
func (c *Coordinator) Change(ctx context.Context, id string) (membership.Change, error) {
	if ch, ok := findChange(c.Placement(), id); ok {
		return ch, nil
	}
	return c.changeAtLeader(ctx, id)
}

// Await waits until this member's placement meets a condition. It returns ErrClosed if the
// Coordinator is closed first.
func (c *Coordinator) Await(ctx context.Context, met func(*membership.Placement) bool) error {
	w := c.Watch()
	defer w.Close()
	for !met(c.Placement()) {
		select {
		case <-w.C():
		case <-c.ctx.Done():
			return ErrClosed
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// CatchUp waits until this member knows the leader's placement, for at most one heartbeat
// timeout or one second, whichever is longer. Without a leader it returns immediately.
func (c *Coordinator) CatchUp(ctx context.Context) {
	if !c.HasLeader() {
		return
	}
	ctx, done := context.WithTimeout(ctx, max(c.cfg.Heartbeat, time.Second))
	defer done()
	if newest, err := c.LeaderPlacement(ctx); err == nil {
		c.Await(ctx, func(p *membership.Placement) bool { return p.Revision >= newest.Revision })
	}
}

// changeAtLeader returns a change by ID, or the running one if id is "". It reads the leader's
// placement, because this member's may lag.
func (c *Coordinator) changeAtLeader(ctx context.Context, id string) (membership.Change, error) {
	p, err := c.LeaderPlacement(ctx)
	if err != nil {
		return membership.Change{}, err
	}
	if ch, ok := findChange(p, id); ok {
		return ch, nil
	}
	text := "no such change; list them to see the known ones"
	if id == "" {
		text = "no change is running"
	}
	return membership.Change{}, &Refusal{membership.Result{Code: membership.CodeUnknownChange,
		ID: id, Version: p.Version, Text: text}}
}

func findChange(p *membership.Placement, id string) (membership.Change, bool) {
	for _, ch := range p.Changes() {
		if ch.ID == id || id == "" && ch.Outcome == membership.Running {
			return ch, true
		}
	}
	return membership.Change{}, false
}

// NewKey returns a new random ID, such as an idempotency key.
func NewKey() string {
	var b [16]byte
	rand.Read(b[:])
	return hex.EncodeToString(b[:])
}

func (c *Coordinator) commit(ctx context.Context, what string, cmd membership.Command) error {
	if _, err := c.proposeInOrder(ctx, cmd); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}

// controlChange aborts, pauses or resumes a change, as cmd says, and returns the change from the
// leader's placement, because this member's may lag. If the command's ID is "", controlChange
// first sets it to that of the running change, so that a retry cannot affect the next change.
func (c *Coordinator) controlChange(ctx context.Context, what string,
	cmd membership.Command) (membership.Change, error) {
	ref := cmp.Or(cmd.Abort, cmd.Pause, cmd.Resume)
	if ref.ID == "" {
		ch, err := c.changeAtLeader(ctx, "")
		if err != nil {
			return ch, fmt.Errorf("%s: %w", what, err)
		}
		ref.ID = ch.ID
	}
	if err := c.commit(ctx, what, cmd); err != nil {
		return membership.Change{ID: ref.ID}, err
	}
	return c.changeAtLeader(ctx, ref.ID)
}

// Abort ends a change after its last finished step. Finished steps are not undone. An id of ""
// means the running change.
func (c *Coordinator) Abort(ctx context.Context, id string) (membership.Change, error) {
	return c.controlChange(ctx, "abort change", membership.Command{Abort: &membership.ChangeRef{ID: id}})
}

// Pause stops a change from advancing until Resume. An id of "" means the running change.
func (c *Coordinator) Pause(ctx context.Context, id string) (membership.Change, error) {
	return c.controlChange(ctx, "pause change", membership.Command{Pause: &membership.ChangeRef{ID: id}})
}

// Resume lets a paused change advance again. An id of "" means the running change.
func (c *Coordinator) Resume(ctx context.Context, id string) (membership.Change, error) {
	return c.controlChange(ctx, "resume change", membership.Command{Resume: &membership.ChangeRef{ID: id}})
}

// SetLimits sets the limits on the rate and concurrency of handoff transfers, for all members.
func (c *Coordinator) SetLimits(ctx context.Context, l membership.Limits) error {
	return c.commit(ctx, "set limits", membership.Command{Limits: &membership.LimitsCommand{Limits: l}})
}

// Upgrade returns the progress of a rolling upgrade, according to the leader's placement.
func (c *Coordinator) Upgrade(ctx context.Context) (membership.UpgradeStatus, error) {
	p, err := c.LeaderPlacement(ctx)
	if err != nil {
		return membership.UpgradeStatus{}, err
	}
	return p.Upgrade(), nil
}

// FinalizeUpgrade raises the cluster version to the highest one that any member supports. It fails
// with a *Refusal unless all members support that version. Afterwards, older binaries can no
// longer be started.
func (c *Coordinator) FinalizeUpgrade(ctx context.Context) (membership.UpgradeStatus, error) {
	u, err := c.Upgrade(ctx)
	if err == nil {
		err = c.commit(ctx, "finalize the upgrade", membership.Command{Upgrade: &membership.Upgrade{To: u.Newest}})
	}
	if err != nil {
		return u, err
	}
	return c.Upgrade(ctx)
}

// FinalizeSchema allows members to write the newest schema version that a member on the ring has
// for an actor type. Binaries without that version cannot read the keys that are converted from
// then on. A rollout also becomes final by itself, when some keys need that.
func (c *Coordinator) FinalizeSchema(ctx context.Context, typ string) (membership.UpgradeStatus, error) {
	cmd := membership.Command{Upgrade: &membership.Upgrade{Type: typ}}
	if err := c.commit(ctx, "finalize the schema of type "+typ, cmd); err != nil {
		return membership.UpgradeStatus{}, err
	}
	return c.Upgrade(ctx)
}

// MarkBuilt records that all keys are in a unique index, so that a program may drop the one that it replaces.
func (c *Coordinator) MarkBuilt(ctx context.Context, typ, index string) error {
	return c.commit(ctx, "mark an index as built", membership.Command{Upgrade: &membership.Upgrade{Type: typ, BuiltIndex: index}})
}

// DropIndex stops enforcing an index, so that members whose program lacks it may own keys of its
// type. It fails if all running members have the index. A rollout also drops it, when it becomes final.
func (c *Coordinator) DropIndex(ctx context.Context, typ, index string) error {
	if index == "" { // the command would finalize an upgrade
		return errors.New("drop an index: its name is empty")
	}
	q := membership.Upgrade{Type: typ, DropIndex: index}
	return c.commit(ctx, "drop an index", membership.Command{Upgrade: &q})
}

// ControlRemovals suspends or resumes the automatic removal of members that stay down.
func (c *Coordinator) ControlRemovals(ctx context.Context, cmd membership.Removals) error {
	return c.commit(ctx, "control automatic removals", membership.Command{Removals: &cmd})
}

// ReportPins records in the placement how many pinned keys members hold.
func (c *Coordinator) ReportPins(ctx context.Context, ps []membership.Pin) error {
	return c.commit(ctx, "report pinned keys", membership.Command{Pins: ps})
}

// Report commits through Raft a member's progress in copying or filling ranges, which the steps of
// a change wait for.
func (c *Coordinator) Report(ctx context.Context, rs []membership.Report) error {
	return c.commit(ctx, "report", membership.Command{Report: rs})
}

// SetPhase records in the placement that this member's process has reached a later lifecycle
// phase, such as serving or stopping. The incarnation and the start ID identify the process. It
// returns once the command is committed.
func (c *Coordinator) SetPhase(ctx context.Context, incarnation, start uint64, p membership.Phase) error {
	q := membership.PhaseCommand{Member: c.cfg.Self.ID, Incarnation: incarnation, Start: start, Phase: p}
	return c.commit(ctx, fmt.Sprintf("tell the log that member %s is %s", q.Member, p), membership.Command{Phase: &q})
}

// ControlDelivery pauses or resumes the delivery of durable messages, or begins or ends a
// snapshot or a restore. It returns the version of the placement that reflects cmd. This member may
// not have that placement yet.
func (c *Coordinator) ControlDelivery(ctx context.Context,
	cmd membership.DeliveryCommand) (version uint64, err error) {
	r, err := c.proposeInOrder(ctx, membership.Command{Delivery: &cmd})
	if err != nil {
		return 0, fmt.Errorf("control the delivery of messages: %w", err)
	}
	return r.Version, nil
}
