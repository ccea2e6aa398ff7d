package core

import (
	"slices"
	"time"

	"chainmail/engine/protocol"
)

const (
	// maxWalkPerTick is the maximum number of elements (copies, activations or queue entries) that
	// one scan visits per tick. Each takes a few microseconds, during which callers wait.
	maxWalkPerTick = 512
	// lookupsPerVisit is how many lookups in memory take as long as one such visit.
	lookupsPerVisit = 8
	sweepEvery      = 5 * time.Second
	offerEntries    = 64
	offerBytes      = protocol.MaxTransferBytes
	// maxSkippedSweeps limits the wait for the end of a switch stage, in units of Config.SweepEvery.
	maxSkippedSweeps = 12
	// shortStage is how long a copy stage may take that has nothing to copy.
	shortStage = time.Second
	// repairHeadStart is how long a member that has returned waits before it compares its copies.
	repairHeadStart = 1000 * ms
	// largeCopyCost is how many small copies a large one counts as in the budget of a scan.
	largeCopyCost = 32
	// minCompareDelay is the first delay before a comparison is repeated for a member that was not
	// ready. It doubles up to Config.SweepEvery.
	minCompareDelay = 50 * ms
	// offerInterval is the interval at which an unacknowledged copy is queued to be offered again.
	offerInterval = 500 * ms
	// Each open offer pins its copy in the cache. The sweep of a member opens none beyond
	// maxOffers or maxOfferedBytes. The repairs of owners may reach repairHeadroom times these
	// limits.
	maxOffers       = protocol.Shards * maxPipelined * offerEntries
	maxOfferedBytes = 16 << 20
	repairHeadroom  = 2
	purgeAfter      = protocol.MaxRetryAge + 3*time.Second
)

// sweep does the background work that the copies and the placement call for:
//   - It starts the activations of keys that have background work, are due, or have undelivered messages.
//   - It hands over and drops the copies that no longer belong on this member (orphans).
//   - It repairs copies that other members may have missed.
//
// Activations use indexes, which are scanned periodically. Orphans and repairs need a comparison
// of sums, and then a scan of the ranges that it has found. That begins after a change of the
// placement, and is repeated until no work is left.
type sweep struct {
	env      *env
	cluster  *cluster
	copies   *copies
	receiver *receiver
	handover *handover
	owner    *owner
	replica  *replica
	expiry   *expiry

	background, due, expired, pending pass
	expediter                         expediter
	asked                             askedPages

	// The scan of the copies:
	comparison       rangeComparison
	stageBegan       protocol.Time   // see yieldsToStage
	headStartEnds    protocol.Time   // see yieldsToRepair
	lastChangeOnRing uint64          // see awaitsEndOfChange
	retry            retry           // when a comparison that has skipped members is repeated
	offering         []comparedRange // ranges in which the scan has offered orphans
	hasKept          bool            // orphans were left in the store; see keepsOrphans
	swept            bool            // the scan has ended
	again            protocol.Time   // when it is repeated if work is left
	orphans          int             // orphans offered so far
	lastOrphans      int             // orphans that were left after the last complete scan
	sample           []protocol.Key  // a sample of the orphans, for Core.Left
}

// review adapts the sweep to a new placement. old is the previous one, or nil. Each restart makes all shards
// of all members locate every range at the same moment, so most placements must not cause one.
func (w *sweep) review(old *placement, needsRepair bool) {
	v := w.cluster.placement
	if old == nil || old.StageBegan != v.StageBegan {
		w.stageBegan = w.env.now
	}
	if v.self.Marked != 0 && (old == nil || old.self.Marked != v.self.Marked) {
		w.headStartEnds = w.env.now + repairHeadStart
	}
	if v.base.Has(w.env.cfg.Self) {
		w.lastChangeOnRing = v.ChangeBegan
	}
	// Begin a new sweep if it may find new work, or if acknowledgements may no longer hold.
	isOutdated := old == nil || needsRepair || !v.sameSweep(old)
	if isOutdated {
		w.restart()
	}
	if isOutdated || !v.sameHolders(old) {
		w.restartPasses()
	} else if !sameSteering(v.Placement, old.Placement) {
		// Keys may move every minute, so a long pass that began again each time would never end.
		x := &w.expediter
		for _, p := range []*pass{&w.background, &w.due, &w.expired, &w.pending, &x.background, &x.due, &x.pending} {
			p.repeat()
		}
	}
}

