package member

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/host"
	"chainmail/internal/syncx"
	"chainmail/internal/upgrade"
)

const (
	// maxWrittenBytes bounds the copies that wait for a trial. With more, a later pass tries all copies again.
	// Each counts with writtenOverhead more than its pages.
	maxWrittenBytes = 16 << 20
	writtenOverhead = 256
	// trialPage is the number of copies that are read at once.
	trialPage = 256
	// A member that disputes an index tries all its copies again, because the reason may be gone. The pause
	// is retrialPause plus retrialCost times the duration of the last pass; see host.MaxPageTime.
	retrialPause = 30 * time.Second
	retrialCost  = 20
)

// trial tries this process's Migrate and index functions on the copies that the member stores, and reports
// the findings to the Raft log; see membership.Trial. It tries all copies when the process starts, and
// some of the other members once it has registered. Then it tries those that arrive, because other programs
// may write them.
type trial struct {
	*clusterView
	types       func() map[string]*host.Type // those that need a trial; call it only after Start
	wake        chan struct{}                // capacity 1
	began       time.Time
	passed      chan struct{}               // closed when all own copies were tried once
	passedPeers chan struct{}               // closed when those of other members were tried too
	result      atomic.Pointer[trialResult] // empty until then

	mu           sync.Mutex
	written      map[protocol.Key][]protocol.Page // copies to try; without pages, they are read first
	writtenBytes int                              // of the copies that were noted since written was replaced
	hasDropped   bool                             // some copies did not fit into written
	needsPass    bool                             // the next round is to try all copies
	next         *trialRound                      // the round that will begin next
	awaited      map[any]*trialRound              // by occasion; see AwaitTrial
}

// trialResult is an immutable summary of host.Findings.
type trialResult struct {
	report     membership.Trial
	migrations []host.MigrateResult
	witnesses  map[string][]string // see host.Findings.Witnesses
}

// trialRound tries the copies that were written before it began, and reports the findings.
type trialRound struct {
	done chan struct{}
	err  error // set before done is closed
}

func newTrial(k *clusterView) *trial {
	t := &trial{clusterView: k, wake: make(chan struct{}, 1), began: time.Now(), passed: make(chan struct{}),
		passedPeers: make(chan struct{}), written: map[protocol.Key][]protocol.Page{}, needsPass: true,
		next: &trialRound{done: make(chan struct{})}, awaited: map[any]*trialRound{}}
	t.awaited[membership.Starting] = t.next // a start need not wait for the writes that arrive during its pass
	t.result.Store(new(trialResult))
	t.types = sync.OnceValue(func() map[string]*host.Type {
		types := map[string]*host.Type{}
		for _, d := range t.Host.Types() {
			if d.NeedsTrial() {
				types[d.Name] = d
			}
		}
		return types
	})
	return t
}

// NoteWrites schedules the trial of the copies in puts. Even a write that changes no entries may bring a
// finding, because it may change those that this program would write.
func (t *trial) NoteWrites(puts []protocol.Put) {
	if !t.isOpen() || len(t.types()) == 0 { // the first pass comes after Start
		return
	}
	// A change of a large copy costs a read of all its pages, so it is tried only if something hints at a finding.
	placement, mayDiffer := t.Placement(), !t.isUniform.Load()
	isRollout := mayDiffer && (placement.Cluster() >= upgrade.Codes || len(placement.TypeSets) > 1 || placement.Running != nil)
	for i := range puts {
		p := &puts[i]
		d := t.types()[p.Key.Type]
		isNew := func(page protocol.Page) bool { return page.Stamp.Epoch == p.Meta.Promised }
		hasNewEntries := p.Before.IndexSet != p.After.IndexSet || len(p.AddedTerms)+len(p.RemovedTerms) > 0
		isWrite := slices.ContainsFunc(p.Pages, isNew)
		isOnlyActivation := p.IsRewrite() && !isWrite
		isOwnWrite := isWrite && p.Meta.Promised.Member == t.ID // this program has just confirmed the entries
		if d == nil || p.After.IndexSet == "" || !hasNewEntries && (isOnlyActivation || isOwnWrite || !mayDiffer) {
			continue
		}
		if p.Full && (len(d.Indexes()) > 0 || d.IsOldCopy(p.Pages)) {
			t.noteWritten(p.Key, slices.Clone(p.Pages), p.After.Bytes)
		} else if !p.Full && (isRollout || hasNewEntries) {
			t.noteWritten(p.Key, nil, 0)
		}
	}
}

func (t *trial) noteWritten(k protocol.Key, pages []protocol.Page, bytes int) {
	t.mu.Lock()
	if t.writtenBytes < maxWrittenBytes {
		t.written[k] = pages
		t.writtenBytes += bytes + writtenOverhead
	} else {
		t.hasDropped = true
	}
	t.mu.Unlock()
	syncx.Signal(t.wake)
}

// NoteLoad makes the start of this process wait for another pass, because its store was filled from a snapshot.
func (t *trial) NoteLoad() {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.hasDropped = true
	delete(t.awaited, membership.Starting)
}

// AwaitTrial waits until all copies that were written so far are tried, and the Raft log has the findings.
// Later calls for an equal occasion wait for the same round, unless it has failed. Otherwise no call would
// succeed while steady writes make each round last longer than ctx.
func (t *trial) AwaitTrial(ctx context.Context, occasion any) error {
	if len(t.types()) == 0 {
		return nil
	}
	t.mu.Lock()
	round := t.awaited[occasion]
	if round == nil {
		round = t.next
		t.awaited[occasion] = round
		t.needsPass = t.needsPass || t.hasDropped
	}
	t.mu.Unlock()
	syncx.Signal(t.wake)
	select {
	case <-round.done:
		if round.err != nil {
			t.mu.Lock()
			delete(t.awaited, occasion)
			t.mu.Unlock()
		}
		return round.err
	case <-ctx.Done():
		return fmt.Errorf("try the program on the stored states: %w", ctx.Err())
	}
}

