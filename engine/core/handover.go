package core

import (
	"iter"
	"maps"
	"slices"
)

// handover pushes copies to other members that should hold them, by sending offers. It does so
// before this member drops a copy that it no longer has to hold, and to repair replicas that may
// have missed commits.
type handover struct {
	env     *env
	cluster *cluster
	copies  *copies

	offers  int                     // number of open offers
	bytes   int                     // size of their copies
	offered queue[*offer]           // open offers; closed ones are removed lazily
	streams map[string]*offerStream // by recipient
	back    map[string]bool         // members that were down or refilling and may have missed commits
	// gone lists members that went down or lost their data. Their last commits may have reached
	// only a minority of the remaining replicas.
	gone     map[string]bool
	resumed  bool // this member was down or refilling, so others may lack copies that it holds
	deferred bool // a repair was under way during the running change
	// postponed lists members whose repairs were postponed. The next sweep treats them like the
	// members in back.
	postponed map[string]bool
}

func newHandover(e *env, view *cluster, store *copies) *handover {
	return &handover{
		env: e, cluster: view, copies: store,
		streams: map[string]*offerStream{}, back: map[string]bool{}, gone: map[string]bool{}, postponed: map[string]bool{},
	}
}

// resumePostponed hands the postponed repairs of replicas to the sweep that is beginning.
func (h *handover) resumePostponed() {
	maps.Copy(h.back, h.postponed)
	clear(h.postponed)
}

// done records that the repair of replicas has finished, by forgetting which members were lost or
// came back. It is called once every copy that they may have missed has been offered.
func (h *handover) done() {
	clear(h.back)
	clear(h.gone)
	h.resumed = false
}

// offer is a copy that is being handed over.
type offer struct {
	slot   *slot
	stamp  Stamp
	since  Time
	sent   Time
	queued map[string]bool // by member whose offerStream holds it: whether to send the pages
	acked  []string        // members that hold the stamp or a newer one
	repair bool            // the copy is not dropped afterwards; it goes to members that may have missed it
	to     []string        // recipients of a repair; nil: all other members of S and S'
	fence  uint64          // the key's placed.fence when the offer was made
	bytes  int             // size of the copy
}

// offerStream queues the copies that wait to be offered to one member, for a handover or a repair.
// One Offer is in flight at a time, until it is answered or times out. Without this backpressure,
// resends would fill the transfer queue of a busy member and delay its pulls.
type offerStream struct {
	pending queue[*offer] // may contain closed offers
	seq     uint64        // of the last Offer
	timeout retry         // deadline and backoff of that Offer; zero once it is answered
}

// noteOutages records which members were lost between placements old and p, and which came back or
// finished refilling, so that the next sweep repairs the copies that they affect. It compares
// MemberInfo.Marked, so it also detects an outage that began and ended in placements that this
// member skipped. A repair reads all copies, so noteOutages ignores standbys, and joining members
// before the switch stage.
//
// A repair leaves out the copies that this member keeps only for a later step, because the digests of the
// replicas do not cover them. So another one follows when the change has ended.
func (h *handover) noteOutages(old, p *Placement) {
	for _, m := range p.Members {
		o, ok := old.Member(m.ID)
		if !ok || m.Marked == o.Marked || !h.cluster.hasCounted(m.ID) {
			continue
		}
		lost := m.Down || m.Refilling
		switch {
		case m.ID == h.env.cfg.Self:
			h.resumed = !lost
		case lost:
			h.gone[m.ID] = true
		default:
			h.back[m.ID] = true
			h.gone[m.ID] = h.gone[m.ID] || !o.Down && !o.Refilling
		}
	}
	if p.Stage != Stable {
		h.deferred = h.deferred || h.repairing()
	} else if h.deferred {
		h.deferred, h.resumed = false, true
	}
}

// repairs reports whether a copy that this member keeps should be offered to other replicas,
// because they may lack it. A commit needs only a majority. The owner normally sends it to the
// remaining replicas later, but not if the owner is lost. Every holder of the copy then offers it,
// because none knows who else holds it.
func (h *handover) repairs(stamp Stamp, p *placed) bool {
	return p.counts && !stamp.IsZero() &&
		(h.owed(stamp) || slices.ContainsFunc(p.s, h.isBack) || slices.ContainsFunc(p.sn, h.isBack))
}

func (h *handover) isBack(id string) bool { return h.back[id] }

