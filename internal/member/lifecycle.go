package member

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/engine/store"
	"chainmail/internal/syncx"
	"chainmail/internal/upgrade"
)

// lifecycle makes this process follow its member's record in the Raft log, from its registration to
// its end. It keeps no state of its own about that: each round derives one action from the record.
type lifecycle struct {
	*clusterView
	sender    *sender
	peers     *reachability
	trial     *trial
	pins      *pins
	announced announcedAttempts         // of other members that have stopped or left
	process   membership.Process        // only run uses it after Start
	answer    coordinator.VerdictAnswer // the last result of askOthers; only run uses it
	nonces    atomic.Pointer[[]uint64]  // written to the store since this start, oldest first; never nil
	nonceLock chan struct{}             // capacity 1: held while OutdateCopy writes a nonce
	newNonce  chan struct{}             // capacity 1: wakes run
	refusal   atomic.Pointer[error]     // why the registration of this start is refused, or nil
}

func newLifecycle(k *clusterView, s *sender, peers *reachability, t *trial) *lifecycle {
	l := &lifecycle{clusterView: k, sender: s, peers: peers, trial: t, pins: newPins(k),
		nonceLock: make(chan struct{}, 1), newNonce: make(chan struct{}, 1),
		process: membership.Process{ID: k.ID, Incarnation: k.Incarnation, Start: k.StartNumber(), Starts: k.Starts}}
	l.nonces.Store(new([]uint64))
	requestLeftAttempts.Handle(&k.mux, l.announced.add)
	return l
}

const (
	// requestTimeout limits one action, which is then repeated. A registration takes about ten round
	// trips, so this allows for very slow links.
	requestTimeout = 20 * time.Second
	// attemptTimeout limits a request after which the member has other things to check.
	attemptTimeout = 4 * time.Second
	// optionalTimeout limits the requests that delay a start or an exit, and that the member can do
	// without. A verdict that misses the start comes later, and costs one more start.
	optionalTimeout = 2 * time.Second
	// The pause between two rounds begins at pollInterval after each new placement, and doubles up
	// to maxRoundInterval.
	pollInterval     = 20 * time.Millisecond
	maxRoundInterval = time.Second
	// maxDrainingRounds ends the backoff of a member that hands its copies over, or it would report that
	// up to twice as late.
	maxDrainingRounds = 1
)

// AskVerdict asks the members of the saved placement, and those at the addresses in join, whether
// this process may use its store. Call it before Start. It returns MayRun if none answers in time.
func (l *lifecycle) AskVerdict(ctx context.Context, join []string, saved protocol.Saved) coordinator.VerdictAnswer {
	if saved.Placement == nil {
		return coordinator.VerdictAnswer{Verdict: membership.MayRun}
	}
	// Only a listed incarnation gets copies, but its last placement may be from after its removal.
	if own, _ := saved.Placement.Member(l.ID); own.Incarnation == l.Incarnation || saved.HasCopies {
		l.process.ListedAt = saved.Placement.Revision
	}
	l.process.Version = saved.Placement.Version
	members := map[string]string{}
	for _, m := range saved.Placement.Members {
		members[m.Address] = m.ID
	}
	ctx, done := context.WithTimeout(ctx, optionalTimeout)
	defer done()
	q := coordinator.VerdictRequest{Process: l.process, Address: l.Address, ClusterID: l.ClusterID}
	return coordinator.AskVerdict(ctx, Requests{l.Transport}, members, join, q)
}

