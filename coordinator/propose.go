package coordinator

import (
	"cmp"
	"context"
	"crypto/rand"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"chainmail/coordinator/membership"
)

const (
	queueTimeout = 2 * time.Second // limit for getting a place in Raft's queue
	retryPause   = 50 * time.Millisecond
)

// proposer puts commands into the log.
type proposer struct{ *local }

// propose puts a command into the log, from any member, and returns its result. Every command may
// be sent twice. So propose repeats it until the result is known or ctx ends.
func (c *proposer) propose(ctx context.Context, cmd membership.Command) (membership.Result, error) {
	cmd.At = time.Now().UnixMilli()
	b, err := membership.Encode(cmd)
	if err != nil {
		return membership.Result{}, err
	}
	unknown := false // one of the attempts may have reached the log
	for {
		r, err := c.proposeOnce(ctx, b)
		if err == nil {
			return r, refusal(r)
		}
		if errors.Is(err, ErrRemoved) {
			return membership.Result{}, err
		}
		unknown = unknown || !notTaken(err)
		if end := c.sleep(ctx, retryPause); end != nil {
			if unknown && !errors.Is(err, ErrUnknownOutcome) {
				err = fmt.Errorf("%w: %w", ErrUnknownOutcome, err)
			}
			return membership.Result{}, fmt.Errorf("%w: %w", err, end)
		}
	}
}

// notTaken reports whether an attempt certainly did not reach the log. An error on the way to the
// leader does not show that.
func notTaken(err error) bool {
	before := []error{ErrNotLeader, ErrNoLeader, ErrClosed, ErrUnlisted, ErrBusy, ErrNotFound}
	return !errors.Is(err, ErrUnknownOutcome) && slices.ContainsFunc(before, func(e error) bool { return errors.Is(err, e) })
}

func refusal(r membership.Result) error {
	if r.Code == membership.CodeOK || r.Code == membership.CodeUnchanged {
		return nil
	}
	return &Refusal{r}
}

func (c *proposer) proposeOnce(ctx context.Context, b []byte) (membership.Result, error) {
	if c.raft.State() == raft.Leader {
		return c.applyHere(ctx, b)
	}
	ctx, done := context.WithTimeout(ctx, c.cfg.Heartbeat)
	defer done()
	reply, err := c.toLeader(ctx, KindPropose, b)
	if err != nil {
		return membership.Result{}, err
	}
	var r membership.Result
	return r, json.Unmarshal(reply, &r)
}

func (c *proposer) applyHere(ctx context.Context, b []byte) (membership.Result, error) {
	if r := c.Placement().TooEarly(b); r.Code != membership.CodeOK {
		p, err := c.newest(ctx) // the version may have risen in entries that are not applied yet
		if err != nil {
			return membership.Result{}, err
		}
		if r := p.TooEarly(b); r.Code != membership.CodeOK {
			return r, nil
		}
	}
	if cmd, err := membership.Decode(b); err == nil && cmd.Register != nil {
		if err := c.releaseAddress(ctx, cmd.Register.Member); err != nil {
			return membership.Result{}, err
		}
	}
	if r, ok := c.foreseen(ctx, b); ok {
		return r, nil
	}
	return c.enterLog(ctx, b)
}

