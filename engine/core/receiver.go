package core

import (
	"cmp"
	"slices"
	"sort"
)

const (
	pullTimeout  = 1000 * ms // initial timeout of a Pull or Fetch; see transferTimeout
	pullAgain    = 30 * ms   // delay before retrying a source that was not ready
	reportAgain  = 1000 * ms
	fetchKeys    = 128        // maximum number of keys in one Fetch
	defaultPulls = 2 * Shards // shards pull independently; equals the default in the configuration file
)

// receiver pulls copies from the members that hold them. In a step it pulls the keys that this
// member gains. After this member has lost its data, it refills all its keys.
type receiver struct {
	env      *env
	cluster  *cluster
	copies   *copies
	handover *handover

	step, refill session
	mark         uint64                 // StepBegan of the last step filled here; survives restarts
	reported     [ReportSingle + 1]Time // when each kind of report was last sent
	credit       credit
	taken        uint64 // states installed from pulls
	saving       bool   // see SaveMemory
	throttled    bool   // see Throttle
	busy         bool   // Tick.Busy of the last tick

	stepPermits, refillPermits shardPermits // pull permits of the step and refill sessions
}

func newReceiver(e *env, view *cluster, store *copies, h *handover) *receiver {
	return &receiver{
		env: e, cluster: view, copies: store, handover: h, mark: store.readMark(filledMark).Version,
		credit:        credit{env: e, surplus: &e.total.received},
		stepPermits:   shardPermits{permitPool: &e.total.steps, shard: e.shard},
		refillPermits: shardPermits{permitPool: &e.total.refills, shard: e.shard},
	}
}

func (r *receiver) permitsOf(f *session) *shardPermits {
	if f == &r.refill {
		return &r.refillPermits
	}
	return &r.stepPermits
}

// review starts, restarts or ends this member's fills to match a new placement: the one for the
// active step, and the refill.
func (r *receiver) review(old *placement) {
	r.reviewStep()
	r.reviewRefill(old)
	if old == nil || old.Version != r.cluster.placement.Version {
		clear(r.reported[:])
	}
	r.tick()
}

func (r *receiver) reviewStep() {
	v, f := r.cluster.placement, &r.step
	if v.Stage == Stable || !r.cluster.registered() || !v.holdsNext(r.env.cfg.Self) && len(v.later) == 0 {
		f.replace(session{})
		return
	}
	mode := PullCopy
	if v.Stage == Switch {
		mode = PullSwitch
	}
	if !f.on || f.id != v.StepBegan {
		next := newSession(r.env, v.StepBegan, mode, v.Version)
		if mode == PullSwitch && r.mark == v.StepBegan {
			next.done, next.any = true, true
		}
		next.bulk = r.planBulkCopy(v.rangesWhere(func(x *assignedRange) bool { return !x.inBase && !(x.inNext && next.done) }), f.bulk)
		f.replace(next)
	}
	if f.mode != mode {
		f.mode, f.done, f.started = mode, false, v.Version
		r.credit.forgive() // rate limit debt from the bulk copy must not delay the switch
	}
	f.need(v.stepNeeds, r.env.cfg.Self)
}

func (r *receiver) reviewRefill(old *placement) {
	v, f := r.cluster.placement, &r.refill
	if !v.self.Refilling || !r.cluster.registered() || !v.base.Has(r.env.cfg.Self) {
		f.replace(session{})
		return
	}
	// Start over if the replica sets have changed. The sources' earlier answers cover only the keys that
	// they held at the time, not keys that they have gained since.
	if !f.on || !f.done && (old.base != v.base || v.relaid) {
		next := newSession(r.env, r.env.cfg.Incarnation, PullRefill, cmp.Or(f.started, v.Version))
		next.any, next.bulk = f.any, r.planBulkCopy(v.rangesWhere(func(x *assignedRange) bool { return x.inBase }), f.bulk)
		next.bulk.leftovers = nil // nothing is collected while a replica refills
		f.replace(next)
	}
	f.need(v.refillNeeds, r.env.cfg.Self)
}

// tick drives this member's fills. It sends the pulls that are due, checks whether a fill is
// complete, and repeats reports to Raft.
func (r *receiver) tick() {
	if r.cluster.placement == nil {
		return
	}
	r.credit.earn(r.rateLimit()) // an idle shard passes its credit on
	r.tickSession(&r.step)
	r.tickSession(&r.refill)
}

