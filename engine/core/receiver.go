package core

import (
	"cmp"
	"slices"
	"sort"

	"chainmail/ring"
)

const (
	pullTimeout  = 1000 * ms   // initial timeout of a Pull or Fetch; see transferTimeout
	pullAgain    = 30 * ms     // delay before retrying a source that was not ready
	passAgain    = 250 * ms    // minimum delay before the next pass of the copy stage, if the last found few changes
	maxPassPause = 60_000 * ms // the delay grows with the duration of the last pass, up to this
	reportAgain  = 1000 * ms
	fetchKeys    = 128  // maximum number of keys in one Fetch
	smallDelta   = 2048 // the bulk copy ends after a pass with at most this many newer entries
	// A pass scans all copies, so another one is not worth it if the last one has found fewer changes than
	// this part of the copies.
	smallDeltaDivisor  = 16
	slowDiscardDivisor = 16         // discardGained is this much slower while the member is busy or throttled
	maxPasses          = 6          // the bulk copy also ends after this many passes
	defaultPulls       = 2 * Shards // shards pull independently; equals the default in the configuration file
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

	stepTurn, refillTurn turn // pull permits of the step and refill sessions
}

func newReceiver(e *env, view *cluster, store *copies, h *handover) *receiver {
	return &receiver{
		env: e, cluster: view, copies: store, handover: h, mark: store.readMark(filledMark).Version,
		stepTurn:   turn{turns: &e.total.steps, shard: e.shard},
		refillTurn: turn{turns: &e.total.refills, shard: e.shard},
	}
}

func (r *receiver) turnOf(f *session) *turn {
	if f == &r.refill {
		return &r.refillTurn
	}
	return &r.stepTurn
}

// review starts, restarts or ends the step and refill sessions to match a new placement.
func (r *receiver) review(old *placement) {
	v := r.cluster.placement.Placement
	if v.Stage == Stable || !r.cluster.placement.holdsNext(r.env.cfg.Self) || !r.cluster.registered() {
		r.step.replace(session{})
	} else {
		r.reviewStep()
	}
	switch {
	case !r.cluster.placement.self.Refilling || !r.cluster.registered() || !r.cluster.placement.base.Has(r.env.cfg.Self):
		r.refill.replace(session{})
	case !r.refill.on || r.refill.id != r.env.cfg.Incarnation:
		r.refill.replace(newSession(r.env, r.env.cfg.Incarnation, PullRefill, v.Version))
		fallthrough
	default:
		if !r.refill.done && old != nil && (old.base != r.cluster.placement.base || r.cluster.placement.relaid) {
			// The replica sets have changed, so start over. The sources' earlier answers cover
			// only the keys that they held at the time, not keys that they have gained since.
			f := newSession(r.env, r.refill.id, PullRefill, r.refill.started)
			f.any = r.refill.any
			r.refill.replace(f)
		}
		r.refill.beginSurvey()
	}
	if old == nil || old.Version != v.Version {
		clear(r.reported[:])
	}
	r.tick()
}

func (r *receiver) reviewStep() {
	v := r.cluster.placement.Placement
	f := &r.step
	mode := PullCopy
	if v.Stage == Switch {
		mode = PullSwitch
	}
	if !f.on || f.id != v.StepBegan {
		f.replace(newSession(r.env, v.StepBegan, mode, v.Version))
		if mode == PullSwitch && r.mark == v.StepBegan {
			f.done, f.any = true, true
		} else {
			f.survey.fresh = true
		}
	}
	if f.mode != mode {
		f.mode, f.done, f.started = mode, false, v.Version
		r.credit.forgive() // rate limit debt from the bulk copy must not delay the switch
		for _, src := range f.sources {
			src.restart()
		}
	}
	f.beginSurvey()
}

// discardGained drops leftover copies of the keys that this member gains in the step, because they
// were not kept up to date. It drops their promises too. If the other members have
// garbage-collected such a key since, a leftover promise would override copies.collected here, and
// could be lower than the promise that the others keep for collected keys. Nothing is collected
// during a change, so it keeps the copies of keys that it has lost in the same change. Each call does a
// bounded amount of work and reports whether all of it is done.
func (r *receiver) discardGained(f *session) bool {
	budget := r.env.cfg.Sizes.Walk
	if r.busy || r.throttled {
		budget = budget/slowDiscardDivisor + 1
	}
	covered := rangeWalk{
		from: f.cleared, to: lastToken, budget: budget,
		selects: func(p *placed, _ ring.Token) bool { return p.isNew },
		visit:   func(e *Entry, _ *placed) bool { r.handover.drop(r.copies.slotOf(e)); return true },
	}.run(r.cluster, r.copies)
	f.cleared, f.clearing = covered+1, covered < lastToken
	return !f.clearing
}

// tick sends the pulls that are due, repeats reports, and checks whether a session is complete.
func (r *receiver) tick() {
	if r.cluster.placement == nil {
		return
	}
	r.earn()
	r.tickSession(&r.step)
	r.tickSession(&r.refill)
}

// hasTurn reports whether a session is waiting for a pull permit that is now available.
func (r *receiver) hasTurn(f *session) bool {
	t := r.turnOf(f)
	return t.queued && t.due(r.maxPulls())
}