// run takes the actions that the member's record calls for, until this process is no longer a member.
func (l *lifecycle) run() {
	w := l.Coordinator.Watch()
	defer w.Close()
	lastContact := time.Now()
	backoff := syncx.Backoff{First: pollInterval, Max: maxRoundInterval}
	for rounds := 0; ; {
		verdict := l.act()
		if l.Coordinator.HasLeader() {
			lastContact = time.Now()
		}
		// A member whose Raft log was replaced by a recovered one may still have a leader in the old log.
		isCutOff := time.Since(lastContact) > 2*l.DownAfter || l.checkNotLost() != nil
		if verdict == membership.MayRun && isCutOff {
			// Nobody sends the Raft log to a process that was removed or replaced, so it has to ask.
			verdict = l.askOthers()
			l.Coordinator.FetchPlacement(l.ctx) // another member relays this if only the link to the leader is broken
			lastContact = time.Now()
		}
		if verdict != membership.MayRun {
			l.finish(verdict)
			return
		}
		switch m, _ := l.Placement().Member(l.ID); {
		case m.Phase == membership.Starting && l.peers.awaitsPeers(l.Placement()):
			rounds = 0 // no placement announces the end of that wait
		case m.State == membership.Draining && l.isSelf(m):
			rounds = min(rounds, maxDrainingRounds) // nor that of the handover
		}
		select {
		case <-w.C():
			rounds = 0
		case <-l.newNonce:
			// The next round registers the nonce, so that the log refuses earlier copies of the store.
			nonces := *l.nonces.Load()
			l.process.Nonce = nonces[len(nonces)-1]
			l.process.Starts = slices.Concat(l.Starts, nonces)
		case <-time.After(backoff.Delay(rounds)):
			rounds++
		case <-l.ctx.Done():
			return
		}
	}
}

// act takes the next action for this process, if there is one, and returns whether it may go on.
func (l *lifecycle) act() membership.Verdict {
	p := l.Placement()
	if verdict := p.Verdict(l.process); verdict != membership.MayRun {
		return verdict
	}
	m, _ := p.Member(l.ID)
	if l.isSelf(m) { // after the verdict, which needs the version that this process had before a recovery
		l.process.ListedAt = max(l.process.ListedAt, p.Revision)
		l.process.Version = p.Version
	}
	ctx, done := context.WithTimeout(l.ctx, requestTimeout)
	defer done()
	var err error
	isUpToDate := m.Address == l.Address && m.Nonce == l.process.Nonce && m.Durable == l.Durable && !m.StoreMissing &&
		(p.Cluster() < upgrade.Codes || m.Code == l.Code)
	// A member that was removed for being down stays, because the leader puts it back on the ring.
	mayLeave := m.State == membership.Draining && m.Cause != membership.CauseDown && membership.MayDepart(p, l.ID)
	switch {
	case !l.isSelf(m) && l.trial.admitRegistration(ctx) != nil:
		return membership.MayRun
	case !l.isSelf(m) || !isUpToDate:
		return l.register(ctx)
	case m.Phase == membership.Starting && !l.Caller.Draining() && !l.peers.awaitsPeers(p):
		// It has a placement that lists it, so it can answer calls and may own its keys again. A member
		// that is closing refuses new calls, so it must not get its keys back. It first waits for
		// its peers. Otherwise it might yield its keys again, and they would move twice.
		if err = l.trial.admitOwner(ctx, membership.Starting); err == nil {
			err = l.Coordinator.SetPhase(ctx, l.Incarnation, l.StartNumber(), membership.Serving)
		}
	case mayLeave && l.isDrained(ctx, p):
		err = l.Coordinator.ReportDrained(ctx, l.Incarnation, p.Version)
	default:
		return membership.MayRun
	}
	if err != nil {
		l.Logger.Debug("the log has not taken this member's report yet", "member", l.ID, "error", err)
	} else {
		// Otherwise the next round may still see the old record, and repeat the report.
		l.Coordinator.FetchPlacement(l.ctx)
	}
	return membership.MayRun
}

// askOthers gets this process's verdict without the Raft log.
func (l *lifecycle) askOthers() membership.Verdict {
	ctx, done := context.WithTimeout(l.ctx, optionalTimeout)
	defer done()
	answer := l.Coordinator.Verdict(ctx, l.process)
	l.answer = answer
	if answer.Verdict == membership.Duplicate {
		if l.serves() { // the answer is from a process that this one has replaced
			return membership.MayRun
		}
		l.refusal.Store(new(fmt.Errorf("member %s already runs at %s", l.ID, answer.RunsAt)))
	}
	return answer.Verdict
}

