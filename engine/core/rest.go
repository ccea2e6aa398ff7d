package core

import "time"

// Most keys are not used most of the time. After a while without changes, the slot of such a key
// rests. It then has its pages in one string, and shares the rest of its live part with all other
// slots at rest. That takes less than half of the memory.

// live is what a slot has only while its key is used. Call copies.use before setting any of it.
type live struct {
	loose Pages // empty while slot.packed has the pages
	above Epoch // the promise, if that is above the stamp's epoch
	act   *activation
	offer *offer
	want  *want // a newer state that some source has and this member does not
	one   *answered
}

// resting is the live part of all slots at rest. It stays empty.
var resting live

const (
	// restAfter is how long a copy does not change before it rests.
	restAfter = 5 * time.Second
	// packMost is the size of the largest data that is packed. With more data, the unused end of
	// the memory for one large string takes about as much as is saved.
	packMost = 1 << 10
)

// use returns the live part of a slot, of which anything may then be set. The slot rests again
// later.
func (c *copies) use(s *slot) *live {
	if !s.used && s.act == nil {
		s.used = true
		c.used.push(slotAt{s, c.now})
	}
	return s.own()
}

// own is use without a rest later. An activation calls it when it begins, and use when it ends.
func (s *slot) own() *live {
	if s.live == &resting {
		s.live = &live{}
	}
	return s.live
}

// look returns the pages of a slot for somebody who does not keep them. They are valid until the
// next call, or until the copy changes.
func (c *copies) look(s *slot) Pages {
	if s.packed == "" {
		return s.loose
	}
	c.looked.data = append(c.looked.data[:0], s.packed...)
	c.looked.pages = c.words.unpack(c.looked.pages[:0], s.stamp, c.looked.data)
	return Pages{one: c.looked.pages}
}

// lend returns the pages of a slot for somebody who may keep them.
func (c *copies) lend(s *slot) []Page {
	if s.packed == "" {
		s.alone = false
		return s.loose.All()
	}
	return c.words.unpack(nil, s.stamp, []byte(s.packed))
}

// partBytes is the size of the blocks for data that lendPart makes.
const partBytes = 8 << 10

// lendPart is lend for a copy that is sent with others. The pages of packed copies share blocks of
// memory, which saves two allocations for each copy. Nobody should keep them for long, because each
// page keeps its whole block.
func (c *copies) lendPart(s *slot) []Page {
	if s.packed == "" {
		return c.lend(s)
	}
	p := &c.parts
	if cap(p.data)-len(p.data) < len(s.packed) {
		p.data = make([]byte, 0, max(partBytes, len(s.packed)))
	}
	if cap(p.pages)-len(p.pages) < blockMost {
		p.pages = make([]Page, 0, 2*blockMost)
	}
	data, pages := len(p.data), len(p.pages)
	p.data = append(p.data, s.packed...)
	p.pages = c.words.unpack(p.pages, s.stamp, p.data[data:len(p.data):len(p.data)])
	return p.pages[pages:len(p.pages):len(p.pages)]
}

// hold sets the pages of a slot. Set alone if nobody else has them.
func (c *copies) hold(s *slot, ps Pages, alone bool) {
	c.use(s).loose = ps
	s.packed, s.alone = "", alone
}

// change applies a delta to the pages of a slot, before its stamp changes.
func (c *copies) change(s *slot, changed []Page, removed []string) {
	if s.packed != "" {
		c.hold(s, Pages{one: c.lend(s)}, true)
	}
	if !s.alone || len(removed) > 0 || !s.loose.overwrite(changed) {
		c.hold(s, s.loose.merge(changed, removed), true)
	}
}

// small reports whether there are pages, and whether they are worth packing.
func (l Pages) small() bool {
	size := 0
	for i := range l.one {
		size += len(l.one[i].Name) + len(l.one[i].Data)
	}
	return len(l.one) > 0 && size <= packMost
}

// pack puts the pages of a slot into one string, if they are small.
func (c *copies) pack(s *slot) {
	if s.loose.small() {
		c.looked.data = c.words.pack(c.looked.data[:0], s.stamp, s.loose.one)
		s.packed, s.loose = string(c.looked.data), Pages{}
	}
}

// rest lets slots rest that were not used for a while.
type rest struct {
	*copies
	receiver *receiver
}

func (r *rest) tick() {
	for n := min(r.used.len(), r.cfg.Sizes.Walk); n > 0 && r.used.peek().at.Add(r.cfg.RestAfter) <= r.now; n-- {
		s := r.used.pop().slot
		switch {
		case s.act != nil:
			s.used = false
		case r.now < s.changed.Add(r.cfg.RestAfter):
			r.used.push(slotAt{s, s.changed})
		case s.offer != nil || s.want != nil || s.one != nil && r.receiver.asks(s.one.session):
			r.used.push(slotAt{s, r.now})
		default:
			s.used, s.one = false, nil
			if s.hasCopy() && !s.hasState() && !s.empty { // the forgetter waits longer
				s.empty = true
				r.empty.push(slotAt{s, s.changed})
			}
			r.pack(s)
			if s.loose.Len() == 0 && !s.stamp.Epoch.Less(s.above) {
				s.live = &resting
			}
			r.slots.release(s)
		}
	}
}
