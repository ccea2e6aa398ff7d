package detector

import (
	"slices"
	"time"
)

// Config configures a Detector.
type Config struct {
	Self    string
	Start   uint64        // identifies this start of the member's process
	Every   time.Duration // heartbeat interval
	Timeout time.Duration // minimum time without an answer after which a member is unreachable
}

const (
	// maxTimeoutFactor caps the factor by which slow answers and late timers extend the timeout.
	maxTimeoutFactor = 8
	// tripsWaited is the multiple of a peer's slow round-trip time that the timeout allows for;
	// see answerTimeout.
	tripsWaited = 3
	// recoveryDelay is how long a member that was gone must be reachable again before it owns keys.
	// It uses this time to catch up on what it has missed.
	recoveryDelay = time.Second
)

// Report is the payload of a heartbeat: the sender's own state and its view of the other members.
type Report struct {
	Revision    uint64   // revision of the newest placement that the sender knows
	Hangs       bool     // the sender answers heartbeats, but is stalled and cannot serve
	Full        bool     // the sender is low on disk space
	Unreachable []string // members that the sender cannot reach
	Yielding    []string // members that should own keys only if no other member can
	Unknown     []string // members that have neither answered nor timed out yet

	// Start identifies the sender's process, and Seq orders that process's reports. Reports travel
	// on two connections, so they can be reordered. Applying a stale one would briefly move keys
	// back to another owner.
	Start, Seq uint64
	// Degraded lists the members that are yielding or have a broken link, according to all reports
	// that the sender has. A receiver only checks whether it is listed itself, to learn whether
	// the sender routes its keys to other replicas.
	Degraded []string
}

// sameView reports whether two heartbeat reports say the same about the health and reachability of
// members. It ignores their placement revisions, process IDs and sequence numbers.
func (r *Report) sameView(o *Report) bool {
	return r.sameRouting(o) && slices.Equal(r.Unknown, o.Unknown) && slices.Equal(r.Degraded, o.Degraded)
}

// sameRouting reports whether two reports agree in the fields that affect a receiver's Links. The
// Links decide which member owns a key.
func (r *Report) sameRouting(o *Report) bool {
	return r.Hangs == o.Hangs && r.Full == o.Full && slices.Equal(r.Unreachable, o.Unreachable) && slices.Equal(r.Yielding, o.Yielding)
}

// Links is a member's view of the connectivity of the whole cluster.
type Links struct {
	Unreachable [][2]string // pairs of members that cannot reach each other
	Yielding    []string    // see Report.Yielding
	Full        []string    // members that are low on disk space
}

// Equal reports whether l and o are the same.
func (l Links) Equal(o Links) bool {
	return slices.Equal(l.Unreachable, o.Unreachable) && slices.Equal(l.Yielding, o.Yielding) && slices.Equal(l.Full, o.Full)
}

// Detector is the failure detector of one member. It is not safe for concurrent use.
type Detector struct {
	cfg        Config
	peers      []*peer // sorted by id
	byID       map[string]*peer
	yielding   bool // this member asks the others to own its keys
	hangs      bool // this member is stalled, and asks the others to treat it as unreachable
	full       bool // this member is low on disk space
	impaired   bool // see SetImpaired
	ran        time.Time
	late       Worst     // recent delays of this member's own timers
	pauseEnded time.Time // when this member's last long pause ended
	firstHeard time.Time // when the first report of another member arrived; see awaitsDials

	revision  uint64 // placement revision passed to the last call of Watch
	seq       uint64 // sequence number of the last report
	readiness readiness

	gen       uint64 // see Generation
	hasUpdate bool   // see TakeUpdate
	view      view
}

type peer struct {
	id          string
	listed      uint64    // revision at which this member began to watch it
	due         time.Time // when the oldest unanswered heartbeat was sent; zero: all are answered
	lost        bool      // it is unreachable from this member
	since       time.Time // when lost changed last
	back        time.Time // when it came back after being gone; reset to zero after recoveryDelay
	report      Report
	heard       bool // it has sent a report
	hasAnswered bool // it has answered a heartbeat
	trips       Worst
	late        bool // its last answer arrived after it was marked lost

	isStalled bool // see SetLinkStalled
	isUnfit   bool // see SetUnfit
}

// New returns a Detector that does not watch any member yet.
func New(cfg Config, now time.Time) *Detector { return &Detector{cfg: cfg, ran: now, gen: 1} }

// Watch sets the members to monitor: ids, from the placement with the given revision. Members that
// were already monitored keep their state. New members count as reachable until they time out.
func (d *Detector) Watch(now time.Time, revision uint64, ids []string) {
	d.discountPause(now)
	old := d.byID
	d.peers, d.byID, d.revision = nil, map[string]*peer{}, revision
	d.gen++
	for _, id := range slices.Compact(slices.Sorted(slices.Values(ids))) {
		if id == d.cfg.Self {
			continue
		}
		p := old[id]
		if p == nil {
			p = &peer{id: id, listed: revision, due: now, since: now}
		}
		d.peers = append(d.peers, p)
		d.byID[id] = p
	}
}

