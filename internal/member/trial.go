package member

import (
	"cmp"
	"context"
	"fmt"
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
	// maxWrittenKeys bounds the keys that wait for a trial. With more, all copies are tried again.
	maxWrittenKeys = 1 << 16
	// trialPage is the number of copies that are read at once.
	trialPage = 256
	// A member that disputes an index tries all its copies again, because the reason may be gone. The pause
	// is retrialPause plus retrialCost times the duration of the last pass.
	retrialPause = 30 * time.Second
	retrialCost  = 20
)

// trial tries this process's Migrate and index functions on the copies that the member stores, and reports
// the findings to the Raft log; see membership.Trial. It tries all copies when the process starts, and
// some of the other members once it has registered. Then it tries those that arrive with other index entries
// or an earlier schema version, because other programs may go on writing them.
type trial struct {
	*clusterView
	types          func() map[string]*host.Type // those that need a trial; call it only after Start
	wake           chan struct{}                // capacity 1
	programsDiffer atomic.Bool
	began          time.Time
	passed         chan struct{}                   // closed when all own copies were tried once
	passedPeers    chan struct{}                   // closed when those of other members were tried too
	result         atomic.Pointer[trialResult]     // nil until then
	spooled        [protocol.Shards][]protocol.Key // see NoteSpooled

	mu        sync.Mutex
	written   map[protocol.Key]bool // copies to try
	needsPass bool                  // all copies are to be tried
	next      *trialRound           // the round that will begin next
	awaited   map[any]*trialRound   // by occasion; see AwaitTrial
}

// trialResult is an immutable summary of host.Findings.
type trialResult struct {
	report     membership.Trial
	migrations []host.MigrateResult
	witnesses  map[string][]string // see host.Findings.Witnesses
	disputes   []membership.Build  // including those by samples, as of the round that has made it
}

// trialRound tries the copies that were written before it began, and reports the findings.
type trialRound struct {
	done chan struct{}
	err  error // set before done is closed
}

