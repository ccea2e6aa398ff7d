package core

import (
	"iter"
	"maps"
	"math"
	"slices"

	"chainmail/engine/protocol"
)

// handover pushes copies to other members that should hold them, by sending offers. It does so
// before this member drops a copy that it no longer has to hold, and to repair replicas that may
// have missed commits.
type handover struct {
	env     *env
	cluster *cluster
	copies  *copies

	offers   int                     // number of open offers
	bytes    int                     // size of their copies
	offered  queue[*offer]           // open offers; closed ones are removed lazily
	streams  map[string]*offerStream // by recipient
	returned map[string]bool         // members that were down or refilling and may have missed commits
	// lost lists members that went down or lost their data. Their last commits may have reached
	// only a minority of the remaining replicas.
	lost     map[string]bool
	resumed  bool // this member was down or refilling, so others may lack copies that it holds
	deferred bool // a repair was under way during the running change
	// postponed lists members whose repairs were postponed. The next sweep treats them like the
	// members in returned.
	postponed map[string]bool

	expedited int // number of open offers with isExpedited
}

func newHandover(e *env, view *cluster, store *copies) *handover {
	return &handover{
		env: e, cluster: view, copies: store,
		streams:   map[string]*offerStream{},
		returned:  map[string]bool{},
		lost:      map[string]bool{},
		postponed: map[string]bool{},
	}
}

// resumePostponed hands the postponed repairs of replicas to the sweep that is beginning.
func (h *handover) resumePostponed() {
	maps.Copy(h.returned, h.postponed)
	clear(h.postponed)
}

// finishRepair records that the repair of replicas has finished, by forgetting which members were
// lost or came back. It is called once every copy that they may have missed has been offered.
func (h *handover) finishRepair() {
	clear(h.returned)
	clear(h.lost)
	h.resumed = false
}

// offer is a copy that is being handed over.
type offer struct {
	slot   *slot
	stamp  protocol.Stamp
	since  protocol.Time
	sent   protocol.Time
	queued map[string]copyDetail // what to send, by member whose offerStream holds it
	sentTo []string              // members to which it is on its way
	acked  []string              // members that hold the stamp or a newer one
	repair bool                  // the copy is not dropped afterwards; it goes to members that may have missed it
	to     []string              // recipients of a repair; nil: all other members of S and S'
	fence  uint64                // the key's location.fence when the offer was made
	bytes  int                   // size of the copy
	// follows is the operation of an owner whose pages may still be on their way, or 0.
	follows uint64

	isExpedited bool // see expediter
}

// noteOutages records which members were lost between placements old and p, and which came back or
// finished refilling, so that the next sweep repairs the copies that they affect. It compares
// MemberInfo.Marked, so it also detects an outage that began and ended in placements that this
// member skipped. A repair compares all copies, so noteOutages ignores standbys, and joining members
// before the switch stage. It reports whether it has found something to repair.
//
// A repair leaves out the copies that this member keeps only for a later step, because the digests
// of the replicas do not cover them. So another one follows when the change has ended.
func (h *handover) noteOutages(old, p *protocol.Placement) (needsRepair bool) {
	for _, m := range p.Members {
		before, wasListed := old.Member(m.ID)
		healthChanged := wasListed && m.Marked != before.Marked
		if !healthChanged || !h.cluster.hasCounted(m.ID) {
			continue
		}
		lost := m.Down || m.Refilling
		switch {
		case m.ID == h.env.cfg.Self:
			// Once this member is back, it may hold commits that it could not pass on.
			h.resumed = !lost
			needsRepair = true
		case m.Drained:
			// All replicas have acknowledged its copies, or are repaired when they recover. Leaving
			// would not show that, because a member may fail before it has handed them over.
		case lost:
			// It can no longer repair the replicas that have missed its last commits.
			h.lost[m.ID] = true
			needsRepair = true
		default:
			// It may have missed commits. If this member has not seen it go, as after a quick
			// restart, then its own last commits have not been repaired either.
			h.returned[m.ID] = true
			outageWasUnseen := !before.Down && !before.Refilling
			h.lost[m.ID] = h.lost[m.ID] || outageWasUnseen
			needsRepair = true
		}
	}
	if p.Stage != protocol.Stable {
		h.deferred = h.deferred || h.repairing()
	} else if h.deferred {
		// The change has ended, so compare all copies once more, now with the early ones.
		h.deferred = false
		h.resumed = true
		needsRepair = true
	}
	return needsRepair
}