// restartPasses restarts the scans for keys that need an activation without a call, because keys
// may have other owners now.
func (w *sweep) restartPasses() {
	w.background = pass{}
	w.due = pass{}
	w.expired = pass{}
	w.pending = pass{}
	w.expediter = expediter{}
}

// restart begins a new sweep for a new placement.
func (w *sweep) restart() {
	w.retry = retry{}
	w.recompare()
}

// recompare discards the results of the comparison, and begins it again.
func (w *sweep) recompare() {
	w.handover.resumePostponed()
	// A leaving member has to compare its orphans again once it is off the ring, so it waits until then.
	w.hasKept = w.keepsOrphans() && w.cluster.placement.base.Has(w.env.cfg.Self)
	w.comparison.comparisonState = comparisonState{skipsOrphans: w.hasKept}
	w.rescan(nil)
}

// rescan begins a scan of the given ranges, and of those that the comparison may still add.
func (w *sweep) rescan(ranges []comparedRange) {
	w.comparison.results = ranges
	w.offering = nil
	w.swept = false
	w.orphans = 0
	w.sample = nil
}

// tickActivations does a bounded part of each scan for keys that need an activation.
func (w *sweep) tickActivations() {
	now := w.env.now
	every := protocol.Time(w.env.cfg.SweepEvery)
	w.owner.starts.adapt(w.env)
	if w.background.isDue(now) {
		w.background.advance(w.copies, protocol.Background, lastAt, every, w.startBackground)
	}
	if w.due.isDue(now) {
		w.scanDue()
	}
	w.expiry.tick()
	if w.expired.isDue(now) && w.expiry.tokens > 0 {
		w.scanExpired()
	}
	if w.pending.isDue(now) {
		w.pending.advance(w.copies, protocol.Pending, lastAt, resumeInterval, w.resumeDelivery)
	}
}

// tickCopies does a bounded part of the handovers and repairs.
func (w *sweep) tickCopies() {
	if w.swept {
		w.repeatIfNeeded()
	}
	if w.compare() {
		w.scanCopies()
	}
	w.expediter.tick(w.handover)
	w.handover.reoffer()
	w.handover.flush()
	w.asked.prune()
}

// compare does the next part of the comparison, and reports whether its results are ready for the scan.
func (w *sweep) compare() bool {
	return !w.swept && !w.yieldsToStage() && !w.yieldsToRepair() && !w.awaitsEndOfChange() && w.comparison.advance()
}

// yieldsToRepair reports whether this member has just returned, and lets the others repair it first. Its
// own comparison would find the same differences again, and have nothing to offer for them.
func (w *sweep) yieldsToRepair() bool { return w.handover.resumed && w.env.now < w.headStartEnds }

// yieldsToStage reports whether handovers and repairs wait for the end of the stage. The next step would
// discard an unfinished comparison.
func (w *sweep) yieldsToStage() bool {
	var wait time.Duration
	switch w.cluster.placement.Stage {
	case protocol.Switch:
		// Calls cost more in this stage, so its fills should get all the time that transfers have. The
		// wait is limited, because the stage may be stuck.
		wait = maxSkippedSweeps * w.env.cfg.SweepEvery
	case protocol.Copy:
		// After early copies, this stage ends at once. The new owners of the last step are activating
		// their keys meanwhile.
		if !w.handover.repairing() {
			wait = shortStage
		}
	}
	return w.env.now < w.stageBegan.Add(wait) && !w.needsSpace()
}

// awaitsEndOfChange reports whether this member is off the ring, and the change that removes it still
// runs. It cannot depart before that has ended, and each further step would discard its comparison.
func (w *sweep) awaitsEndOfChange() bool {
	v := w.cluster.placement
	return v.ChangeBegan != 0 && v.ChangeBegan == w.lastChangeOnRing && w.keepsOrphans() && !v.base.Has(w.env.cfg.Self)
}

// needsSpace reports whether the orphans take space of which this member is short.
func (w *sweep) needsSpace() bool {
	return w.cluster.isFull(w.env.cfg.Self) || w.receiver.saving && !w.env.cfg.Durable
}

// repeatIfNeeded repeats a sweep that has ended and left work.
func (w *sweep) repeatIfNeeded() {
	isDue := w.env.now >= w.again
	switch {
	case len(w.comparison.skipped) > 0 && w.env.now >= w.retry.at:
		w.recompare()
	case len(w.handover.postponed) > 0 && isDue, w.hasKept && !w.keepsOrphans():
		w.recompare()
	case len(w.offering) > 0 && (w.handover.offers == 0 || isDue):
		// Check that the offered orphans are gone. Do not compare again: under load, more of the
		// kept orphans would differ each time.
		w.rescan(w.offering)
	}
}