// takeTurns advances the sessions that can now get a pull permit, without waiting for the next
// tick.
func (r *receiver) takeTurns() {
	for _, f := range []*session{&r.step, &r.refill} {
		if r.hasTurn(f) {
			r.turnOf(f).denied = false // it leaves the queue unless it is refused again
			r.tickSession(f)
		}
	}
}

// maxPulls returns the maximum number of concurrent pulls across all shards. The limit applies
// separately to the step and to the refill.
func (r *receiver) maxPulls() int { return cmp.Or(max(r.cluster.placement.Streams, 0), defaultPulls) }

func (r *receiver) tickSession(f *session) {
	r.advance(f)
	r.turnOf(f).tick(f.pulls())
}

// advance does the next part of a session's work.
func (r *receiver) advance(f *session) {
	if !f.on || !r.surveySome(f) || f.clearing && !r.discardGained(f) {
		return
	}
	if !f.done || !r.vouched(f) {
		r.askSources(f)
		r.fetchPending(f)
	} else {
		f.abandonPulls()
	}
	r.checkSession(f)
}

// isShort reports whether this member is low on memory (see SaveMemory) or on disk space.
func (r *receiver) isShort() bool { return r.saving || slices.Contains(r.cluster.full, r.env.cfg.Self) }

// waits reports whether a session is paused because of isShort. Only the bulk copy pauses. The switch
// stage transfers little data, and requests may be waiting for it.
func (r *receiver) waits(f *session) bool { return r.isShort() && f.mode == PullCopy }

func (r *receiver) askSources(f *session) {
	ids := sortedKeys(f.sources)
	for _, id := range ids {
		src := f.sources[id]
		if src.seq != 0 && r.env.now-src.sent > transferTimeout(src.late) {
			src.seq = 0
			src.late++
			src.fail("no answer", r.env.now)
		}
	}
	t, open := r.turnOf(f), f.pulls()
	if r.env.now-t.since > maxPullSlotTime {
		t.keep(open)
	}
	// Ask the sources with fewer completed passes first; otherwise a source with much to send
	// would take all pull permits. Break ties by asking the least recently asked source first;
	// otherwise sources with nothing to send would starve the others.
	slices.SortStableFunc(ids, func(a, b string) int {
		x, y := f.sources[a], f.sources[b]
		return cmp.Or(cmp.Compare(x.passes, y.passes), cmp.Compare(x.sent, y.sent))
	})
	for _, id := range ids {
		src := f.sources[id]
		if r.waits(f) || r.backlogged(f) || !r.mayPull() {
			return
		}
		if src.seq == 0 && !src.done && r.env.now >= src.next && !(f.mode == PullCopy && src.gave && src.passes == 0 && f.bringing()) {
			if open == t.places && !t.take(r.env.now, r.maxPulls()) {
				return
			}
			r.askSource(f, src)
			if src.seq != 0 {
				open++
			}
		}
	}
}

func (r *receiver) askSource(f *session, src *reading) {
	if r.cluster.isDown(src.id) {
		src.next = r.env.now + pullAgain
		src.fail("down", r.env.now)
		return
	}
	src.seq, src.sent = r.env.nextOp(), r.env.now
	if src.from == 0 {
		src.began = r.env.now
	}
	pull := &Pull{Session: f.id, Mode: f.mode, Seq: src.seq, From: src.from, Bring: f.mode == PullCopy && !src.gave}
	if !pull.Bring && f.mode != PullRefill {
		pull.Digests = r.digests(f, src)
	}
	src.digests = pull.Digests
	r.cluster.send(src.id, pull)
}

func (r *receiver) sessionOf(mode PullMode, id uint64) *session {
	f := &r.step
	if mode == PullRefill {
		f = &r.refill
	}
	if !f.on || f.id != id || f.mode != mode {
		return nil
	}
	return f
}

// pulled handles a source's response to a Pull. An entry replaces the local copy only if it is
// newer. The source then counts as having answered for all tokens up to b.To.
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
	src.seq = 0
	r.charge(b.Entries)
	defer func() { r.turnOf(f).keep(f.pulls()) }()
	src.empty = src.empty || b.Code == CodeReceiving && b.Empty
	if b.Code != CodeOK || !r.absorbAll(f, m.From, b.Entries) {
		src.next = r.env.now + pullAgain
		src.fail(b.Code.String(), r.env.now)
		r.checkSession(f)
		return
	}
	src.why = ""
	switch {
	case !b.Done:
		src.stride = 1 + sort.Search(len(src.digests), func(i int) bool { return src.digests[i].To > b.To })
		src.from = b.To + 1
	case f.mode == PullCopy && !src.gave:
		src.gave = true
		src.restart()
	default:
		src.done = true
		src.passes++
	}
	r.fetchPending(f)
	r.checkSession(f)
	if f.on && !f.done {
		r.askSources(f)
	}
}

func (r *receiver) pulledOne(f *session, from string, b *Pulled) {
	if b.Seq != f.serial { // sent by an earlier process or for other replica sets, so it proves too little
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
	if !f.on || f.mode == PullCopy || f.clearing || f.survey.fresh {
		return
	}
	for _, id := range p.s {
		if id == r.env.cfg.Self || s.answered(f.serial, id) || !f.mayAsk(single{s.id, id}, r.env.now) {
			continue
		}
		r.cluster.send(id, &Pull{Session: f.id, Mode: f.mode, Seq: f.serial, One: true, Key: s.id})
	}
}
