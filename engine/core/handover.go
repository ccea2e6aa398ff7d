package core

import (
	"iter"
	"maps"
	"slices"
)

// handover offers copies to other members that should hold them. These are copies that this member
// need not hold, and copies that the others may have missed.
type handover struct {
	*copies
	offered queue[*offer]          // open offers, and some that have ended
	batches map[string]*offerBatch // offers to be sent, by member
	back    map[string]bool        // members that were lost and are back; they may have missed commits
	// gone lists members that were lost. Perhaps only a minority of the rest holds their last
	// commits.
	gone    map[string]bool
	resumed bool // this member was lost and is back: others may lack what it holds
	// mute lists members that did not take offers in time. The next walk treats them like those in
	// back.
	mute map[string]bool
}

func newHandover(c *copies) *handover {
	return &handover{copies: c, batches: map[string]*offerBatch{}, back: map[string]bool{}, gone: map[string]bool{}, mute: map[string]bool{}}
}

// remind is called when a walk begins. It has copies offered again to the members that did not take
// them in time.
func (h *handover) remind() {
	maps.Copy(h.back, h.mute)
	clear(h.mute)
}

// done forgets which members were lost, because all that they may have missed has been offered.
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
	acked  []string // members that hold the stamp or a newer one
	repair bool     // the copy stays here, and goes to members that may have missed it
	to     []string // the members that a repair is for; nil: all others of S and S'
	fence  uint64   // the key's fence when the offer was made
	reason string   // the last answer, with the member that gave it
}

type offerBatch struct {
	entries []SentCopy
	buf     pageBuffer
	bytes   int
}

// returned notes the members that were lost since the placement before, and those that are back or
// have filled what they lost. It compares their marks, so it also notices a loss in a placement
// that was not seen here. The walk that follows repairs copies accordingly.
func (h *handover) returned(old, p *Placement) {
	for _, m := range p.Members {
		o, ok := old.Member(m.ID)
		if !ok || m.Marked == o.Marked {
			continue
		}
		lost := m.Down || m.Refilling
		switch {
		case m.ID == h.cfg.Self:
			h.resumed = !lost
		case lost:
			h.gone[m.ID] = true
		default:
			h.back[m.ID] = true
			h.gone[m.ID] = h.gone[m.ID] || !o.Down && !o.Refilling
		}
	}
}

// repairs reports whether others may lack a copy that stays here. A commit needs only a majority.
// Its owner then brings it to the others, unless the owner is lost. Every member that holds the
// copy offers it, because none knows which others hold it.
func (h *handover) repairs(s *slot, p *placed) bool {
	return p.stays && !s.stamp.IsZero() &&
		(h.owed(s) || slices.ContainsFunc(p.s, h.isBack) || slices.ContainsFunc(p.sn, h.isBack))
}

func (h *handover) isBack(id string) bool { return h.back[id] }

// owed reports whether any other member may lack a copy, because this member or the last writer of
// the copy was lost.
func (h *handover) owed(s *slot) bool { return h.resumed || h.gone[s.stamp.Epoch.Member] }

// repairing reports whether members may lack copies that the walk has not offered to them yet.
func (h *handover) repairing() bool { return len(h.back) > 0 || len(h.gone) > 0 || h.resumed }

// missed returns the members that may lack a copy, or nil for all.
func (h *handover) missed(s *slot, p *placed) (ids []string) {
	if h.owed(s) {
		return nil
	}
	for _, id := range union(p.s, p.sn) {
		if h.back[id] {
			ids = append(ids, id)
		}
	}
	return ids
}

// startRepair offers a copy to some other members of S and S', or to all if to is nil. It replaces
// an open offer and includes that offer's members. If the open offer already covers everything, it
// stays.
func (h *handover) startRepair(s *slot, to []string) {
	o, fence := s.offer, h.place(s).fence
	// A lost member may also have lost copies that it had acknowledged.
	lost := func(id string) bool { return h.back[id] || h.gone[id] }
	if s.stamp.IsZero() || o != nil && (o.to == nil && o.stamp == s.stamp && o.fence == fence && !slices.ContainsFunc(o.acked, lost)) {
		return
	}
	if o != nil && (o.to == nil || to == nil) {
		to = nil
	} else if o != nil {
		to = union(o.to, to)
	}
	h.open(&offer{slot: s, stamp: s.stamp, since: h.now, repair: true, to: to, fence: fence})
}

func (h *handover) startOffer(s *slot) {
	if s.offer != nil {
		return
	}
	h.open(&offer{slot: s, stamp: s.stamp, since: h.now, fence: h.place(s).fence})
}

// open begins an offer. It replaces the offer that the slot has.
func (h *handover) open(o *offer) {
	h.closeOffer(o.slot)
	h.use(o.slot).offer = o
	h.slots.offers++
	h.offered.push(o)
	h.sendOffer(o.slot)
}

// sendOffer offers a copy to the members that have not confirmed that they hold it.
func (h *handover) sendOffer(s *slot) {
	s.offer.sent = h.now
	for id := range h.takers(s) {
		if !h.isDown(id) && !slices.Contains(s.offer.acked, id) {
			h.queueOffer(id, s, false)
		}
	}
}