// keepsOrphans reports whether orphans stay in the store once their sums are acknowledged. The
// whole store of a leaving member is deleted, which is much cheaper than dropping each copy.
func (w *sweep) keepsOrphans() bool { return w.cluster.placement.self.Leaving && !w.needsSpace() }

// countOrphans returns the number of known copies that are still to be handed over or dropped.
func (w *sweep) countOrphans() int {
	n := w.orphans + w.comparison.undecided
	for _, r := range w.comparison.results {
		n += r.orphans
	}
	for _, r := range w.comparison.toDivide {
		n += r.orphans
	}
	return max(n, w.lastOrphans)
}

// canRun reports whether this member owns a key and has its type, and a quorum of its replicas is up.
func (w *sweep) canRun(k protocol.Key) bool {
	if w.cluster.placement.isAbandoned(k.Type) {
		return false
	}
	p := w.cluster.placeKey(k.Token(), k)
	return p.owner == w.env.cfg.Self && w.cluster.quorum(p, W, w.cluster.mayAnswer)
}

// writerOf returns the activation of a key, or nil if it has none that can do background work.
func (w *sweep) writerOf(k protocol.Key) *activation {
	if a := w.owner.activationOf(k); a != nil && !a.isReadOnly() {
		return a
	}
	return nil
}

// mayStart reports whether few enough activations are starting, and the member's queues have space.
func (w *sweep) mayStart() bool {
	return w.owner.starts.hasCapacity() && w.env.total.below(w.env.cfg.Limits.Queued)
}

// start activates a key for background work if it may, and reports whether it did.
func (w *sweep) start(k protocol.Key, method string) bool {
	if !w.mayStart() {
		return false
	}
	w.owner.start(k, method)
	return true
}

// startBackground activates a key that has background work, if this member owns it and it is not
// running. It reports false if the scan must try the key again later.
func (w *sweep) startBackground(e *protocol.Entry) bool {
	isRunning := w.writerOf(e.Key) != nil
	if isRunning || !w.canRun(e.Key) {
		return true
	}
	return w.start(e.Key, protocol.TouchMethod)
}

func (w *sweep) mayOffer() bool { return w.handover.hasOfferCapacity(1) }

// scanCopies continues the scan of the ranges that the comparison has found.
func (w *sweep) scanCopies() {
	c := &w.comparison
	budget := w.env.memberWalkBudget()/2 + 1
	for len(c.results) > 0 {
		r := &c.results[0]
		if !r.differs && w.keepsOrphans() {
			w.hasKept = true
		} else if budget <= 0 || !w.mayOffer() || !w.scanRange(r, &budget) {
			return // continue at the next tick
		}
		c.results = c.results[1:]
	}
	c.results = nil
	w.swept = true
	w.lastOrphans = w.orphans + c.undecided
	w.again = w.env.now.Add(w.env.cfg.SweepEvery)
	if w.env.now >= w.retry.at {
		w.retry.backOff(w.env.now, minCompareDelay, protocol.Time(w.env.cfg.SweepEvery))
	}
	w.handover.finishRepair()
}

// scanRange sweeps the copies of r until the budget is used up. It moves the start of r past them, and
// reports whether it has reached the end.
func (w *sweep) scanRange(r *comparedRange, budget *int) (done bool) {
	offeredBefore := w.orphans
	next, done := rangeWalk{
		from: r.Start(), to: r.Last, endKey: r.EndKey, budget: *budget,
		selects: func(*location) bool { return true },
		visit: func(e *protocol.Entry, p *location) bool {
			*budget--
			if e.Large { // its pages are read, and may take megabytes
				*budget -= largeCopyCost
			}
			if w.cluster.placement.countsOf(e.Key.Type) == r.counts { // the sums say nothing about others
				w.sweepCopy(e, p, r)
			}
			return *budget > 0 && w.mayOffer()
		},
	}.run(w.cluster, w.copies)
	*budget -= seekCost
	scanned := r.KeyRange
	if !done {
		scanned = r.Before(next)
		r.KeyRange = r.From(next)
	}
	if w.orphans > offeredBefore {
		// A later scan of this range checks that the offered orphans are gone.
		w.noteOffering(scanned, r.counts)
	}
	return done
}

