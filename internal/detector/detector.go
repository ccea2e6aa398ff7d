package detector

import (
	"slices"
	"time"
)

// Config configures a Detector.
type Config struct {
	Self    string
	Start   uint64        // differs for each start of this member
	Every   time.Duration // time between two heartbeats to a member
	Timeout time.Duration // a member that has not answered for this long is not reached
}

const (
	// maxTimeoutFactor is the largest factor by which slow answers and late timers extend the timeout.
	maxTimeoutFactor = 8
	// tripsWaited multiplies a slow round trip: an answer may take this many times as long.
	tripsWaited = 3
	// steady is how long a member that nobody reached has to be back before it owns keys again. In
	// this time it learns what it has missed.
	steady = time.Second
)

// Report is what a member tells the others with each heartbeat.
type Report struct {
	Revision uint64   // of the newest placement that the member knows
	Hangs    bool     // the member answers, but one of its writes does not end, so it cannot serve
	Apart    []string // members that it does not reach
	Yielding []string // members that should own keys only if no other member can
	Unsure   []string // members that have not answered yet, so it is unknown whether they are reached

	// The other fields need version 2 of the cluster. Seq is 0 in a report without them.

	// Start and Seq order the reports of one start of a member. Reports travel on two connections, so
	// an older one can arrive later. It would move keys back to another owner for a moment.
	Start, Seq uint64
	// Degraded has the members that are away or have a broken link, according to all reports that
	// the sender has. A receiver only looks for itself in it, to learn whether the sender routes its
	// keys to other replicas.
	Degraded []string
}

// Links is what is known about the connections between all members.
type Links struct {
	Apart    [][2]string // pairs that do not reach each other
	Yielding []string
}

// Equal reports whether l and o are the same.
func (l Links) Equal(o Links) bool {
	return slices.Equal(l.Apart, o.Apart) && slices.Equal(l.Yielding, o.Yielding)
}

// Detector is the knowledge of one member. Only one goroutine at a time may call its methods.
type Detector struct {
	cfg      Config
	peers    []*peer // by id
	yielding bool    // this member asks the others to own its keys
	hangs    bool    // this member asks the others to treat it as lost
	ran      time.Time
	late     Worst     // how late this member's own timers were
	stood    time.Time // when this member's last long pause ended

	revision uint64 // of the last call of Watch
	seq      uint64 // of the last report
	claim    claim
}

type peer struct {
	id     string
	listed uint64    // revision at which this member began to watch it
	due    time.Time // when the oldest unanswered heartbeat was sent; zero: all are answered
	lost   bool      // this member does not reach it
	since  time.Time // when lost changed last
	back   time.Time // when it came back after nobody had reached it; zero: long ago
	told   Report
	heard  bool // it has sent a report
	sure   bool // it has answered a heartbeat
	trips  Worst
	late   bool // its last answer came after it was considered lost
}

// New returns a Detector that does not watch any member yet.
func New(cfg Config, now time.Time) *Detector { return &Detector{cfg: cfg, ran: now} }

// Watch sets the members to watch, which a placement with the given revision lists. What is known
// about members that stay is kept. New members have time to answer.
func (d *Detector) Watch(now time.Time, revision uint64, ids []string) {
	d.wake(now)
	old := d.peers
	d.peers, d.revision = nil, revision
	for _, id := range slices.Compact(slices.Sorted(slices.Values(ids))) {
		if id == d.cfg.Self {
			continue
		}
		p := find(old, id)
		if p == nil {
			p = &peer{id: id, listed: revision, due: now, since: now}
		}
		d.peers = append(d.peers, p)
	}
}

func find(ps []*peer, id string) *peer {
	if i := slices.IndexFunc(ps, func(p *peer) bool { return p.id == id }); i >= 0 {
		return ps[i]
	}
	return nil
}

// SetYielding sets whether this member asks the others to own its keys.
func (d *Detector) SetYielding(yielding bool) { d.yielding = yielding }

// SetHangs sets whether this member cannot serve although it answers heartbeats. The others then
// treat it as lost.
func (d *Detector) SetHangs(hangs bool) { d.hangs = hangs }

// Asked records that a heartbeat was sent.
func (d *Detector) Asked(now time.Time, id string) {
	d.wake(now)
	if p := find(d.peers, id); p != nil && p.due.IsZero() {
		p.due = now
	}
}

// Answered records the answer to a heartbeat.
func (d *Detector) Answered(now time.Time, id string, r Report) {
	d.wake(now)
	p := find(d.peers, id)
	if p == nil {
		return
	}
	p.record(r)
	p.sure = true
	switch trip := now.Sub(p.due); {
	case p.due.IsZero():
	case !p.lost || p.late: // one late answer comes from a member that was stopped; two in a row come from a slow one
		p.trips.Add(now, trip)
	}
	p.late = p.lost
	p.due = time.Time{}
	if p.told.Hangs {
		d.lose(now, p)
		return
	}
	if p.lost {
		if d.nowhere(p) && d.reachesMajority() {
			p.back = now
		}
		p.lost, p.since = false, now
	}
}

// Told records a report that came without being asked for. It does not show that the other member
// hears this one.
func (d *Detector) Told(now time.Time, id string, r Report) {
	d.wake(now)
	if p := find(d.peers, id); p != nil {
		p.record(r)
		if p.told.Hangs {
			d.lose(now, p)
		}
	}
}

// record stores a report of p, unless a newer one has arrived already.
func (p *peer) record(r Report) {
	if r.Start != p.told.Start || r.Seq >= p.told.Seq {
		p.told, p.heard = r, true
	}
}