// Generation returns a number that grows whenever the Detector's view of reachability may have
// changed. While it stays the same, as after most heartbeats, the caller need not query again.
func (d *Detector) Generation() uint64 { return d.gen }

// set sets one of the Detector's flags, and invalidates the cached view of reachability if the
// flag has changed.
func (d *Detector) set(flag *bool, value bool) {
	if *flag != value {
		*flag = value
		d.gen++
	}
}

// SetYielding sets whether this member asks the others to own its keys.
func (d *Detector) SetYielding(yielding bool) { d.set(&d.yielding, yielding) }

// SetHangs sets whether this member is stalled: it answers heartbeats, but cannot serve. The
// others then treat it as unreachable.
func (d *Detector) SetHangs(hangs bool) { d.set(&d.hangs, hangs) }

// SetImpaired sets whether this member has a slow disk or a wrong clock. It then asks the others to
// own its keys, but stays ready: the disks of all members may be slow.
func (d *Detector) SetImpaired(impaired bool) { d.set(&d.impaired, impaired) }

// SetUnfit sets whether this member reports another one as yielding, although that has not asked for it.
func (d *Detector) SetUnfit(id string, isUnfit bool) {
	if p := d.byID[id]; p != nil {
		d.set(&p.isUnfit, isUnfit)
	}
}

// SetFull sets whether this member is low on disk space. It then yields its keys, as with SetImpaired.
func (d *Detector) SetFull(full bool) { d.set(&d.full, full) }

// SetLinkStalled sets whether data fails to reach a member that answers heartbeats. The link then
// counts as broken, so that calls avoid it. But the member is not gone: the fault may be at this end,
// and a leader with such a fault would mark all others as down.
func (d *Detector) SetLinkStalled(id string, isStalled bool) {
	if p := d.byID[id]; p != nil {
		d.set(&p.isStalled, isStalled)
	}
}

// OnSend records that a heartbeat was sent to a member. That starts the timeout for its answer,
// unless one is running already.
func (d *Detector) OnSend(now time.Time, id string) {
	d.discountPause(now)
	if p := d.byID[id]; p != nil && p.due.IsZero() {
		p.due = now
	}
}

// OnAnswer records a member's answer to a heartbeat. The member then counts as reachable, unless
// it reports that it is stalled.
func (d *Detector) OnAnswer(now time.Time, id string, r Report) {
	d.discountPause(now)
	p := d.byID[id]
	if p == nil {
		return
	}
	d.record(p, r)
	d.set(&p.hasAnswered, true)
	switch trip := now.Sub(p.due); {
	case p.due.IsZero():
		// No heartbeat is outstanding, so there is no round trip to measure.
	case !p.lost || p.late: // ignore a single late answer (a pause); two in a row mean that the peer is slow
		p.trips.Add(now, trip)
	}
	p.late = p.lost
	p.due = time.Time{}
	if p.report.Hangs {
		d.markLost(now, p)
		return
	}
	if p.lost {
		// A peer that nobody reached has missed commits. p.back keeps it from owning keys for
		// recoveryDelay, while it catches up. Without a majority, this member may be the one that was cut
		// off.
		if d.isLostByAll(p) && d.reachesMajority() {
			p.back = now
		}
		p.since = now
		d.set(&p.lost, false)
	}
}

// OnHeartbeat records an unsolicited report, such as the one in the peer's own heartbeat. Unlike an
// answer, it does not prove that the peer receives this member's messages.
func (d *Detector) OnHeartbeat(now time.Time, id string, r Report) {
	d.discountPause(now)
	if p := d.byID[id]; p != nil {
		d.record(p, r)
		if p.report.Hangs {
			d.markLost(now, p)
		}
	}
}

// record stores a heartbeat report from peer p, unless a newer one has arrived already.
func (d *Detector) record(p *peer, r Report) {
	if r.Start == p.report.Start && r.Seq < p.report.Seq {
		return
	}
	if !p.heard || !r.sameView(&p.report) || r.Revision != p.report.Revision && d.awaitsRevisions() {
		d.gen++
	}
	p.report = r
	p.heard = true
	if d.firstHeard.IsZero() {
		d.firstHeard = d.ran
	}
}

// awaitsRevisions reports whether the Detector must recompute its results when a peer reports a
// new placement revision. That is so only while a peer is unreachable, or until the peers route
// this member's keys to it. Otherwise each placement would cost one recomputation per peer.
func (d *Detector) awaitsRevisions() bool {
	return !d.readiness.confirmed || len(d.current().own.Unreachable) > 0
}

// OnDisconnect records that the connection to a member has ended or could not be made. dead means that no
// process listens at its address.
func (d *Detector) OnDisconnect(now time.Time, id string, dead bool) {
	d.discountPause(now)
	p := d.byID[id]
	if p == nil {
		return
	}
	if p.due.IsZero() {
		p.due = now
	}
	if dead {
		d.markLost(now, p)
	}
}

