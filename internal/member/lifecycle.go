package member

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/store"
	"chainmail/internal/bridge"
	"chainmail/internal/calls"
)

// lifecycle makes this process follow its member's record in the Raft log, from its registration to
// its end. It keeps no state of its own about that: each round derives one action from the record.
type lifecycle struct {
	*clusterView
	sender  *sender
	process membership.Process         // only run uses it after Start
	refusal atomic.Pointer[error]      // why the registration of this start is refused, or nil
	fetched chan *membership.Placement // placements that fetchPlacement got from the leader, for the follower
}

const (
	// requestTimeout limits one action, which is then repeated. A registration takes about ten round
	// trips, so this allows for very slow links.
	requestTimeout = 20 * time.Second
	// verdictTimeout limits the question whether this process may run. It is repeated while there
	// is no leader, so a late answer costs at most another start.
	verdictTimeout = 2 * time.Second
	// The pause between two rounds begins at pollInterval after each new placement, and doubles up
	// to maxRoundInterval.
	pollInterval     = 20 * time.Millisecond
	maxRoundInterval = time.Second
)

// AskVerdict asks the members of the saved placement, and those at the addresses in join, whether
// this process may use its store. Call it before Start. It returns MayRun if none answers in time.
func (l *lifecycle) AskVerdict(ctx context.Context, join []string, saved core.Saved) membership.Verdict {
	if l.ClusterID == "" || saved.Placement == nil { // without the ID, any cluster could answer
		return membership.MayRun
	}
	own, _ := saved.Placement.Member(l.ID)
	if own.Incarnation == l.Incarnation || saved.HasCopies {
		l.process.ListedAt = saved.Placement.Revision
	}
	x := l.process
	x.Version = saved.Placement.Version
	ask := func(addrs ...string) membership.Verdict {
		ctx, done := context.WithTimeout(ctx, verdictTimeout)
		defer done()
		addrs = slices.DeleteFunc(addrs, func(addr string) bool { return addr == l.Address || addr == "" })
		return coordinator.AskVerdict(ctx, Requests{l.Transport}, addrs, x)
	}
	// If this store is a copy, the original may run at the old address. Find that out before a
	// second Raft node votes under the same ID.
	if verdict := ask(own.Address); verdict != membership.MayRun {
		return verdict
	}
	addrs := slices.Clone(join)
	for _, m := range saved.Placement.Members {
		addrs = append(addrs, m.Address)
	}
	return ask(addrs...)
}

// run takes the actions that the member's record calls for, until this process is no longer a member.
func (l *lifecycle) run() {
	w := l.Coordinator.Watch()
	defer w.Close()
	lastContact := time.Now()
	for pause := pollInterval; ; pause = min(2*pause, maxRoundInterval) {
		verdict := l.act()
		if l.Coordinator.Led() {
			lastContact = time.Now()
		} else if verdict == membership.MayRun && time.Since(lastContact) > 2*l.DownAfter {
			// Nobody sends the Raft log to a process that was removed or replaced, so it has to ask.
			verdict = l.askOthers()
			lastContact = time.Now()
		}
		if verdict != membership.MayRun {
			l.finish(verdict)
			return
		}
		select {
		case <-w.C():
			pause = pollInterval / 2
		case <-l.Coordinator.Cloned():
			l.outdateCopies()
		case <-time.After(pause):
		case <-l.ctx.Done():
			return
		}
	}
}

// act takes the next action for this process, if there is one, and returns whether it may go on.
func (l *lifecycle) act() membership.Verdict {
	p := l.latest()
	m, _ := p.Member(l.ID)
	if l.isSelf(m) {
		l.process.ListedAt = max(l.process.ListedAt, p.Revision)
	}
	if verdict := p.Verdict(l.process); verdict != membership.MayRun {
		return verdict
	}
	ctx, done := context.WithTimeout(l.ctx, requestTimeout)
	defer done()
	var err error
	switch {
	case !l.isSelf(m) || m.Address != l.Address || m.Nonce != l.process.Nonce || m.StoreMissing:
		return l.register(ctx)
	case m.Phase == membership.Starting && !l.Caller.Draining():
		// It has a placement that lists it, so it can answer calls and may own its keys again.
		err = l.Coordinator.SetPhase(ctx, l.Incarnation, l.StartNumber(), membership.Serving)
	case m.State == membership.Draining && m.Cause != membership.CauseDown && p.MayDepart(l.ID) && l.isDrained(ctx, p):
		err = l.Coordinator.ReportDrained(ctx, l.Incarnation, p.Version)
	default:
		return membership.MayRun
	}
	if err != nil {
		l.Logger.Debug("the log has not taken this member's report yet", "member", l.ID, "error", err)
	} else {
		l.fetchPlacement(ctx)
	}
	return membership.MayRun
}

// askOthers gets this process's verdict and record without the Raft log.
func (l *lifecycle) askOthers() membership.Verdict {
	ctx, done := context.WithTimeout(l.ctx, 2*verdictTimeout)
	defer done()
	verdict := l.Coordinator.Verdict(ctx, l.process)
	if verdict == membership.MayRun {
		ctx, done := context.WithTimeout(l.ctx, verdictTimeout)
		defer done()
		l.fetchPlacement(ctx) // another member relays this if only the link to the leader is broken
	}
	return verdict
}