// register makes one attempt to record this process in the Raft log.
func (l *lifecycle) register(ctx context.Context) membership.Verdict {
	err := l.Coordinator.Register(ctx, l.process)
	if err == nil {
		l.refusal.Store(nil)
		l.Coordinator.FetchPlacement(l.ctx)
		return membership.MayRun
	}
	var refused membership.Result
	if r, ok := errors.AsType[*coordinator.Refusal](err); ok {
		refused = r.Result
	}
	switch {
	case refused.Code == membership.CodeBanned:
		return cmp.Or(l.askOthers(), membership.Removed) // they can tell how it has ended
	case refused.Code == membership.CodeSuperseded:
		l.refusal.Store(&err)
		return membership.Superseded
	case refused.Code == membership.CodeVersion:
		// Here and in the next case, the program does not fit the cluster, so a retry cannot help.
		l.Engine.Fail(fmt.Errorf("%w: %w", coordinator.ErrClusterVersion, err))
	case refused.Code == membership.CodeTypes:
		l.Engine.Fail(fmt.Errorf("%w: %w", ErrTypes, err))
	case refused.Version > 0 || errors.Is(err, coordinator.ErrTaken): // at version 0, the cluster is being formed
		// An operator may have to act, so log each new reason as an error. A retry can still succeed, for
		// example after another process with this ID has stopped.
		if old := l.refusal.Swap(&err); old == nil || (*old).Error() != err.Error() {
			l.Logger.Error("this member cannot register, and keeps trying", "member", l.ID, "error", err)
		}
	default:
		l.Logger.Debug("not registered yet", "member", l.ID, "error", err)
	}
	// No other error is final, not even ErrRemoved, which does not say how this member has ended.
	return l.askOthers()
}

// OutdateCopy writes a nonce to the store, unless a copy with the given start IDs lacks the last one.
// Once run has registered the nonce, the log refuses all earlier copies. Otherwise it would accept
// one after a crash, although it lacks the writes since it was made. It implements coordinator.Node.
func (l *lifecycle) OutdateCopy(ctx context.Context, starts []uint64) error {
	if !l.isOpen() {
		return fmt.Errorf("member %s is starting", l.ID)
	}
	select {
	case l.nonceLock <- struct{}{}:
		defer func() { <-l.nonceLock }()
	case <-ctx.Done():
		return ctx.Err()
	}
	nonces := *l.nonces.Load()
	if len(nonces) > 0 && !slices.Contains(starts, nonces[len(nonces)-1]) {
		return nil
	}
	nonce := store.NewStart()
	if err := l.writeStore(func() error { return l.Store.AddStart(l.ctx, nonce) }); err != nil {
		return err
	}
	nonces = append(slices.Clip(nonces), nonce)
	l.nonces.Store(&nonces)
	syncx.Signal(l.newNonce)
	l.Logger.Warn("another process was started with a copy of this member's store, and is refused", "member", l.ID)
	return nil
}

// isDrained reports whether the engine knows p, has handed over all its copies, and has ended all
// activations.
func (l *lifecycle) isDrained(ctx context.Context, p *membership.Placement) bool {
	s, err := l.Engine.Stats(ctx)
	return err == nil && s.Revision >= p.Revision && s.IsDrained()
}