// needsRepair reports whether a copy that this member keeps should be offered to other replicas,
// because they may lack it. A commit needs only a majority. The owner normally sends it to the
// remaining replicas later, but not if the owner is lost. Every holder of the copy then offers it,
// because none knows who else holds it.
func (h *handover) needsRepair(stamp protocol.Stamp, p *location) bool {
	if !p.counts || stamp.IsZero() { // an early copy, or only a promise
		return false
	}
	return h.anyMayLack(stamp) || slices.ContainsFunc(p.base, h.hasReturned) || slices.ContainsFunc(p.joint, h.hasReturned)
}

func (h *handover) hasReturned(id string) bool { return h.returned[id] }

// anyMayLack reports whether any other member may lack a copy, because this member or the last
// writer of the copy was lost.
func (h *handover) anyMayLack(stamp protocol.Stamp) bool {
	return h.resumed || h.lost[stamp.Epoch.Member]
}

// mayLackCopies reports whether the running repair concerns a member.
func (h *handover) mayLackCopies(id string) bool {
	return h.resumed || len(h.lost) > 0 || h.returned[id]
}

// repairing reports whether members may lack copies that the sweep has not offered to them yet.
func (h *handover) repairing() bool { return len(h.returned) > 0 || len(h.lost) > 0 || h.resumed }

// repairRecipients returns the replicas that may lack a copy, and so should be offered it. A nil
// result means all replicas.
func (h *handover) repairRecipients(s *slot, p *location) (ids []string) {
	if h.anyMayLack(s.stamp) {
		return nil
	}
	for _, id := range union(p.base, p.joint) {
		if h.returned[id] {
			ids = append(ids, id)
		}
	}
	return ids
}

// startRepair offers a copy to replicas that may have missed it: the listed members, or all other
// replicas if the list is nil. If an open offer already covers all members, it is left alone.
// Otherwise the new offer replaces it and inherits its recipients. If too many offers are open,
// the repair is left to the sweep.
func (h *handover) startRepair(s *slot, to []string) {
	if s.stamp.IsZero() {
		return // the key was never written, so no replica has missed a commit
	}
	fence := h.cluster.place(s).fence
	switch o := s.offer; {
	case o == nil:
		if !h.hasOfferCapacity(repairHeadroom) { // each offer pins its copy in the cache
			h.postpone(&offer{slot: s, repair: true, to: to})
			return
		}
	case o.to == nil && h.isCurrent(o) && !slices.ContainsFunc(o.acked, h.hadOutage):
		// The open offer does the same. That would not hold after an outage of a member that has
		// acknowledged it, because that member may have lost the copy again.
		return
	case o.to == nil || to == nil:
		to = nil // one of the two is for all replicas
	default:
		to = union(o.to, to)
	}
	h.open(&offer{slot: s, stamp: s.stamp, since: h.env.now, repair: true, to: to, fence: fence})
}

// startRepairAfter is like startRepair for all replicas, for an owner whose last operation is op.
func (h *handover) startRepairAfter(s *slot, op uint64) {
	h.startRepair(s, nil)
	if s.offer != nil {
		s.offer.follows = op
	}
}

// repairSender handles an offer of an older state than the local one. If its sender is a replica, then that
// has missed a commit, and so may others.
func (h *handover) repairSender(s *slot, from string) {
	p := h.cluster.place(s)
	// Commits overtake the offers of a busy key. Its replicas would answer each other's offers without end.
	isQuiet := h.env.now-h.copies.changedAt(s) >= repairDelay
	if isQuiet && s.offer == nil && slices.Contains(union(p.base, p.joint), from) {
		h.startRepair(s, nil)
	}
}

// mayOvertakeCommit reports whether the pages of a large copy may still be on their way to a member.
// Offers have another lane than commits, so that member may ask for them meanwhile.
func (h *handover) mayOvertakeCommit(o *offer, to string) bool {
	isUnanswered := h.cluster.peer(to).answeredOp < o.follows
	return isUnanswered && o.bytes > minWindowBytes && h.env.now-o.since < stallTimeout
}

// hadOutage reports whether a member was lost or has come back since the last complete repair.
func (h *handover) hadOutage(id string) bool { return h.returned[id] || h.lost[id] }

// isCurrent reports whether the copy and its replica sets are the same as when the offer was made.
// Otherwise its acknowledgements do not show that the present replicas hold the present state.
func (h *handover) isCurrent(o *offer) bool {
	return o.stamp == o.slot.stamp && o.fence == h.cluster.place(o.slot).fence
}

// hasOfferCapacity reports whether more copies may be offered to other members: the number and
// size of the open offers are below the given multiple of their limits.
func (h *handover) hasOfferCapacity(multiple int) bool {
	return h.offers < multiple*h.env.perShard(maxOffers) && h.bytes < multiple*h.env.perShard(maxOfferedBytes)
}

