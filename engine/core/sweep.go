package core

import (
	"time"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

const (
	// maxWalkPerTick is the maximum number of elements (copies, activations or queue entries) that
	// one scan visits per tick. Each takes a few microseconds, during which callers wait.
	maxWalkPerTick = 512
	// lookupsPerVisit is how many lookups in memory take as long as one such visit.
	lookupsPerVisit = 8
	sweepEvery      = 5 * time.Second
	offerEntries    = 128
	offerBytes      = protocol.MaxTransferBytes
	// offerInterval is the interval at which an unacknowledged copy is offered again. It is also
	// the timeout of an Offer, which doubles up to maxOfferTimeout while the recipient does not
	// answer.
	offerInterval   = 500 * ms
	maxOfferTimeout = 4000 * ms
	// Each open offer pins its copy in the cache. The sweep of a member opens none beyond
	// maxOffers or maxOfferedBytes. The repairs of owners may reach repairHeadroom times these
	// limits.
	maxOffers       = 1024
	maxOfferedBytes = 16 << 20
	repairHeadroom  = 2
	purgeAfter      = protocol.MaxRetryAge + 3*time.Second
)

// sweep does the background work that the copies and the placement call for:
//   - It starts the activations of keys that have background work, are due, or have undelivered messages.
//   - It hands over and drops the copies that no longer belong on this member (orphans).
//   - It repairs copies that other members may have missed.
//
// Activations use indexes, which are scanned periodically. Orphans and repairs need a scan of the
// copies, which begins after a change of the placement and is repeated until no work is left.
type sweep struct {
	env      *env
	cluster  *cluster
	copies   *copies
	receiver *receiver
	handover *handover
	owner    *owner
	replica  *replica

	background, due, expired, pending pass
	nextExpiry                        protocol.Time // see expiryPause
	drained                           bool          // see Drain

	// The scan of the copies:
	comparison  comparison
	next        ring.Token
	swept       bool           // it has ended
	again       protocol.Time  // when it is repeated if work is left
	orphans     int            // orphans found so far
	lastOrphans int            // orphans found by the last complete scan
	sample      []protocol.Key // a sample of the orphans, for Core.Left
}

// restartPasses restarts the scans for keys that need an activation without a call, because keys
// may have other owners now.
func (w *sweep) restartPasses() {
	w.background = pass{}
	w.due = pass{}
	w.expired = pass{}
	w.pending = pass{}
}

// rescan restarts the scan for copies that must be handed over or repaired.
func (w *sweep) rescan() {
	w.next = 0
	w.swept = false
	w.orphans = 0
	w.sample = nil
	w.handover.resumePostponed()
	w.comparison.reset()
}

// tick does a bounded part of each of the sweep's scans. If the member is busy with calls, only
// urgent handovers and repairs are started.
func (w *sweep) tick(busy bool) {
	now := w.env.now
	every := protocol.Time(w.env.cfg.SweepEvery)
	w.owner.starts.adapt(now)
	if w.background.isDue(now) {
		w.background.advance(w.copies, protocol.Background, lastAt, every, w.startBackground)
	}
	if w.due.isDue(now) {
		w.scanDue()
	}
	if w.expired.isDue(now) && now >= w.nextExpiry {
		w.scanExpired()
	}
	if w.pending.isDue(now) {
		w.pending.advance(w.copies, protocol.Pending, lastAt, resumeInterval, w.resumeDelivery)
	}
	if w.needsRescan() {
		w.rescan()
	}
	yieldsToCalls := busy && !w.urgent()
	if !w.swept && !yieldsToCalls && w.mayOffer() {
		w.scanCopies()
	}
	w.handover.reoffer()
	w.handover.flush()
}

// needsRescan reports whether the scan of the copies has ended and must be repeated now.
func (w *sweep) needsRescan() bool {
	if !w.swept {
		return false
	}
	if w.lastOrphans > 0 && w.handover.offers == 0 {
		// The handovers have ended, but only a scan can show that no orphan is left.
		return true
	}
	hasWorkLeft := w.lastOrphans > 0 || len(w.handover.postponed) > 0
	return hasWorkLeft && w.env.now >= w.again
}

// canRun reports whether this member owns a key, and a quorum of its replicas is up.
func (w *sweep) canRun(k protocol.Key) bool {
	p := w.cluster.placeKey(k.Token(), k)
	return p.owner == w.env.cfg.Self && w.cluster.quorum(p, W, w.cluster.mayAnswer)
}

// start activates a key for background work, and reports whether it did. It does not if too many
// activations are starting or the member's queues are full.
func (w *sweep) start(k protocol.Key, method string) bool {
	if !w.owner.starts.hasCapacity() || !w.env.total.below(w.env.cfg.Limits.Queued) {
		return false
	}
	w.owner.start(k, method)
	return true
}

// startBackground activates a key that has background work, if this member owns it and it is not
// running. It reports false if the scan must try the key again later.
func (w *sweep) startBackground(e *protocol.Entry) bool {
	isRunning := w.owner.activationOf(e.Key) != nil
	if isRunning || w.drained || !w.canRun(e.Key) {
		return true
	}
	return w.start(e.Key, protocol.TouchMethod)
}

// urgent reports whether handovers and repairs must go on even while this member is busy: other
// members may lack copies, this member is low on memory or disk space, or it is not on the base
// ring and may be leaving.
func (w *sweep) urgent() bool {
	return w.handover.repairing() || w.receiver.isLowOnSpace() || !w.cluster.placement.base.Has(w.env.cfg.Self)
}

func (w *sweep) mayOffer() bool { return w.handover.hasOfferCapacity(1) }

// scanCopies continues the scan for copies that no longer belong on this member, and for those
// that other replicas may have missed.
func (w *sweep) scanCopies() {
	part := comparedRange{to: lastToken} // without a repair, the scan looks only for orphans
	if w.handover.repairing() {
		compared, ok := w.comparison.next(w.next)
		if !ok {
			return // the other replicas have not answered yet
		}
		part = compared
	}
	covered := rangeWalk{
		from: w.next, to: part.to, budget: w.env.cfg.Sizes.Walk,
		selects: func(p *placed) bool { return !p.stays || part.differs },
		visit:   w.sweepCopy,
	}.run(w.cluster, w.copies)
	if covered < lastToken { // continue at the next tick
		w.next = covered + 1
		return
	}
	w.swept = true
	w.lastOrphans = w.orphans
	w.again = w.env.now.Add(w.env.cfg.SweepEvery)
	w.handover.finishRepair()
}

// maxSampledOrphans is how many keys the sweep remembers, for diagnostics, of the copies that no
// longer belong on this member.
const maxSampledOrphans = 16

// sweepCopy hands over or drops a copy that no longer belongs on this member, or offers one that
// stays to the replicas that may lack it. It reports whether the scan may go on to offer more
// copies.
func (w *sweep) sweepCopy(e *protocol.Entry, p *placed) bool {
	if p.stays {
		if w.handover.needsRepair(e.Meta.Stamp, p) {
			s := w.copies.slotOf(e)
			w.handover.startRepair(s, w.handover.repairRecipients(s, p))
		}
		return w.mayOffer()
	}
	w.orphans++
	if len(w.sample) < maxSampledOrphans {
		w.sample = append(w.sample, e.Key)
	}
	s := w.copies.slotOf(e)
	if s.stamp.IsZero() || w.cluster.placement.pinned(s.id.Type) {
		// There is nothing to hand over: the copy is only a promise, or no other member may hold
		// it.
		w.handover.drop(s)
	} else {
		// A replica may lack this state, so the copy stays until the replicas have acknowledged it.
		w.handover.startHandover(s)
	}
	return w.mayOffer()
}

// offered handles an Offer of copies that another member hands over or repairs. Like a write, a
// copy is installed only if it is newer than the local one and its epoch is not below the promise.
func (w *sweep) offered(m *protocol.Message, b *protocol.Offer) {
	ans := &protocol.Offered{Seq: b.Seq}
	w.copies.prefetch(b.Entries)
	for _, e := range b.Entries {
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
				a.Code = protocol.CodeNeedFull
			default:
				w.copies.install(s, e.Meta.Stamp.Epoch, e.Meta.Stamp, protocol.ClonePages(e.Pages))
				if s.summary.Background {
					w.background.again = 0 // this member may own the key, and must then start it soon
				}
			}
		}
		a.Stamp = s.stamp
		w.copies.unloadLarge(s)
		ans.Answers = append(ans.Answers, a)
	}
	w.cluster.send(m.From, ans)
}