// takers returns the other members that should hold the offered copy.
func (h *handover) takers(s *slot) iter.Seq[string] {
	p, o := h.place(s), s.offer
	ids := p.s
	if o.repair {
		ids = union(p.s, p.sn)
	}
	return func(yield func(string) bool) {
		for _, id := range ids {
			if id != h.cfg.Self && (o.to == nil || slices.Contains(o.to, id)) && !yield(id) {
				return
			}
		}
	}
}

func (h *handover) queueOffer(to string, s *slot, pages bool) {
	b := h.batches[to]
	if b == nil {
		b = &offerBatch{}
		h.batches[to] = b
	}
	e := h.entry(&b.buf, s, pages)
	b.entries = append(b.entries, e)
	b.bytes += e.Size()
	if len(b.entries) >= h.cfg.Sizes.OfferEntries || b.bytes >= h.cfg.Sizes.OfferBytes {
		delete(h.batches, to)
		h.send(to, &Offer{Seq: h.nextOp(), Entries: b.entries})
	}
}

func (h *handover) flush() {
	if len(h.batches) == 0 {
		return // most ticks have none
	}
	for _, id := range sortedKeys(h.batches) {
		h.send(id, &Offer{Seq: h.nextOp(), Entries: h.batches[id].entries})
	}
	clear(h.batches)
}

// reoffer repeats offers that were not answered, and ends those that no longer apply.
func (h *handover) reoffer() {
	for n := min(h.offered.len(), h.cfg.Sizes.Walk); n > 0; n-- {
		o := h.offered.pop()
		s := o.slot
		if s.offer != o {
			continue
		}
		if o.stamp != s.stamp || o.fence != h.place(s).fence || h.stale(o) {
			h.abandon(s)
			continue
		}
		if h.now-o.sent >= offerAgain {
			h.sendOffer(s)
		}
		if h.check(s); s.offer == o {
			h.offered.push(o)
		}
	}
}

// repairLimit is how long a repair is offered to members that do not take it. Then it ends, because
// other offers wait for their turn.
const repairLimit = 10000 * ms

// stale reports whether an offer has lost its reason: a repair has taken too long, or a copy that
// was to be dropped stays here now.
func (h *handover) stale(o *offer) bool {
	if o.repair {
		return h.now-o.since > repairLimit
	}
	return h.place(o.slot).stays
}

// abandon ends an offer that no longer applies. A repair goes on with the present replica sets. If
// it has taken too long, the next walk offers the copy again.
func (h *handover) abandon(s *slot) {
	o := s.offer
	if o == nil || !o.repair || o.stamp != s.stamp || !h.place(s).stays {
		h.closeOffer(s)
		return
	}
	if !h.stale(o) {
		h.closeOffer(s)
		h.startRepair(s, nil)
		return
	}
	for id := range h.takers(s) {
		if !h.isDown(id) && !slices.Contains(o.acked, id) {
			h.mute[id] = true
		}
	}
	h.closeOffer(s)
}

// answered counts the members that hold an offered copy. It ignores answers about an older stamp.
func (h *handover) answered(m *Message, b *Offered) {
	for _, a := range b.Answers {
		s := h.slots.find(a.Key)
		if s == nil || s.offer == nil || s.stamp != a.Offer || s.offer.stamp != a.Offer {
			continue
		}
		s.offer.reason = m.From + " (" + a.Code.String() + ")"
		switch a.Code {
		case CodeOK:
			if s.offer.repair && s.stamp.Less(a.Stamp) && h.place(s).counts { // this copy is behind
				h.touchOwner(s)
				continue
			}
			if !slices.Contains(s.offer.acked, m.From) {
				s.offer.acked = append(s.offer.acked, m.From)
			}
			h.check(s)
		case CodeNeedFull:
			h.queueOffer(m.From, s, true)
		case CodeRefused:
			h.touchOwner(s)
		}
	}
}

// touchOwner asks the owner of a key to write once under a new epoch. Then all replicas hold the
// same state, whichever of them was ahead and whatever was promised meanwhile. The message may be
// lost, or the owner may not know yet that it is the owner. So the offer stays open, and each
// answer to it touches the owner again until the copy has changed.
func (h *handover) touchOwner(s *slot) {
	if o := h.place(s).owner; o != "" {
		h.send(o, &Ask{Request: Request{Key: s.id, Method: TouchMethod}, Deadline: h.now + 10*offerAgain})
	}
}

// check ends an offer once every live member that should hold the copy has it. It then drops the
// copy, unless the copy stays here. To drop it, at least one member must have confirmed. check uses
// the present placement.
func (h *handover) check(s *slot) {
	p := h.place(s)
	o := s.offer
	if o == nil || o.stamp != s.stamp || o.fence != p.fence {
		return
	}
	some := false
	for id := range h.takers(s) {
		if !h.isDown(id) && !slices.Contains(o.acked, id) {
			return
		}
		some = some || slices.Contains(o.acked, id)
	}
	if o.repair {
		h.closeOffer(s)
		return
	}
	if some && !p.stays {
		h.closeOffer(s)
		h.drop(s)
	}
}