// postpone leaves the repair of a copy to the next sweep. It records the live recipients that have
// not acknowledged the offer, and the sweep compares all copies with them.
func (h *handover) postpone(o *offer) {
	for id := range h.recipients(o) {
		if h.awaits(o, id) {
			h.postponed[id] = true
		}
	}
}

// startHandover begins to hand over a copy that is to be dropped, unless it is being offered
// already.
func (h *handover) startHandover(s *slot) {
	if s.offer != nil {
		return
	}
	h.open(&offer{slot: s, stamp: s.stamp, since: h.env.now, fence: h.cluster.place(s).fence})
}

// open begins to offer a copy to other members, and tracks the offer until it is closed. It
// replaces any open offer of the same slot.
func (h *handover) open(o *offer) {
	wasExpedited := o.slot.offer != nil && o.slot.offer.isExpedited
	h.close(o.slot)
	o.slot.offer = o
	o.bytes = o.slot.summary.Bytes
	o.queued = map[string]copyDetail{}
	h.offers++
	h.bytes += o.bytes
	h.offered.push(o)
	if wasExpedited {
		h.moveToFront(o)
	}
	h.sendOffer(o.slot)
}

func (h *handover) close(s *slot) {
	if s.offer != nil {
		h.offers--
		h.bytes -= s.offer.bytes
		if s.offer.isExpedited {
			h.expedited--
		}
		s.offer = nil
	}
}

// drop removes a local copy, and stops offering it to other members.
func (h *handover) drop(s *slot) {
	h.close(s)
	h.copies.drop(s)
}

// sendOffer offers a copy to the members that have not confirmed that they hold it.
func (h *handover) sendOffer(s *slot) {
	s.offer.sent = h.env.now
	for id := range h.recipients(s.offer) {
		// A copy is dropped only after some acknowledgement. A full member can give one if it has
		// the copy.
		needsAnyAck := !s.offer.repair && len(s.offer.acked) == 0
		if h.awaits(s.offer, id) || needsAnyAck && !h.cluster.isDown(id) {
			h.queueOffer(id, s.offer, withoutPages) // a recipient that lacks the copy asks for them
		}
	}
}

// recipients returns the other members that should hold the offered copy.
func (h *handover) recipients(o *offer) iter.Seq[string] {
	p := h.cluster.place(o.slot)
	ids := p.base
	if o.repair {
		ids = union(p.base, p.joint)
	}
	return func(yield func(string) bool) {
		for _, id := range ids {
			isRecipient := id != h.env.cfg.Self && (o.to == nil || slices.Contains(o.to, id))
			if isRecipient && !yield(id) {
				return
			}
		}
	}
}

// awaits reports whether an offered copy still needs the acknowledgement of the given recipient:
// that member is up, has space for the copy, and has not acknowledged it.
func (h *handover) awaits(o *offer, id string) bool {
	return !h.cluster.isDown(id) && h.cluster.hasSpaceFor(id, o.slot.summary.HasState) && !slices.Contains(o.acked, id)
}

// reoffer offers copies again to the members that have not acknowledged them, and closes the
// offers that are obsolete.
func (h *handover) reoffer() {
	budget := h.env.cfg.Sizes.Walk
	for n := h.offered.len(); n > 0 && budget > 0; n-- {
		o := h.offered.pop()
		s := o.slot
		if s.offer != o {
			continue // if closed offers used the budget, they could pile up ahead of the open ones
		}
		budget--
		if !h.isCurrent(o) || h.isObsolete(o) {
			h.abandon(s)
			continue
		}
		if h.env.now-o.sent >= offerInterval {
			h.sendOffer(s)
			// An offer can complete without an answer, if a recipient has gone down or become full.
			h.completeIfAcked(s)
		}
		if s.offer == o {
			h.offered.push(o)
		}
	}
}

// isObsolete reports whether an offer is obsolete: it is a repair that has stalled, or its copy was to be
// dropped but now belongs on this member again.
func (h *handover) isObsolete(o *offer) bool {
	if o.repair {
		return h.hasStalled(o)
	}
	return h.cluster.place(o.slot).staysHere
}

// hasStalled reports whether an offer waits for a member that has taken no copy for stallTimeout. It would
// hold up the offers to others. Its age alone says nothing, because a slow member has a long queue.
func (h *handover) hasStalled(o *offer) bool {
	for id := range h.recipients(o) {
		lastProgress := max(o.since, h.cluster.peer(id).tookCopyAt)
		if h.awaits(o, id) && h.env.now-lastProgress > stallTimeout {
			return true
		}
	}
	return false
}