func newTrial(k *clusterView) *trial {
	t := &trial{clusterView: k, wake: make(chan struct{}, 1), began: time.Now(), passed: make(chan struct{}),
		passedPeers: make(chan struct{}), written: map[protocol.Key]bool{}, needsPass: true,
		next: &trialRound{done: make(chan struct{})}, awaited: map[any]*trialRound{}}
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

// NoteWrites schedules the trial of those copies among puts that may bring a new finding.
func (t *trial) NoteWrites(puts []protocol.Put) {
	t.selectWrites(puts, t.noteWritten)
}

// NoteSpooled is like NoteWrites, for copies that cannot be read until NoteIngested.
func (t *trial) NoteSpooled(shard int, puts []protocol.Put) {
	t.selectWrites(puts, func(k protocol.Key) { t.spooled[shard] = append(t.spooled[shard], k) })
}

// NoteIngested schedules the trials that NoteSpooled has selected. One goroutine must call both.
func (t *trial) NoteIngested(shard int) {
	for _, k := range t.spooled[shard] {
		t.noteWritten(k)
	}
	t.spooled[shard] = nil
}

// selectWrites calls note for those copies among puts that may bring a new finding.
func (t *trial) selectWrites(puts []protocol.Put, note func(protocol.Key)) {
	if !t.isOpen() || len(t.types()) == 0 { // the first pass comes after Start
		return
	}
	for i := range puts {
		p := &puts[i]
		d := t.types()[p.Key.Type]
		if d == nil || p.After.IndexSet == "" { // no state
			continue
		}
		hasNewEntries := p.Before.IndexSet != p.After.IndexSet || len(p.AddedTerms)+len(p.RemovedTerms) > 0
		// The put of a large copy may lack the page with its schema version.
		mayBeOld := d.SchemaVersion > 0 && (p.Full && d.IsOldCopy(p.Pages) || !p.Full && t.programsDiffer.Load())
		if mayBeOld || hasNewEntries && len(d.Indexes()) > 0 {
			note(p.Key)
		}
	}
}

func (t *trial) noteWritten(k protocol.Key) {
	t.mu.Lock()
	if len(t.written) < maxWrittenKeys {
		t.written[k] = true
	} else {
		t.needsPass = true
	}
	t.mu.Unlock()
	syncx.Signal(t.wake)
}

// AwaitTrial waits until all copies that were written so far are tried, and the Raft log has the findings.
// If ctx ends first, the next call for an equal occasion continues this wait. Otherwise no call would
// succeed while steady writes make each round last longer than ctx.
func (t *trial) AwaitTrial(ctx context.Context, occasion any) error {
	if len(t.types()) == 0 {
		return nil
	}
	t.mu.Lock()
	round := cmp.Or(t.awaited[occasion], t.next)
	t.awaited[occasion] = round
	t.mu.Unlock()
	syncx.Signal(t.wake)
	select {
	case <-round.done:
		t.mu.Lock()
		delete(t.awaited, occasion)
		t.mu.Unlock()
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
	var nextPass time.Time
	hasPeerFindings := false
	markPeersPassed := sync.OnceFunc(func() { close(t.passedPeers) })
	for disputes := ""; ; {
		p := t.Placement()
		t.programsDiffer.Store(len(p.TypeSets) > 1)
		// Another member's new dispute starts a pass here too, because this member may have the same program.
		// Otherwise it could go on owning keys without a dispute, and the index would never be rebuilt.
		before := disputes
		disputes = t.disputesOfOthers(p)
		isDue := disputes != before && disputes != "" || t.isDisputing(p) && !time.Now().Before(nextPass)
		round, needsPass := t.beginRound()
		if needsPass || isDue {
			began := time.Now()
			findings = t.Host.NewFindings()
			hasPeerFindings = false
			round.err = t.tryAll(findings)
			nextPass = time.Now().Add(retrialPause + retrialCost*time.Since(began))
		}
		// Before this process has registered, its placement may be old, and the others need not answer it.
		if p := t.Placement(); !hasPeerFindings && t.isRegisteredIn(p) {
			t.tryPeers(findings, p)
			hasPeerFindings = true
		}
		if round.err == nil {
			round.err = t.tryWritten(findings)
		}
		if round.err != nil { // the engine has stopped
			close(round.done)
			return
		}
		t.publish(findings)
		if hasPeerFindings {
			markPeersPassed()
		}
		round.err = t.report()
		close(round.done)

		var timer <-chan time.Time
		if round.err != nil {
			timer = time.After(maxRoundInterval)
		} else if t.isDisputing(t.Placement()) {
			timer = time.After(time.Until(nextPass))
		}
		select {
		case <-t.wake:
		case <-w.C():
		case <-timer:
		case <-t.ctx.Done():
			return
		}
	}
}

func (t *trial) isRegisteredIn(p *membership.Placement) bool {
	m, _ := p.Member(t.ID)
	return t.isSelf(m)
}

func (t *trial) beginRound() (round *trialRound, needsPass bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	round = t.next
	needsPass = t.needsPass
	t.next = &trialRound{done: make(chan struct{})}
	t.needsPass = false
	return round, needsPass
}

// disputesOfOthers returns a text that changes with the disputes of the other members, or "" if they have none.
func (t *trial) disputesOfOthers(p *membership.Placement) (text string) {
	for _, s := range p.Builds {
		for _, id := range s.DisputedBy {
			if id != t.ID && !s.IsRebuilding { // a rebuild writes all copies, so they are tried anyway
				text += fmt.Sprintln(id, s.Build)
			}
		}
	}
	return text
}

func (t *trial) isDisputing(p *membership.Placement) bool {
	return slices.ContainsFunc(p.Builds, func(s membership.BuildState) bool { return slices.Contains(s.DisputedBy, t.ID) })
}

// tryAll tries all copies of the types that need it.
func (t *trial) tryAll(f *host.Findings) error {
	others := allBut(t.Placement(), t.ID)
	for _, d := range t.types() {
		for page := (protocol.Listing{More: true}); page.More; {
			var err error
			q := protocol.CopyQuery{Index: protocol.ByName, Type: d.Name, After: page.Next, Limit: trialPage, Without: others}
			if page, err = t.Engine.Copies(t.ctx, q); err != nil {
				return err
			}
			for _, x := range page.Copies {
				if x.Pages == nil { // the Raft log is still being read, or the key is on its way here
					t.noteWritten(protocol.Key{Type: d.Name, Name: x.Name})
				} else {
					f.Try(d, x.Name, protocol.NewPages(x.Pages))
				}
			}
			// Otherwise the writes during a long pass would exceed maxWrittenKeys, and cause the next one.
			if err := t.tryWritten(f); err != nil {
				return err
			}
		}
	}
	return nil
}

// tryWritten tries the copies that were noted since its last call.
func (t *trial) tryWritten(f *host.Findings) error {
	t.mu.Lock()
	keys := t.written
	t.written = map[protocol.Key]bool{}
	t.mu.Unlock()
	for k := range keys {
		var pages []protocol.Page
		if err := t.Engine.With(t.ctx, k, func(c *core.Core) { _, pages = c.State(k) }); err != nil {
			return err
		}
		f.Try(t.types()[k.Type], k.Name, protocol.NewPages(pages))
	}
	return nil
}

// publish makes the findings known to the other goroutines, and logs each new dispute.
func (t *trial) publish(f *host.Findings) {
	r := &trialResult{report: f.Report(), migrations: f.MigrateResults(), witnesses: f.Witnesses()}
	r.report.Member = t.ID
	r.report.Start = t.StartNumber()
	r.disputes = r.report.DisputesIn(t.Placement())
	old := t.result.Swap(r)
	if old == nil {
		close(t.passed)
	}
	for _, b := range r.disputes {
		isNew := old == nil || !slices.Contains(old.disputes, b)
		if isNew && t.Placement().BuildOf(b.Type, b.Index).Build == b { // a stale copy may be in an earlier build
			t.Logger.Warn("this program finds other values than an index has stored; "+
				"it is rebuilt when the rollout is final, but not before cluster version 2",
				"member", t.ID, "type", b.Type, "index", b.Index)
		}
	}
}

// report brings the Raft log up to date with the findings.
func (t *trial) report() error {
	p, report := t.Placement(), t.result.Load().report
	if p.Cluster() < upgrade.Trials || !report.WouldChange(p) {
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