// noteOffering records a range in which the scan has offered orphans. It joins adjacent ranges, because each
// costs the next scan a seek.
func (w *sweep) noteOffering(keys protocol.KeyRange, of replicaCounts) {
	if n := len(w.offering); n > 0 && w.offering[n-1].counts == of && w.offering[n-1].End() == keys.Start() && !w.offering[n-1].EndsRing() {
		w.offering[n-1].KeyRange = extend(w.offering[n-1].KeyRange, keys)
		return
	}
	r := comparedRange{KeyRange: keys, counts: of, differs: true}
	w.offering = append(w.offering, r)
}

// maxSampledOrphans is how many keys the sweep remembers, for diagnostics, of the copies that no
// longer belong on this member.
const maxSampledOrphans = 16

// sweepCopy hands over or drops a copy in the range r that no longer belongs on this member, or
// offers one that stays to the replicas that may lack it.
func (w *sweep) sweepCopy(e *protocol.Entry, p *location, r *comparedRange) {
	if p.staysHere {
		if w.handover.needsRepair(e.Meta.Stamp, p) {
			s := w.copies.slotOf(e)
			w.handover.startRepair(s, w.handover.repairRecipients(s, p))
		}
		return
	}
	r.orphans = max(r.orphans-1, 0)
	// An equal sum acknowledges a copy only as it was then.
	isAcked := !r.differs && e.Changed <= r.summedAt
	s := w.copies.slotOf(e)
	// A promise alone needs no handover, and no other member may hold a pinned key.
	if isAcked || s.stamp.IsZero() || w.cluster.placement.pinned(s.id.Type) {
		w.handover.drop(s)
		return
	}
	// A replica may lack this state, so the copy stays until the replicas have acknowledged it.
	w.handover.startHandover(s)
	w.orphans++
	if len(w.sample) < maxSampledOrphans {
		w.sample = append(w.sample, e.Key)
	}
}

// offered handles an Offer of copies that another member hands over or repairs. Like a write, a
// copy is installed only if it is newer than the local one and its epoch is not below the promise.
func (w *sweep) offered(m *protocol.Message, b *protocol.Offer) {
	ans := &protocol.Offered{Seq: b.Seq, Delay: m.Delay}
	bytes := sizeWithoutPages(b.Entries)
	isSending := false // the sender has brought pages, or is asked for some
	w.copies.prefetch(b.Entries)
	for i, e := range b.Entries {
		s := w.copies.slot(e.Key)
		a := protocol.OfferAnswer{Key: e.Key, Offer: e.Meta.Stamp, Code: w.replica.admit(m, s)}
		// If the local copy is not older, the answer stays CodeOK, and the sender may drop its own.
		if a.Code == protocol.CodeOK && s.stamp.Less(e.Meta.Stamp) {
			switch {
			case e.Has && !w.cluster.hasSpaceFor(w.env.cfg.Self, containsState(e.Pages)):
				a.Code = protocol.CodeReceiving // the disk is full
			case e.Meta.Stamp.Epoch.Less(w.copies.effective(s)):
				// An owner relies on the promise that this member accepts nothing from a lower
				// epoch.
				a.Code = protocol.CodeRefused
			case !e.Has || !protocol.SoundPages(e.Pages):
				// The first offer has no pages. Corrupt ones are asked for again.
				a.Code = w.asked.ask(e.Key, advertisement{from: m.From, stamp: e.Meta.Stamp})
			default:
				w.copies.install(s, e.Meta.Stamp.Epoch, e.Meta.Stamp, protocol.ClonePages(e.Pages))
				delete(w.asked.byKey, e.Key)
				if s.summary.Background {
					w.background.again = 0 // this member may own the key, and must then start it soon
				}
			}
		}
		isSending = isSending || e.Has || a.Code == protocol.CodeNeedFull
		if a.Code == protocol.CodeNeedFull && i < len(b.Sizes) {
			bytes += b.Sizes[i]
		}
		if a.Code == protocol.CodeOK && e.Meta.Stamp.Less(s.stamp) {
			w.handover.repairSender(s, m.From)
		}
		a.Stamp = s.stamp
		w.copies.unloadLarge(s)
		ans.Answers = append(ans.Answers, a)
	}
	debt := w.receiver.chargePush(bytes)
	if isSending {
		w.asked.noteProgress(m.From, debt)
	}
	// Further pages may be on their way that have waited for their turn already.
	if slices.ContainsFunc(b.Entries, func(e protocol.SentCopy) bool { return !e.Has }) {
		ans.Debt = debt
	}
	w.cluster.send(m.From, ans)
}