// finish ends this process's membership after a final verdict. It notes the verdict in the store, so
// that the next start need not reach anybody to learn it.
func (l *lifecycle) finish(verdict membership.Verdict) {
	retire := func(reason store.Retirement) {
		if err := l.writeStore(func() error { return l.Store.Retire(l.ctx, reason) }); err != nil {
			l.Logger.Warn("cannot note in the store that it is retired", "member", l.ID, "error", err)
		}
	}
	// The verdict may have come from other members, while this one's placement is outdated. So
	// both l.answer and the placement count.
	if l.answer.IsLost || l.Placement().IsLost(l.process) {
		if err := l.writeStore(func() error { return l.Store.MarkLost(l.ctx) }); err != nil {
			l.Logger.Warn("cannot note in the store that it was declared lost", "member", l.ID, "error", err)
		}
	}
	// The copies of a drained store are deleted. Any other store may have some that nobody else has.
	departure := store.Removed
	if l.answer.HasDrained || l.Placement().HasDrained(l.process) {
		departure = store.Drained
	}
	switch verdict {
	case membership.HasLeft:
		retire(departure)
		l.signOff()
		l.end(nil)
	case membership.Removed, membership.Replaced:
		if verdict == membership.Replaced {
			l.Coordinator.Close() // its Raft log may be outdated, so it must not vote until the node is closed
			retire(store.Replaced)
		} else {
			retire(departure)
		}
		err := fmt.Errorf("%w: the cluster has gone on without incarnation %x of member %s; start the member again",
			ErrRemoved, l.Incarnation, l.ID)
		l.Logger.Error("this member was removed", "member", l.ID, "error", err)
		l.end(err)
	case membership.Duplicate:
		// Without the note, the log might accept this store once the other process has stopped.
		retire(store.Duplicate)
		fallthrough
	case membership.Superseded: // needs no note, because the log refuses each start
		err := fmt.Errorf("member %s: %w", l.ID, ErrSuperseded)
		if why := l.refusal.Load(); why != nil {
			err = fmt.Errorf("%w: %w", ErrSuperseded, *why)
		}
		l.Engine.Fail(err)
	}
}

// signOff lets the last calls through a member that has left finish, and tells the leader that the
// process ends. If the leader does not hear that, it finds the member down a little later.
func (l *lifecycle) signOff() {
	l.linger()
	l.AnnounceAttempts()
	if l.OnRemoved != nil {
		l.OnRemoved(l.ctx)
	}
	ctx, done := context.WithTimeout(l.ctx, optionalTimeout)
	defer done()
	l.stopped(ctx)
	// Wait until the leader has unregistered the member, so that its address is free after Leave.
	for {
		p, err := l.Coordinator.LeaderPlacement(ctx)
		if err != nil || !l.IsListedIn(p) || !syncx.Sleep(ctx, pollInterval) {
			return
		}
	}
}

const (
	// lingerQuiet is how long no call must have arrived before a removed member departs. Members
	// with an old placement still send calls here, and these have to be redirected.
	lingerQuiet = 250 * time.Millisecond
	// maxLinger bounds the total wait for such a quiet period.
	maxLinger = 3 * time.Second
)

// linger keeps a removed member running while others still send it calls, which it has to
// redirect. It waits until none has arrived for lingerQuiet, but no longer than maxLinger.
func (l *lifecycle) linger() {
	began := l.Engine.Now()
	for now := began; now < began.Add(maxLinger); now = l.Engine.Now() {
		last := max(began, protocol.Time(l.sender.lastAsk.Load()))
		if now >= last.Add(lingerQuiet) {
			return
		}
		if !syncx.Sleep(l.ctx, time.Duration(last.Add(lingerQuiet)-now)) {
			return
		}
	}
}

// stopped records in the Raft log that this process is stopping, so that the other members need
// not wait for a heartbeat timeout.
func (l *lifecycle) stopped(ctx context.Context) {
	if err := l.Coordinator.SetPhase(ctx, l.Incarnation, l.StartNumber(), membership.Stopped); err != nil {
		l.Logger.Debug("the end of this member is not in the log", "member", l.ID, "error", err)
	}
}

// Report submits the engine's handoff progress, such as having filled its ranges, to the Raft log.
func (l *lifecycle) Report(ctx context.Context, x core.Report) error {
	select {
	case <-l.opened:
	case <-ctx.Done():
		return ctx.Err()
	}
	if x.What == protocol.ReportPinned {
		syncx.Signal(l.pins.wanted)
		return nil
	}
	report := membership.Report{Member: l.ID, Incarnation: l.Incarnation, StageBegan: x.StageBegan, What: x.What}
	if slices.Contains(l.Placement().Reports, report) { // the engine repeats it until the stage ends
		return nil
	}
	// A member with a new store has had no states to try when it started. These reports make it an owner.
	isJoining := x.What == membership.Filled && !membership.In(l.Placement().Base, l.ID)
	if x.What == membership.Refilled || isJoining {
		if err := l.trial.admitOwner(ctx, report); err != nil {
			return err
		}
	}
	return l.Coordinator.Report(ctx, []membership.Report{report})
}