// abandon closes an obsolete offer. A repair that is still needed restarts with the current
// replica sets. If the repair has stalled, the next sweep offers the copy again instead.
func (h *handover) abandon(s *slot) {
	o := s.offer
	stillNeedsRepair := o != nil && o.repair && o.stamp == s.stamp && h.cluster.place(s).staysHere
	if !stillNeedsRepair {
		h.close(s)
		return
	}
	if !h.isObsolete(o) {
		h.close(s)
		h.startRepair(s, nil)
		return
	}
	h.postpone(o)
	h.close(s)
}

// answered processes a member's answers to offered copies. It records acknowledgements, sends the
// pages that the member asks for, and has the owner rewrite a key on which they conflict. It
// ignores answers about a stamp other than the one currently offered.
func (h *handover) answered(m *protocol.Message, b *protocol.Offered) {
	h.acceptOffered(m.From, b)
	peer := h.cluster.peer(m.From)
	if b.Debt > 0 {
		peer.pushDebt = peerDebt{bytes: b.Debt, at: h.env.now}
	}
	// Rewrites cannot wait for credit, because repeated offers may take all of it. So each answer may cause
	// those of one message, and the next offer waits for them.
	rewritableBytes := h.env.limitToRate(math.MaxInt, h.cluster.placement.Rate)
	for _, a := range b.Answers {
		s := h.copies.cached(a.Key)
		if s == nil || s.offer == nil {
			continue // the offer is closed
		}
		if s.offer.stamp != a.Offer {
			// If an answer about another state counted, a copy that no replica has could be
			// dropped.
			continue
		}
		if a.Code != protocol.CodeOK && !h.cluster.hasSpaceFor(m.From, s.summary.HasState) {
			continue // neither the pages nor a rewrite would help a member whose disk is full
		}
		// After any other code the member is not ready for the key, and the offer is repeated
		// later.
		switch a.Code {
		case protocol.CodeOK:
			if s.offer.repair && s.stamp.Less(a.Stamp) && h.env.now-s.offer.since < 2*repairDelay {
				// This copy is behind. The member offers its own only once that is quiet; see repairSender.
				continue
			}
			if !slices.Contains(s.offer.acked, m.From) {
				s.offer.acked = append(s.offer.acked, m.From)
			}
			// While a member makes progress, the other offers that wait for it do not count as stalled.
			peer.tookCopyAt = h.env.now
			h.completeIfAcked(s)
		case protocol.CodeNeedFull:
			peer.tookCopyAt = h.env.now
			if !h.mayOvertakeCommit(s.offer, m.From) { // otherwise it asks again after the next offer
				peer.pushed.chargeBytes(s.offer.bytes)
				h.queueOffer(m.From, s.offer, withPages)
			}
		case protocol.CodeRefused:
			// The member has promised a higher epoch, so it takes the state only from a newer
			// write. That sends the state to all replicas, so it counts against the rate limit.
			if rewritableBytes > 0 {
				rewritableBytes -= s.summary.Bytes
				peer.pushed.chargeBytes(s.summary.Bytes)
				h.touchOwner(s)
			}
		}
	}
	if h.streams[m.From] != nil {
		h.flushStream(m.From)
	}
}

// touchOwner asks the owner of a key to rewrite the state under a new epoch. That makes all
// replicas converge, whichever was ahead and whatever they have promised. The message may be lost,
// or the owner may not know yet that it owns the key. So the offer stays open, and each further
// answer repeats the request until the local copy changes.
func (h *handover) touchOwner(s *slot) {
	if o := h.cluster.place(s).owner; o != "" {
		touch := protocol.Request{Key: s.id, Method: protocol.TouchMethod}
		h.cluster.send(o, &protocol.Ask{Request: touch, Deadline: h.env.now + 10*offerInterval})
	}
}

// completeIfAcked completes the handover or repair of a copy once every live recipient has
// acknowledged it. It then drops the copy if the current placement no longer puts it on this
// member. In that case at least one recipient must have acknowledged.
func (h *handover) completeIfAcked(s *slot) {
	o := s.offer
	if !h.isCurrent(o) {
		return
	}
	hasAck := false
	for id := range h.recipients(o) {
		if h.awaits(o, id) {
			return
		}
		hasAck = hasAck || slices.Contains(o.acked, id)
	}
	if o.repair {
		h.close(s)
		return
	}
	// If all recipients are down or full, none is awaited, but this may be the last copy.
	if hasAck && !h.cluster.place(s).staysHere {
		h.drop(s)
	}
}