// Tick marks members that have not answered in time as unreachable. Call it at least once every
// Config.Every.
func (d *Detector) Tick(now time.Time) {
	d.discountPause(now)
	d.gen++ // readiness changes with time
	for _, p := range d.peers {
		if !p.due.IsZero() && now.Sub(p.due) >= d.answerTimeout(p) {
			d.markLost(now, p)
		}
		if !p.back.IsZero() && now.Sub(p.back) >= recoveryDelay {
			p.back = time.Time{}
		}
	}
}

func (d *Detector) markLost(now time.Time, p *peer) {
	if !p.lost {
		p.since = now
		p.back = time.Time{}
		d.set(&p.lost, true)
	}
}

// discountPause detects whether this process was paused since the last call, and excludes the pause
// from all running timeouts, because no answers could be read during it.
//
// Pauses also lengthen future timeouts, because the other members may run on the same slow
// machine. An isolated long pause does not: it only shows that this process was suspended. Two
// long pauses in quick succession indicate a slow machine, so the second one counts.
func (d *Detector) discountPause(now time.Time) {
	late := now.Sub(d.ran) - d.cfg.Every
	d.ran = now
	d.late.Age(now)
	if late <= d.cfg.Every/4 {
		return
	}
	long := late > d.cfg.Timeout/2
	if !long || now.Add(-late).Sub(d.pauseEnded) < d.cfg.Timeout {
		d.late.Add(now, late)
	}
	if long {
		d.pauseEnded = now
	}
	d.readiness.since = d.readiness.since.Add(late)
	for _, p := range d.peers {
		if !p.due.IsZero() {
			p.due = p.due.Add(late)
		}
	}
}

// answerTimeout returns how long to wait for p's answer to a heartbeat: Config.Timeout, extended
// if round trips or this member's timers have recently been slow.
func (d *Detector) answerTimeout(p *peer) time.Duration {
	slow := tripsWaited*p.trips.Second() + 2*d.late.Second()
	return min(max(d.cfg.Timeout, slow), maxTimeoutFactor*d.cfg.Timeout)
}

// isLostByAll reports whether p, which this member cannot reach, is not known to be reached by any
// reachable peer either. A peer's report counts only if it covers p: a peer that has just started
// may not have heard from p yet, or may have an old placement that does not list p.
func (d *Detector) isLostByAll(p *peer) bool {
	return !slices.ContainsFunc(d.peers, func(q *peer) bool {
		covers := q.heard && q.report.Revision >= p.listed && !slices.Contains(q.report.Unknown, p.id)
		return !q.lost && covers && !slices.Contains(q.report.Unreachable, p.id)
	})
}

// reachesMajority reports whether this member reaches a majority of the members, counting itself.
// If not, it may be the one that is partitioned.
func (d *Detector) reachesMajority() bool {
	n := 1
	for _, p := range d.peers {
		if !p.lost {
			n++
		}
	}
	return 2*n > len(d.peers)+1
}

// UnreachableByAll reports whether no member reaches the given member, as far as this one knows, and since
// when.
func (d *Detector) UnreachableByAll(id string) (since time.Time, gone bool) {
	p := d.byID[id]
	if p == nil || !d.current().unreachableByAll[id] {
		return time.Time{}, false
	}
	return p.since, true
}

// Reached reports whether this member reaches the given member, and since when.
func (d *Detector) Reached(id string) (since time.Time, reached bool) {
	p := d.byID[id]
	if p == nil || p.lost {
		return time.Time{}, false
	}
	return p.since, true
}

// Unknown reports whether the detector has no verdict yet on a process, given by its member ID and
// start number. That is the case if the member is not monitored, if it has neither answered nor
// timed out yet, or if its last report came from a different process.
func (d *Detector) Unknown(id string, start uint64) bool {
	p := d.byID[id]
	return p == nil || p.isUnknown() || p.heard && p.report.Start != start
}

func (p *peer) isUnknown() bool { return !p.lost && !p.hasAnswered }

// Report returns the payload for this member's next heartbeats: its own state and which members it
// reaches. The caller must not modify its lists.
func (d *Detector) Report(revision uint64) Report {
	r := d.current().own
	d.seq++
	r.Revision = revision
	r.Start = d.cfg.Start
	r.Seq = d.seq
	return r
}

// TakeUpdate reports whether this member must send its Report to all others now, because a field
// that affects their Links has changed since the last call. Otherwise members would disagree about
// the owners of keys until the next heartbeat. A change counts even if it was undone, because a
// heartbeat may have carried the value in between.
func (d *Detector) TakeUpdate() bool {
	d.current()
	had := d.hasUpdate
	d.hasUpdate = false
	return had
}

// Links returns the connectivity of the cluster, such as which members cannot reach each other. It
// combines this member's observations with the last reports of the members that it reaches. The
// caller must not modify its lists.
func (d *Detector) Links() Links { return d.current().links }