// owed reports whether any other member may lack a copy, because this member or the last writer of
// the copy was lost.
func (h *handover) owed(stamp Stamp) bool { return h.resumed || h.gone[stamp.Epoch.Member] }

// repairing reports whether members may lack copies that the sweep has not offered to them yet.
func (h *handover) repairing() bool { return len(h.back) > 0 || len(h.gone) > 0 || h.resumed }

// missed returns the replicas that may lack a copy, and so should be offered it. A nil result
// means all replicas.
func (h *handover) missed(s *slot, p *placed) (ids []string) {
	if h.owed(s.stamp) {
		return nil
	}
	for _, id := range union(p.s, p.sn) {
		if h.back[id] {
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
	o, fence := s.offer, h.cluster.place(s).fence
	// A lost member may also have lost copies that it had acknowledged.
	lost := func(id string) bool { return h.back[id] || h.gone[id] }
	if s.stamp.IsZero() || o != nil && (o.to == nil && o.stamp == s.stamp && o.fence == fence && !slices.ContainsFunc(o.acked, lost)) {
		return
	}
	if o == nil && !h.isBelow(repairHeadroom) {
		h.postpone(&offer{slot: s, repair: true, to: to})
		return
	}
	if o != nil && (o.to == nil || to == nil) {
		to = nil
	} else if o != nil {
		to = union(o.to, to)
	}
	h.open(&offer{slot: s, stamp: s.stamp, since: h.env.now, repair: true, to: to, fence: fence})
}

// isBelow reports whether more copies may be offered to other members: the number and size of the
// open offers are below the given multiple of their limits.
func (h *handover) isBelow(multiple int) bool {
	return h.offers < multiple*h.env.each(maxOffers) && h.bytes < multiple*h.env.each(maxOfferedBytes)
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

func (h *handover) startOffer(s *slot) {
	if s.offer != nil {
		return
	}
	h.open(&offer{slot: s, stamp: s.stamp, since: h.env.now, fence: h.cluster.place(s).fence})
}

// open begins to offer a copy to other members, and tracks the offer until it is closed. It
// replaces any open offer of the same slot.
func (h *handover) open(o *offer) {
	h.close(o.slot)
	o.slot.offer, o.bytes, o.queued = o, o.slot.summary.Bytes, map[string]bool{}
	h.offers++
	h.bytes += o.bytes
	h.offered.push(o)
	h.sendOffer(o.slot)
}

func (h *handover) close(s *slot) {
	if s.offer != nil {
		h.offers--
		h.bytes -= s.offer.bytes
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
		// A copy is dropped only after some acknowledgement. A full member can give one if it has the copy.
		needsAnyAck := !s.offer.repair && len(s.offer.acked) == 0
		if h.awaits(s.offer, id) || needsAnyAck && !h.cluster.isDown(id) {
			h.queueOffer(id, s.offer, false)
		}
	}
}

// recipients returns the other members that should hold the offered copy.
func (h *handover) recipients(o *offer) iter.Seq[string] {
	p := h.cluster.place(o.slot)
	ids := p.s
	if o.repair {
		ids = union(p.s, p.sn)
	}
	return func(yield func(string) bool) {
		for _, id := range ids {
			if id != h.env.cfg.Self && (o.to == nil || slices.Contains(o.to, id)) && !yield(id) {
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

// queueOffer queues a copy to be offered to a member, unless it is queued already. If pages is
// true, its pages are sent too.
func (h *handover) queueOffer(to string, o *offer, pages bool) {
	if h.streams[to] == nil {
		h.streams[to] = &offerStream{}
	}
	hadPages, isQueued := o.queued[to]
	if o.queued[to] = pages || hadPages; !isQueued {
		h.streams[to].pending.push(o)
	}
}

// flush sends the next batch of offered copies to each member that has no batch in flight.
func (h *handover) flush() {
	if len(h.streams) == 0 {
		return // most ticks have none
	}
	for _, id := range sortedKeys(h.streams) {
		h.flushStream(id)
	}
}

func (h *handover) flushStream(to string) {
	stream, sizes := h.streams[to], &h.env.cfg.Sizes
	if h.env.now < stream.timeout.at {
		return
	}
	var entries []SentCopy
	for bytes := 0; stream.pending.len() > 0 && len(entries) < sizes.OfferEntries && bytes < sizes.OfferBytes; {
		o := stream.pending.pop()
		if o.slot.offer == o && !slices.Contains(o.acked, to) {
			e := h.copies.sent(o.slot, o.queued[to])
			entries, bytes = append(entries, e), bytes+e.Size()
		}
		delete(o.queued, to)
	}
	if len(entries) == 0 {
		delete(h.streams, to)
		return
	}
	stream.seq = h.env.nextOp()
	stream.timeout.backOff(h.env.now, offerAgain, maxOfferTimeout)
	h.cluster.send(to, &Offer{Seq: stream.seq, Entries: entries})
}

// reoffer offers copies again to the members that have not acknowledged them, and closes the
// offers that are obsolete.
func (h *handover) reoffer() {
	for n := min(h.offered.len(), h.env.cfg.Sizes.Walk); n > 0; n-- {
		o := h.offered.pop()
		s := o.slot
		if s.offer != o {
			continue
		}
		if o.stamp != s.stamp || o.fence != h.cluster.place(s).fence || h.stale(o) {
			h.abandon(s)
			continue
		}
		if h.env.now-o.sent >= offerAgain {
			h.sendOffer(s)
		}
		if h.check(s); s.offer == o {
			h.offered.push(o)
		}
	}
}

// repairLimit is how long a copy is offered to replicas that may have missed it, if they do not
// acknowledge it. The repair is then abandoned, so that it does not hold up other offers.
const repairLimit = 10000 * ms

// stale reports whether an offer is obsolete: it is a repair older than repairLimit, or its copy
// was to be dropped but now belongs on this member again.
func (h *handover) stale(o *offer) bool {
	if o.repair {
		return h.env.now-o.since > repairLimit
	}
	return h.cluster.place(o.slot).stays
}

// abandon closes an obsolete offer. A repair that is still needed restarts with the current
// replica sets. If the repair timed out, the next sweep offers the copy again instead.
func (h *handover) abandon(s *slot) {
	o := s.offer
	if o == nil || !o.repair || o.stamp != s.stamp || !h.cluster.place(s).stays {
		h.close(s)
		return
	}
	if !h.stale(o) {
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
func (h *handover) answered(m *Message, b *Offered) {
	for _, a := range b.Answers {
		s := h.copies.cached(a.Key)
		if s == nil || s.offer == nil || s.stamp != a.Offer || s.offer.stamp != a.Offer {
			continue
		}
		if a.Code != CodeOK && !h.cluster.hasSpaceFor(m.From, s.summary.HasState) {
			continue
		}
		switch a.Code {
		case CodeOK:
			if s.offer.repair && s.stamp.Less(a.Stamp) && h.cluster.place(s).counts { // this copy is behind
				h.touchOwner(s)
				continue
			}
			if !slices.Contains(s.offer.acked, m.From) {
				s.offer.acked = append(s.offer.acked, m.From)
			}
			h.check(s)
		case CodeNeedFull:
			h.queueOffer(m.From, s.offer, true)
		case CodeRefused:
			h.touchOwner(s)
		}
	}
	if stream := h.streams[m.From]; stream != nil && stream.seq == b.Seq {
		stream.timeout = retry{}
		h.flushStream(m.From)
	}
}

// touchOwner asks the owner of a key to rewrite the state under a new epoch. That makes all
// replicas converge, whichever was ahead and whatever they have promised. The message may be lost,
// or the owner may not know yet that it owns the key. So the offer stays open, and each further
// answer repeats the request until the local copy changes.
func (h *handover) touchOwner(s *slot) {
	if o := h.cluster.place(s).owner; o != "" {
		h.cluster.send(o, &Ask{Request: Request{Key: s.id, Method: TouchMethod}, Deadline: h.env.now + 10*offerAgain})
	}
}

// check completes the handover or repair of a copy once every live recipient has acknowledged it.
// It then drops the copy if the current placement no longer puts it on this member. In that case
// at least one recipient must have acknowledged.
func (h *handover) check(s *slot) {
	p := h.cluster.place(s)
	o := s.offer
	if o == nil || o.stamp != s.stamp || o.fence != p.fence {
		return
	}
	some := false
	for id := range h.recipients(o) {
		if h.awaits(o, id) {
			return
		}
		some = some || slices.Contains(o.acked, id)
	}
	if o.repair {
		h.close(s)
		return
	}
	if some && !p.stays {
		h.drop(s)
	}
}