// Ended records that the connection to a member has ended or could not be made. dead means that no
// process listens at its address.
func (d *Detector) Ended(now time.Time, id string, dead bool) {
	d.wake(now)
	p := find(d.peers, id)
	if p == nil {
		return
	}
	if p.due.IsZero() {
		p.due = now
	}
	if dead {
		d.lose(now, p)
	}
}

// Tick marks members that have not answered in time. Call it at least once every Config.Every.
func (d *Detector) Tick(now time.Time) {
	d.wake(now)
	for _, p := range d.peers {
		if !p.due.IsZero() && now.Sub(p.due) >= d.answerTimeout(p) {
			d.lose(now, p)
		}
		if !p.back.IsZero() && now.Sub(p.back) >= steady {
			p.back = time.Time{}
		}
	}
}

func (d *Detector) lose(now time.Time, p *peer) {
	if !p.lost {
		p.lost, p.since, p.back = true, now, time.Time{}
	}
}

// wake excludes the time in which this member did not run, because it could not read answers then.
//
// Pauses extend the timeout, because the others may run on the same slow machine. A single long
// pause does not: it only shows that this member was stopped. Two long pauses shortly after each
// other show a slow machine.
func (d *Detector) wake(now time.Time) {
	late := now.Sub(d.ran) - d.cfg.Every
	d.ran = now
	d.late.Age(now)
	if late <= d.cfg.Every/4 {
		return
	}
	long := late > d.cfg.Timeout/2
	if !long || now.Add(-late).Sub(d.stood) < d.cfg.Timeout {
		d.late.Add(now, late)
	}
	if long {
		d.stood = now
	}
	d.claim.since = d.claim.since.Add(late)
	for _, p := range d.peers {
		if !p.due.IsZero() {
			p.due = p.due.Add(late)
		}
	}
}

// answerTimeout returns how long to wait for an answer of a member.
func (d *Detector) answerTimeout(p *peer) time.Duration {
	slow := tripsWaited*p.trips.Second() + 2*d.late.Second()
	return min(max(d.cfg.Timeout, slow), maxTimeoutFactor*d.cfg.Timeout)
}

// nowhere reports whether none of the members that this one reaches is known to reach a lost
// member. A member that has just started does not know yet, and may not even know that there is
// such a member.
func (d *Detector) nowhere(p *peer) bool {
	return !slices.ContainsFunc(d.peers, func(q *peer) bool {
		return !q.lost && q.heard && q.told.Revision >= p.listed && !slices.Contains(q.told.Apart, p.id) && !slices.Contains(q.told.Unsure, p.id)
	})
}

// reachesMajority reports whether this member reaches a majority. If not, it may be the one that is cut off.
func (d *Detector) reachesMajority() bool {
	n := 1
	for _, p := range d.peers {
		if !p.lost {
			n++
		}
	}
	return 2*n > len(d.peers)+1
}

// Gone reports whether no member reaches the given member, as far as this one knows, and since
// when.
func (d *Detector) Gone(id string) (since time.Time, gone bool) {
	p := find(d.peers, id)
	if p == nil || !p.lost || !d.nowhere(p) {
		return time.Time{}, false
	}
	return p.since, true
}

// Reached reports whether this member reaches the given member, and since when.
func (d *Detector) Reached(id string) (since time.Time, reached bool) {
	p := find(d.peers, id)
	if p == nil || p.lost {
		return time.Time{}, false
	}
	return p.since, true
}

// Unsure reports whether it is not known yet if this member reaches one start of a member. That is so
// if the member has never answered and still has time to, or if another start of it answers.
func (d *Detector) Unsure(id string, start uint64) bool {
	p := find(d.peers, id)
	return p == nil || p.unsure() || p.told.Seq != 0 && p.told.Start != start
}

func (p *peer) unsure() bool { return !p.lost && !p.sure }

// Report returns the report for the next heartbeats.
func (d *Detector) Report(revision uint64) Report {
	r := d.observed()
	d.seq++
	r.Revision, r.Start, r.Seq, r.Degraded = revision, d.cfg.Start, d.seq, d.degraded()
	return r
}

// observed returns what this member has found out by itself.
func (d *Detector) observed() Report {
	r := Report{Hangs: d.hangs}
	if d.yielding {
		r.Yielding = append(r.Yielding, d.cfg.Self)
	}
	for _, p := range d.peers {
		if p.unsure() {
			r.Unsure = append(r.Unsure, p.id)
		}
		switch {
		case p.lost:
			r.Apart = append(r.Apart, p.id)
		case !p.back.IsZero() || slices.Contains(p.told.Yielding, p.id):
			r.Yielding = append(r.Yielding, p.id)
		}
	}
	return r
}

// Links returns what this member and the members that it reaches have found out.
func (d *Detector) Links() Links {
	var l Links
	add := func(from string, r Report) {
		for _, id := range r.Apart {
			if from != id {
				l.Apart = append(l.Apart, [2]string{min(from, id), max(from, id)})
			}
		}
		l.Yielding = append(l.Yielding, r.Yielding...)
	}
	add(d.cfg.Self, d.observed())
	for _, p := range d.peers {
		if !p.lost {
			add(p.id, p.told)
		}
	}
	slices.SortFunc(l.Apart, func(a, b [2]string) int { return slices.Compare(a[:], b[:]) })
	l.Apart = slices.Compact(l.Apart)
	slices.Sort(l.Yielding)
	l.Yielding = slices.Compact(l.Yielding)
	return l
}
