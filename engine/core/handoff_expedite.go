package core

import "chainmail/engine/protocol"

// expediter moves the keys that run without a call to the front of a repair. An owner finds such
// keys in its own indexes. If it has missed the commit that set a reminder, began a workflow or
// sent a durable message, then nothing happens until another replica offers it the copy. A repair
// goes in token order, so that would take longer with more data.
type expediter struct {
	due, background, pending pass
}

// maxExpeditedOffers leaves the other half of a member's open offers to the rest of the repair.
const maxExpeditedOffers = maxOffers / 2

// tick does a bounded part of the scans, as long as the owner of some key may lack its copy.
func (x *expediter) tick(h *handover) {
	if !h.hasRepairsLeft() && h.offers == 0 {
		return
	}
	if x.due.isDue(h.env.now) {
		// Leave the owners some time, so that the keys that they know cost nothing here.
		overdue := max(h.env.wallTime(), uint64(dueInterval)) - uint64(dueInterval)
		x.due.advance(h.copies, protocol.ByDueTime, overdue, dueInterval, h.expedite)
	}
	// One pass is enough for the others, because later commits come from the present owners.
	if !x.background.done {
		x.background.advance(h.copies, protocol.Background, lastAt, 0, h.expedite)
	}
	if !x.pending.done {
		x.pending.advance(h.copies, protocol.Pending, lastAt, 0, h.expedite)
	}
}

// hasRepairsLeft reports whether the running sweep, or a later one, has to repair other members.
func (h *handover) hasRepairsLeft() bool { return h.repairing() || len(h.postponed) > 0 }

// expedite offers a copy to the owner of its key ahead of other copies, if the owner may lack it.
// It reports false if the scan must try the key again later.
func (h *handover) expedite(e *protocol.Entry) bool {
	p := h.cluster.placeKey(e.Key.Token(), e.Key)
	if !p.counts || p.owner == "" || p.owner == h.env.cfg.Self {
		return true
	}
	if h.expedited >= h.env.perShard(maxExpeditedOffers) || !h.hasOfferCapacity(repairHeadroom) {
		return false
	}
	if owner := p.owner; h.hasRepairsLeft() {
		s := h.copies.slot(e.Key)
		if h.anyMayLack(s.stamp) || h.hasReturned(owner) || h.postponed[owner] {
			h.startRepair(s, []string{owner})
		}
		h.copies.unloadLarge(s)
	}
	// The offer may also be left from a scan that has ended, and wait behind many others.
	if s := h.copies.cached(e.Key); s != nil && s.offer != nil {
		h.moveToFront(s.offer)
	}
	return true
}

// moveToFront makes an open offer overtake those that are not expedited.
func (h *handover) moveToFront(o *offer) {
	if o.isExpedited {
		return
	}
	o.isExpedited = true
	h.expedited++
	for id, detail := range o.queued {
		h.streams[id].push(o, detail)
	}
}