// canGetPermit reports whether a fill that was held back by the limit on concurrent pulls may now
// send one.
func (r *receiver) canGetPermit(f *session) bool {
	t := r.permitsOf(f)
	return t.queued && t.due(r.maxPulls())
}

// usePermits resumes the fills that were held back by the limit on concurrent pulls and may now
// send one, without waiting for the next tick.
func (r *receiver) usePermits() {
	for _, f := range []*session{&r.step, &r.refill} {
		if r.canGetPermit(f) {
			r.permitsOf(f).denied = false // it leaves the queue unless it is refused again
			r.tickSession(f)
		}
	}
}

// maxPulls returns the maximum number of concurrent pulls across all shards. The limit applies
// separately to the step and to the refill.
func (r *receiver) maxPulls() int { return cmp.Or(max(r.cluster.placement.Streams, 0), defaultPulls) }

func (r *receiver) tickSession(f *session) {
	r.advance(f)
	r.permitsOf(f).tick(f.pulls())
}

// advance does the next part of a fill: it drops outdated local copies, sends pulls and fetches,
// and checks whether the fill is complete.
func (r *receiver) advance(f *session) {
	if !f.on {
		return
	}
	if r.discardLeftovers(&f.bulk) {
		r.askSources(f)
		r.fetchPending(f)
	}
	r.checkSession(f)
}

// isShort reports whether this member is low on memory (see SaveMemory) or on disk space.
func (r *receiver) isShort() bool { return r.saving || r.cluster.isFull(r.env.cfg.Self) }

// phase is how far a fill has progressed, which determines what it asks its sources for. Earlier
// phases are served first.
type phase int

const (
	copying      phase = iota // the bulk copy of the ranges of the active step, or of a refill
	comparing                 // answers to range digests, which fill keys
	copyingEarly              // the bulk copy of the ranges of later steps
	finished                  // nothing
)

func (r *receiver) phaseOf(f *session) phase {
	switch {
	case !f.done && r.cluster.isCopying(&f.bulk, false):
		return copying
	case f.mode != PullCopy && (!f.done || !r.vouched(f)):
		return comparing
	case r.cluster.isCopying(&f.bulk, true):
		return copyingEarly
	}
	return finished
}

// waits reports whether a fill is paused because this member is low on memory or disk space. What
// a refill or the switch stage needs does not pause for memory, because requests may be waiting for
// it. On a full disk, only a comparison goes on, until it finds states to fetch.
func (r *receiver) waits(f *session, p phase) bool {
	if r.cluster.isFull(r.env.cfg.Self) && (p == copying || f.pendingFetches.len() > 0) {
		return true
	}
	return r.isShort() && (f.mode == PullCopy || p == copyingEarly)
}

// askSources sends a fill's next pulls to the sources that have none in flight, as far as the
// limits on rate and concurrency allow.
func (r *receiver) askSources(f *session) {
	phase := r.phaseOf(f)
	if phase == finished {
		f.abandonPulls()
		return
	}
	var idle []*reading
	for _, src := range f.sources {
		if src.seq != 0 && r.env.now-src.sent > transferTimeout(src.late) {
			src.seq = 0
			if src.late++; src.digests != nil || r.cluster.placement.Rate <= 0 { // otherwise it may wait for the source's rate limit
				src.fail("no answer in time", r.env.now)
			}
		}
		if src.seq == 0 && r.env.now >= src.next && (phase != comparing || src.isNeeded && !src.done) {
			idle = append(idle, src)
		}
	}
	t, open := r.permitsOf(f), f.pulls()
	if r.env.now-t.since > maxPermitTime {
		t.keep(open)
	}
	// Ask the least recently asked source first, so that none starves. Begin at another source in each
	// shard and member, so that they do not all ask the same one.
	order := func(src *reading) uint64 { return mix(sumText(f.serial, src.id)) }
	slices.SortFunc(idle, func(a, b *reading) int { return cmp.Or(cmp.Compare(a.sent, b.sent), cmp.Compare(order(a), order(b))) })
	if phase != comparing { // any source will do, so prefer those that answer
		slices.SortStableFunc(idle, func(a, b *reading) int { return cmp.Compare(a.late, b.late) })
	}
	for _, src := range idle {
		if r.waits(f, phase) || r.backlogged(f) || !r.mayPull() || open == t.held && !t.take(r.env.now, r.maxPulls()) {
			return
		}
		if r.askSource(f, src, phase); src.seq != 0 {
			open++
		}
	}
}