func (c *proposer) enterLog(ctx context.Context, b []byte) (membership.Result, error) {
	if ctx.Err() != nil { // the command is not given to Raft, so its outcome is known
		return membership.Result{}, ErrNoLeader
	}
	var f raft.ApplyFuture
	err := c.ask(ctx, func() error {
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
	default:
		return membership.Result{}, fmt.Errorf("%w: %w", ErrUnknownOutcome, err)
	}
}

// foreseen returns the result of a command that the log would refuse, or that changes nothing. Such
// a command needs no entry, however often it is sent.
func (c *proposer) foreseen(ctx context.Context, b []byte) (membership.Result, bool) {
	term, ok := c.appliedAll()
	if !ok {
		return membership.Result{}, false
	}
	cmd, err := membership.Decode(b)
	if err != nil {
		return membership.Result{}, false
	}
	_, r := membership.Apply(*c.Placement(), cmd)
	if r.Code == membership.CodeOK || !c.leads(ctx, term) {
		return membership.Result{}, false
	}
	return r, true
}

// newest returns a placement that is at least as new as any that a member has seen. Only the leader
// can return one.
func (c *proposer) newest(ctx context.Context) (*membership.Placement, error) {
	if term, ok := c.appliedAll(); ok {
		if p := c.Placement(); c.leads(ctx, term) {
			return p, nil
		}
	}
	nothing, err := membership.Encode(membership.Command{}) // it changes nothing, but is applied after all entries before it
	if err == nil {
		_, err = c.enterLog(ctx, nothing)
	}
	if err != nil && ctx.Err() != nil { // a read has no outcome that could be unknown
		return nil, ErrNoLeader
	}
	return c.Placement(), err
}

// appliedAll reports whether this member has applied everything that was committed when it was
// called. If it also leads in the returned term, no member had applied more. A follower may apply
// an entry before the leader does, but not before the leader commits it.
func (c *proposer) appliedAll() (term uint64, ok bool) {
	term, committed := c.raft.CurrentTerm(), c.raft.CommitIndex()
	return term, c.fsm.term.Load() == term && c.fsm.index.Load() >= committed
}

// leads reports whether this member leads in a term. It asks a majority.
func (c *proposer) leads(ctx context.Context, term uint64) bool {
	return c.confirm(ctx) == nil && c.raft.CurrentTerm() == term
}

// ChangeRequest is a change as an operator requests it.
type ChangeRequest struct {
	Add    []string `json:"add,omitempty"`
	Remove []string `json:"remove,omitempty"`
	// Replicas are new replica counts. Type "" is the default, for types without a count of their
	// own.
	Replicas          []membership.Count `json:"replicas,omitempty"`
	Release           bool               `json:"release,omitempty"`        // move the keys of kept members that are back
	ExpectVersion     uint64             `json:"expect_version,omitempty"` // 0: any
	Key               string             `json:"idempotency_key,omitempty"`
	Retarget          bool               `json:"retarget,omitempty"`            // replace the running change
	DropPinned        bool               `json:"drop_pinned,omitempty"`         // accept that the pinned keys of removed members are lost
	AllowMissingTypes bool               `json:"allow_missing_types,omitempty"` // allow adding members that lack actor types of others
	By                string             `json:"by,omitempty"`
	Why               string             `json:"why,omitempty"`
}

// command returns the request as a command of the log, with its replica counts sorted by type.
func (q ChangeRequest) command() *membership.ChangeCommand {
	counts := slices.SortedStableFunc(slices.Values(q.Replicas), func(a, b membership.Count) int { return cmp.Compare(a.Type, b.Type) })
	return &membership.ChangeCommand{Add: q.Add, Remove: q.Remove, Replicas: counts, Release: q.Release, ExpectVersion: q.ExpectVersion, Key: q.Key,
		Retarget: q.Retarget, DropPinned: q.DropPinned, AllowMissingTypes: q.AllowMissingTypes, By: q.By, Why: q.Why}
}

// Submit starts a change and returns it as the log has it. A repeated idempotency key returns the
// same change again.
func (c *Coordinator) Submit(ctx context.Context, q ChangeRequest) (membership.Change, error) {
	id, err := c.submit(ctx, q)
	if err != nil {
		return membership.Change{ID: id}, err
	}
	return c.Change(ctx, id)
}

// submit starts a change and returns its id.
func (c *proposer) submit(ctx context.Context, q ChangeRequest) (id string, err error) {
	if q.Key == "" {
		q.Key = randomID()
	}
	r, err := c.propose(ctx, membership.Command{Change: q.command()})
	if err != nil {
		err = fmt.Errorf("submit change: %w", err)
	}
	return r.ID, err
}

// Change returns a change by id, or the running one if id is "". If this member does not know the
// change, it asks the leader.
func (c *Coordinator) Change(ctx context.Context, id string) (membership.Change, error) {
	if ch, ok := findChange(c.Placement(), id); ok {
		return ch, nil
	}
	return c.changeAtLeader(ctx, id)
}

// Await waits until this member's placement meets a condition.
func (c *Coordinator) Await(ctx context.Context, met func(*membership.Placement) bool) error {
	w := c.Watch()
	defer w.Close()
	for !met(c.Placement()) {
		select {
		case <-w.C():
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// CatchUp waits until this member has the leader's placement. It waits for one heartbeat or one
// second, whichever is longer. Without a leader it returns immediately.
func (c *Coordinator) CatchUp(ctx context.Context) {
	if !c.Led() {
		return
	}
	ctx, done := context.WithTimeout(ctx, max(c.cfg.Heartbeat, time.Second))
	defer done()
	if newest, err := c.LeaderPlacement(ctx); err == nil {
		c.Await(ctx, func(p *membership.Placement) bool { return p.Revision >= newest.Revision })
	}
}

// changeAtLeader is Change with the newest state of the change.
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
	return membership.Change{}, &Refusal{membership.Result{Code: membership.CodeUnknownChange, ID: id, Version: p.Version, Text: text}}
}

func findChange(p *membership.Placement, id string) (membership.Change, bool) {
	for _, ch := range p.Changes() {
		if ch.ID == id || id == "" && ch.Outcome == membership.Running {
			return ch, true
		}
	}
	return membership.Change{}, false
}

// NewKey returns a new random idempotency key.
func NewKey() string { return randomID() }

func randomID() string {
	var b [16]byte
	rand.Read(b[:])
	return hex.EncodeToString(b[:])
}

func (c *Coordinator) order(ctx context.Context, what string, cmd membership.Command) error {
	if _, err := c.propose(ctx, cmd); err != nil {
		return fmt.Errorf("%s: %w", what, err)
	}
	return nil
}

// steer sends a command about a change, and returns the change as the leader has it afterwards. This
// member's own log may be behind. If id is "", steer first looks up the id of the running change.
// Otherwise a repeated command could affect the next change.
func (c *Coordinator) steer(ctx context.Context, what, id string, command func(*membership.ChangeRef) membership.Command) (membership.Change, error) {
	if id == "" {
		ch, err := c.changeAtLeader(ctx, id)
		if err != nil {
			return ch, fmt.Errorf("%s: %w", what, err)
		}
		id = ch.ID
	}
	if err := c.order(ctx, what, command(&membership.ChangeRef{ID: id})); err != nil {
		return membership.Change{ID: id}, err
	}
	return c.changeAtLeader(ctx, id)
}

// Abort ends a change after its last finished step. Finished steps are not undone. An id of ""
// means the running change.
func (c *Coordinator) Abort(ctx context.Context, id string) (membership.Change, error) {
	return c.steer(ctx, "abort change", id, func(r *membership.ChangeRef) membership.Command { return membership.Command{Abort: r} })
}

// Pause stops a change from advancing until Resume. An id of "" means the running change.
func (c *Coordinator) Pause(ctx context.Context, id string) (membership.Change, error) {
	return c.steer(ctx, "pause change", id, func(r *membership.ChangeRef) membership.Command { return membership.Command{Pause: r} })
}

// Resume lets a paused change advance again. An id of "" means the running change.
func (c *Coordinator) Resume(ctx context.Context, id string) (membership.Change, error) {
	return c.steer(ctx, "resume change", id, func(r *membership.ChangeRef) membership.Command { return membership.Command{Resume: r} })
}

// SetLimits sets the transfer limits of all members.
func (c *Coordinator) SetLimits(ctx context.Context, l membership.Limits) error {
	return c.order(ctx, "set limits", membership.Command{Limits: &membership.LimitsCommand{Limits: l}})
}

// Upgrade returns how far an upgrade of the members' programs is.
func (c *Coordinator) Upgrade(ctx context.Context) (membership.UpgradeStatus, error) {
	p, err := c.LeaderPlacement(ctx)
	if err != nil {
		return membership.UpgradeStatus{}, err
	}
	return p.Upgrade(), nil
}

// FinalizeUpgrade raises the version of the cluster to the highest one that a member supports. Then
// no older program can be started again. All members must support that version.
func (c *Coordinator) FinalizeUpgrade(ctx context.Context) (membership.UpgradeStatus, error) {
	u, err := c.Upgrade(ctx)
	if err == nil {
		err = c.order(ctx, "finalize the upgrade", membership.Command{Upgrade: &membership.Upgrade{To: u.Newest}})
	}
	if err != nil {
		return u, err
	}
	return c.Upgrade(ctx)
}

// FinalizeSchema lets the members write the newest schema version of an actor type that one of them
// has. Programs without that version cannot read the keys that are converted from then on. Without
// FinalizeSchema, this happens when no running member lacks the version.
func (c *Coordinator) FinalizeSchema(ctx context.Context, typ string) (membership.UpgradeStatus, error) {
	if err := c.order(ctx, "finalize the schema of type "+typ, membership.Command{Upgrade: &membership.Upgrade{Type: typ}}); err != nil {
		return membership.UpgradeStatus{}, err
	}
	return c.Upgrade(ctx)
}

// ReportPins records in the log how many pinned keys members hold.
func (c *Coordinator) ReportPins(ctx context.Context, ps []membership.Pin) error {
	return c.order(ctx, "report pinned keys", membership.Command{Pins: ps})
}

// BeginFeed has the changes of all keys of a type that begin with a prefix announced to a feed, from
// the next placement on. EndFeed ends that.
func (c *Coordinator) BeginFeed(ctx context.Context, typ, prefix string) error {
	return c.order(ctx, "begin a feed", membership.Command{Watch: &membership.Watch{Type: typ, Prefix: prefix}})
}

// EndFeed ends what BeginFeed began.
func (c *Coordinator) EndFeed(ctx context.Context, id uint64) error {
	return c.order(ctx, "end a feed", membership.Command{Watch: &membership.Watch{End: id}})
}

// Report records the engine's reports in the log.
func (c *Coordinator) Report(ctx context.Context, rs []membership.Report) error {
	return c.order(ctx, "report", membership.Command{Report: rs})
}

// SetPhase records in the log the next phase of a start of this member. It returns when the log has
// it.
func (c *Coordinator) SetPhase(ctx context.Context, incarnation, start uint64, p membership.Phase) error {
	return c.order(ctx, fmt.Sprintf("tell the log that member %s is %s", c.cfg.Self.ID, p),
		membership.Command{Phase: &membership.PhaseCommand{Member: c.cfg.Self.ID, Incarnation: incarnation, Start: start, Phase: p}})
}

// Register records this member's incarnation and start in the log, and returns when the log has
// them. starts are the numbers of the incarnation's starts that its store knows, with the present
// one last. placed reports that the incarnation was on the ring.
func (c *Coordinator) Register(ctx context.Context, incarnation uint64, starts []uint64, placed bool) error {
	m, n := c.cfg.Self, len(starts)-1
	m.Incarnation, m.Start = incarnation, starts[n]
	register := func(p *membership.Placement) error {
		listed, _ := p.Member(m.ID)
		return c.order(ctx, "register member "+m.ID, membership.Command{Register: &membership.Register{Member: m, Seen: listed.Incarnation, Starts: starts[:n], Types: c.cfg.Types, Placed: placed}})
	}
	if err := c.claim(ctx); err != nil {
		return fmt.Errorf("register member %s: %w", m.ID, err)
	}
	err := register(c.Placement())
	var r *Refusal
	if !errors.As(err, &r) || r.Code != membership.CodeStale {
		return err
	}
	p, lost := c.LeaderPlacement(ctx) // after a start, this member's own log may be behind for seconds
	if lost != nil {
		return err
	}
	return register(p)
}