// runTrial runs rounds until the member stops.
func (t *trial) runTrial() {
	if len(t.types()) == 0 {
		return
	}
	w := t.Coordinator.Watch()
	defer w.Close()
	var findings *host.Findings
	var round *trialRound
	var nextPass time.Time
	var isRepeat bool                    // the pass follows one with a refuted dispute
	var hasPeerFindings, isReported bool // since the last pass
	markPassed := sync.OnceFunc(func() { close(t.passed) })
	markPeersPassed := sync.OnceFunc(func() { close(t.passedPeers) })
	for disputes := 0; ; {
		p := t.Placement()
		t.mu.Lock()
		if round == nil {
			round = t.next
			t.next = &trialRound{done: make(chan struct{})}
		}
		isDisputing := len(p.DisputesOf(t.ID)) > 0
		if !isDisputing && !t.hasDropped {
			nextPass = time.Now().Add(retrialPause)
		}
		// Another member's new dispute starts a pass here too, because this member may have the same program.
		// Otherwise it could go on owning keys without a dispute, and the index would never be rebuilt.
		before := disputes
		disputes = 0
		for _, id := range allBut(p, t.ID) {
			disputes += len(p.DisputesOf(id))
		}
		isDue := t.needsPass || isRepeat || disputes > before && !isDisputing || !time.Now().Before(nextPass)
		if self, _ := p.Member(t.ID); isDue && p.Running == nil && !self.Refilling { // else the pass may miss a spool
			t.hasDropped = false
		}
		t.needsPass = false
		t.mu.Unlock()
		if isDue {
			findings = t.Host.NewFindings()
			hasPeerFindings, isReported = false, false
			elapsed, err := t.tryAll(findings)
			if err != nil { // the engine has stopped
				round.err = err
				close(round.done)
				return
			}
			nextPass = time.Now().Add(retrialPause + retrialCost*elapsed)
		} else {
			t.tryWritten(findings)
		}
		// Before this process has registered, its placement may be old, and the others need not answer it.
		p = t.Placement()
		mayBeRefuted := t.IsListedIn(p) && (!hasPeerFindings || disputes > before)
		// A function that seldom differs may show a refutable dispute in each pass, so only one is repeated.
		isRepeat = !isRepeat && mayBeRefuted && t.isRefuted(findings)
		if isRepeat {
			continue
		}
		if t.IsListedIn(p) && !hasPeerFindings {
			t.tryPeers(findings, p)
			hasPeerFindings = true
		}
		report := t.publish(findings)
		markPassed()
		if isReported { // only a pass withdraws a dispute, because another member may have reported it; see reindex
			report.Disputes = append(t.Placement().DisputesOf(t.ID), report.Disputes...)
		}
		if hasPeerFindings { // until then the Raft log takes no report, so the round goes on
			markPeersPassed()
			round.err = t.report(report)
			isReported = isReported || round.err == nil
			close(round.done)
			round = nil
		}
		select {
		case <-t.wake:
		case <-w.C():
		case <-time.After(maxRoundInterval):
		case <-t.ctx.Done():
			return
		}
	}
}

// tryWritten tries the copies that were noted since its last call.
func (t *trial) tryWritten(f *host.Findings) {
	t.mu.Lock()
	copies := t.written
	t.written = map[protocol.Key][]protocol.Page{}
	t.writtenBytes = 0
	t.mu.Unlock()
	for k, pages := range copies {
		t.tryCopy(f, k, pages)
	}
}

// tryCopy tries a copy, and disputes the builds in which its entries stay different. Without pages, it reads
// this member's. A listing omits them while the Raft log is being read, or the key is on its way here.
func (t *trial) tryCopy(f *host.Findings, k protocol.Key, pages []protocol.Page) {
	if pages == nil && t.Engine.With(t.ctx, k, func(c *core.Core) { _, pages = c.State(k) }) != nil {
		return // the engine has stopped, and so does the member
	}
	for _, b := range f.Try(t.types()[k.Type], k.Name, protocol.NewPages(pages)) {
		if !t.reindex(f, k, pages, b) {
			f.Dispute(b, k.Name)
		}
	}
}

// publish makes the findings known to the other goroutines, logs each new dispute, and returns the report.
func (t *trial) publish(f *host.Findings) membership.Trial {
	r := &trialResult{report: f.Report(), migrations: f.MigrateResults(), witnesses: maps.Clone(f.Witnesses)}
	r.report.Member = t.ID
	r.report.Start = t.StartNumber()
	r.report.Disputes = r.report.DisputesIn(t.Placement())
	old := t.result.Swap(r)
	for _, b := range r.report.Disputes {
		isNew := !slices.Contains(old.report.Disputes, b)
		if isNew && t.Placement().BuildOf(b.Type, b.Index).Build == b { // a stale copy may be in an earlier build
			t.Logger.Warn("an index function of this program disagrees with the stored index, which "+
				"is rebuilt when the rollout is final, but not before cluster version 2",
				"member", t.ID, "type", b.Type, "index", b.Index)
		}
	}
	return r.report
}

// report commits a report, unless the Raft log has it already.
func (t *trial) report(report membership.Trial) error {
	if p := t.Placement(); p.Cluster() < upgrade.Trials || !report.WouldChange(p) {
		return nil
	}
	ctx, done := context.WithTimeout(t.ctx, attemptTimeout)
	defer done()
	if err := t.Coordinator.ReportTrial(ctx, report); err != nil {
		return err
	}
	t.Coordinator.FetchPlacement(ctx) // otherwise the next round may repeat the report
	return nil
}