func (r *receiver) askSource(f *session, src *reading, p phase) {
	pull := &Pull{Session: f.id, Mode: f.mode, Seq: r.env.nextOp(), From: src.from}
	switch {
	case r.cluster.isDown(src.id):
		src.next = r.env.now + pullAgain
		src.fail("down", r.env.now)
		return
	case p == comparing:
		pull.Digests, f.comparesSince = r.digests(f, src), cmp.Or(f.comparesSince, r.env.now)
	case !r.cluster.mayAnswer(src.id) || !f.askForRanges(src.id, pull, p == copyingEarly):
		return
	case f.mode == PullSwitch:
		pull.Mode = PullCopy // the source throttles it as such
	}
	src.seq, src.sent, src.digests = pull.Seq, r.env.now, pull.Digests
	r.cluster.send(src.id, pull)
}

func (r *receiver) sessionOf(mode PullMode, id uint64) *session {
	f := &r.step
	if mode == PullRefill {
		f = &r.refill
	}
	if !f.on || f.id != id || f.mode != mode && mode != PullCopy {
		return nil
	}
	return f
}

// pulled handles a source's response to a Pull. An entry replaces the local copy only if it is
// newer. Except in the bulk copy, the source then counts as having answered for all tokens up to b.To.
func (r *receiver) pulled(m *Message, b *Pulled) {
	f := r.sessionOf(b.Mode, b.Session)
	if f == nil {
		return
	}
	if b.One {
		r.pulledOne(f, m.From, b)
		return
	}
	src := f.sources[m.From]
	if src == nil || src.seq != b.Seq || src.from != b.From {
		return
	}
	src.seq, src.late = 0, lateAfter(src.late, r.env.now-src.sent)
	r.credit.charge(b.Entries)
	defer func() { r.permitsOf(f).keep(f.pulls()) }()
	src.empty = src.empty || b.Code == CodeReceiving && b.Empty
	if b.Code != CodeOK || !r.absorbAll(f, m.From, b.Entries) {
		src.next = r.env.now + pullAgain
		src.fail(b.Code.String(), r.env.now)
		r.checkSession(f)
		return
	}
	src.why = ""
	switch {
	case src.digests == nil:
		f.bulk.copied(b, r.env.now-src.sent)
	case !b.Done:
		src.stride = 1 + sort.Search(len(src.digests), func(i int) bool { return src.digests[i].To > b.To })
		src.from = b.To + 1
	default:
		src.done = true
	}
	r.fetchPending(f)
	r.checkSession(f)
	r.askSources(f)
}

func (r *receiver) pulledOne(f *session, from string, b *Pulled) {
	if b.Seq != f.serial || b.Mode != f.mode { // sent by an earlier process or for other replica sets, so it proves too little
		return
	}
	delete(f.singles, single{b.Key, from})
	if b.Code != CodeOK || !r.absorbAll(f, from, b.Entries) {
		return
	}
	s := r.copies.cache.use(b.Key)
	if s.one == nil || s.one.session != f.serial {
		s.one = &answered{session: f.serial}
	}
	s.one.until = r.env.now + 2*pullTimeout
	if !slices.Contains(s.one.by, from) {
		s.one.by = append(s.one.by, from)
	}
}

// fillOne pulls a single key from its sources ahead of the range pulls, because a request is
// waiting for it.
func (r *receiver) fillOne(s *slot) {
	f := &r.refill
	p := r.cluster.place(s)
	if !p.inBase {
		f = &r.step
	}
	if !f.on || f.mode == PullCopy || len(f.bulk.leftovers) > 0 {
		return
	}
	// A full member that gains the key pulls it only if the step would otherwise cost the key its quorum.
	if r.cluster.isFull(r.env.cfg.Self) && (p.inBase || r.cluster.neededFullReplica(s, p.owner) == "") {
		return
	}
	for _, id := range p.s {
		if id == r.env.cfg.Self || s.answered(f.serial, id) || !f.mayAsk(single{s.id, id}, r.env.now) {
			continue
		}
		r.cluster.send(id, &Pull{Session: f.id, Mode: f.mode, Seq: f.serial, One: true, Key: s.id})
	}
}