// register makes one attempt to record this process in the Raft log.
func (l *lifecycle) register(ctx context.Context) membership.Verdict {
	err := l.Coordinator.Register(ctx, l.process)
	if err == nil {
		l.refusal.Store(nil)
		l.fetchPlacement(ctx)
		return membership.MayRun
	}
	var refused membership.Result
	if r, ok := errors.AsType[*coordinator.Refusal](err); ok {
		refused = r.Result
	}
	switch {
	case refused.Code == membership.CodeBanned || errors.Is(err, coordinator.ErrRemoved):
		return membership.Removed
	case refused.Code == membership.CodeSuperseded || errors.Is(err, coordinator.ErrDuplicate):
		l.refusal.Store(&err)
		return membership.Superseded
	case refused.Code == membership.CodeVersion:
		l.Engine.Fail(fmt.Errorf("%w: %w", coordinator.ErrClusterVersion, err))
	case refused.Code == membership.CodeTypes:
		l.Engine.Fail(fmt.Errorf("%w: %w", ErrTypes, err))
	case refused.Version > 0 || errors.Is(err, coordinator.ErrTaken): // at version 0, the cluster is being formed
		if old := l.refusal.Swap(&err); old == nil || (*old).Error() != err.Error() {
			l.Logger.Error("the log refuses to list this start, which takes part in nothing for now", "member", l.ID, "error", err)
		}
	default:
		l.Logger.Debug("not registered yet", "member", l.ID, "error", err)
	}
	return membership.MayRun
}

// outdateCopies writes a new nonce to the store, which the next round registers. Until then, a copy
// of the store would be accepted after a crash, although it lacks the writes since it was made.
func (l *lifecycle) outdateCopies() {
	l.Logger.Warn("another process was started with a copy of this member's store, and was refused", "member", l.ID)
	nonce := store.NewStart()
	if err := l.writeStore(func() error { return l.Store.AddStart(l.ctx, nonce) }); err != nil {
		l.Logger.Error("cannot write a nonce to the store", "member", l.ID, "error", err)
		return
	}
	l.process.Nonce = nonce
	l.process.Starts = append(slices.Clip(l.process.Starts), nonce)
}

// isDrained reports whether the engine knows p, has handed over all its copies, and has ended all
// activations.
func (l *lifecycle) isDrained(ctx context.Context, p *membership.Placement) bool {
	s, err := l.Engine.Stats(ctx)
	return err == nil && s.Version >= p.Version && s.Activations == 0 && s.HandingOver == 0 && l.Store.Totals().Copies == 0
}

// finish ends this process's membership after a final verdict. It notes the verdict in the store, so
// that the next start need not reach anybody to learn it.
func (l *lifecycle) finish(verdict membership.Verdict) {
	note := store.Removed
	if verdict == membership.Superseded {
		note = store.Superseded
	}
	if err := l.writeStore(func() error { return l.Store.Retire(l.ctx, note) }); err != nil {
		l.Logger.Warn("cannot note in the store that it is retired", "member", l.ID, "error", err)
	}
	switch verdict {
	case membership.HasLeft:
		l.signOff()
		l.end(nil)
	case membership.Removed:
		err := fmt.Errorf("%w: the cluster has gone on without incarnation %x of member %s; start the member again",
			ErrRemoved, l.Incarnation, l.ID)
		l.Logger.Error("this member was removed", "member", l.ID, "error", err)
		l.end(err)
	case membership.Superseded:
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
	if l.OnRemoved != nil {
		l.OnRemoved(l.ctx)
	}
	ctx, done := context.WithTimeout(l.ctx, verdictTimeout)
	defer done()
	l.stopped(ctx)
	// Wait until the leader has unregistered the member, so that its address is free after Leave.
	for {
		p, err := l.Coordinator.LeaderPlacement(ctx)
		if err != nil || !l.listedBy(p) || !calls.Sleep(ctx, pollInterval) {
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
		last := max(began, core.Time(l.sender.lastAsk.Load()))
		if now >= last.Add(lingerQuiet) {
			return
		}
		if !calls.Sleep(l.ctx, time.Duration(last.Add(lingerQuiet)-now)) {
			return
		}
	}
}

// fetchPlacement fetches the newest placement from the leader. If it lists this start and can be verified,
// fetchPlacement passes it to the follower. Raft would deliver it later: the leader retries a member that
// was offline for long only every few seconds, and until then this member could not serve.
func (l *lifecycle) fetchPlacement(ctx context.Context) {
	p, err := l.Coordinator.LeaderPlacement(ctx)
	if err != nil {
		return
	}
	if m, _ := p.Member(l.ID); !l.isSelf(m) || !l.Coordinator.Proven(ctx, p.Revision, l.PlacementDigest(p)) {
		return
	}
	select {
	case l.fetched <- p:
	case <-ctx.Done():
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
	report := membership.Report{Member: l.ID, Incarnation: l.Incarnation, StageBegan: x.StageBegan, What: bridge.What(x.What)}
	if slices.Contains(l.Coordinator.Placement().Reports, report) { // the engine repeats it until the stage ends
		return nil
	}
	return l.Coordinator.Report(ctx, []membership.Report{report})
}
