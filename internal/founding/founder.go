package founding

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine"
	"chainmail/internal/actors/due"
	"chainmail/internal/member"
	"chainmail/internal/syncx"
)

const (
	// pollInterval is how often a member checks whether it has a task. No placement announces a new leader.
	pollInterval = 50 * time.Millisecond
	// reportInterval is the time between two reports of progress, and the timeout of one.
	reportInterval = 2 * time.Second
)

// retryBackoff is the pause after a failed attempt, which may have downloaded much. A new request ends it.
var retryBackoff = syncx.Backoff{First: 2 * time.Second, Max: 5 * time.Minute}

// founder is one process in a cluster that is founded from a snapshot.
type founder struct {
	*member.Self
	isConfigured bool // the member's configuration names a snapshot, so no command may be there to report on it
	isLoaded     bool
}

// Run verifies the snapshot while the member leads, and loads its copies if it is a founder. It returns when the
// cluster has a ring or needs no snapshot, or when ctx ends. It stops the member if the store fails. configured
// is the snapshot in the member's configuration, or "".
func Run(ctx context.Context, self *member.Self, configured string) {
	if self.Coordinator.Await(ctx, func(p *membership.Placement) bool { return p.ClusterID != "" }) != nil {
		return
	}
	f := &founder{Self: self, isConfigured: configured != ""}
	for failures := 0; f.Coordinator.Placement().IsFounding() && syncx.Sleep(ctx, pollInterval); {
		p := f.Coordinator.Placement()
		err := f.act(ctx, p)
		switch {
		case err == nil || ctx.Err() != nil || errors.Is(err, errOutdated):
		case errors.Is(err, engine.ErrStore):
			f.report(ctx, p, membership.Load{Problem: problemText(err)})
			f.Engine.Fail(err)
			return
		default:
			f.Logger.Error("cannot use the snapshot, and will try again", "member", f.ID, "error", err)
			f.reportAndPause(ctx, p, problemText(err), retryBackoff.Delay(failures))
			failures++
		}
	}
}

// act takes the next step of this process, if there is one.
func (f *founder) act(ctx context.Context, p *membership.Placement) error {
	// Raft replays old placements to each new process. After the first ring, a load would revive deleted keys.
	// But the ring is made of the processes that have loaded, so none that has yet to is listed before it.
	if !p.IsFounding() || !f.IsListedIn(p) {
		return nil
	}
	_, hasAllFounders := p.FirstRing()
	switch {
	case !p.Founding.IsPlanned() && hasAllFounders && f.Coordinator.IsLeader():
		return f.withProgress(ctx, p, f.plan)
	case !p.Founding.IsPlanned() || !slices.Contains(p.Founders, f.ID) || p.LoadOf(f.ID).IsDone:
	case !f.isLoaded:
		return f.withProgress(ctx, p, f.load)
	case f.arePinsRecorded(p): // or a change could remove this member without a warning
		f.report(ctx, p, membership.Load{IsDone: true})
	}
	return nil
}

func (f *founder) plan(ctx context.Context, p *membership.Placement, entries *atomic.Int64) error {
	in, err := open(ctx, p.Founding.From)
	if err != nil {
		return err
	}
	defer in.Close()
	cmd, err := makePlan(ctx, p.AsFounded(), in, due.Wall(f.Wall()), entries)
	if err != nil {
		return fmt.Errorf("%s: %w", in.Path, err)
	}
	// Unless an operator is told, these keys would seem empty once their members have joined.
	if missing := cmd.Plan.MissingMembers; len(missing) > 0 && f.isConfigured {
		return fmt.Errorf("%s contains keys that are pinned to %.200s, which are not voters; to begin without these keys, "+
			"restart the members without the snapshot in their configuration, and later restore the pinned types",
			in.Path, strings.Join(missing, ", "))
	}
	return f.Coordinator.Found(ctx, cmd)
}

func (f *founder) load(ctx context.Context, p *membership.Placement, entries *atomic.Int64) error {
	began := time.Now()
	in, err := open(ctx, membership.Source{Location: p.Founding.Plan.File})
	if err != nil {
		return err
	}
	defer in.Close()
	// Another cluster must refuse this store, even if the member crashes before its first placement is applied.
	if err := storeError(f.Store.Bind(ctx, p.ClusterID)); err != nil {
		return err
	}
	if err := load(ctx, f.ID, p.AsFounded(), in, f.Store, entries); err != nil {
		return err
	}
	f.NoteLoad()
	f.isLoaded = true
	for _, typ := range p.Founding.Plan.AbandonedTypes {
		f.Logger.Warn("no member has a type of the snapshot; a later program with it finds its keys", "type", typ)
	}
	f.Logger.Info("the snapshot is loaded", "member", f.ID, "elapsed", time.Since(began).Round(time.Millisecond).String())
	return nil
}

func (f *founder) arePinsRecorded(p *membership.Placement) bool {
	for typ, stored := range f.Store.Totals().Types {
		if p.Replicas[typ] == membership.Pinned && stored.Keys > 0 && p.PinnedKeys(f.ID, typ) == 0 {
			return false
		}
	}
	return true
}

// errOutdated ends a verification whose result is no longer wanted.
var errOutdated = errors.New("another snapshot is requested, or another member has verified this one")

// isOutdated reports whether the founding has gone on since the placement old.
func isOutdated(old, now *membership.Placement) bool {
	return !now.IsFounding() || now.Founding.From != old.Founding.From || now.Founding.IsPlanned() != old.Founding.IsPlanned()
}

// withProgress runs a step, and reports how many entries it has read.
func (f *founder) withProgress(ctx context.Context, p *membership.Placement,
	step func(context.Context, *membership.Placement, *atomic.Int64) error,
) error {
	ctx, cancel := context.WithCancelCause(ctx)
	var entries atomic.Int64
	done := make(chan struct{})
	go func() {
		defer close(done)
		for syncx.Sleep(ctx, reportInterval) {
			if isOutdated(p, f.Coordinator.Placement()) {
				cancel(errOutdated)
				return
			}
			f.report(ctx, p, membership.Load{Entries: int(entries.Load())})
		}
	}()
	err := step(ctx, p, &entries)
	if err != nil && ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	cancel(nil)
	<-done
	return err
}

// report makes one attempt. The next report takes the place of one that is lost.
func (f *founder) report(ctx context.Context, p *membership.Placement, l membership.Load) (isCommitted bool) {
	ctx, cancel := context.WithTimeout(ctx, reportInterval)
	defer cancel()
	l.Member = f.ID
	l.Start = f.StartNumber()
	return f.Coordinator.Found(ctx, membership.FoundingCommand{From: p.Founding.From, Load: &l}) == nil
}

// reportAndPause reports a problem, and waits until an operator repeats the request, or at most for pause.
func (f *founder) reportAndPause(ctx context.Context, p *membership.Placement, problem string, pause time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, pause)
	defer cancel()
	for !f.report(ctx, p, membership.Load{Problem: problem}) && !isOutdated(p, f.Coordinator.Placement()) {
		if !syncx.Sleep(ctx, pollInterval) {
			return
		}
	}
	_ = f.Coordinator.Await(ctx, func(now *membership.Placement) bool { // the end of ctx is the usual one
		return isOutdated(p, now) || now.LoadOf(f.ID).Problem == ""
	})
}

// problemText returns a text that the Raft log takes.
func problemText(err error) string {
	text := err.Error()
	return strings.ToValidUTF8(text[:min(len(text), membership.MaxSourceBytes)], "?")
}
