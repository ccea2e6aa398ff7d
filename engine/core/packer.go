package core

import (
	"bytes"
	"slices"
	"time"
)

// Most keys are not used most of the time. After a while without changes, the slot of such a key
// is packed. It then has its pages in one string, and shares one empty live part with all other
// packed slots. That takes less than half of the memory.

// live is what a slot has only while its key is used. Call copies.use before setting any of it.
type live struct {
	loose Pages // empty while slot.packed has the pages
	above Epoch // the promise, if that is above the stamp's epoch
	act   *activation
	offer *offer
	want  *want // a newer state that some source has and this member does not
	one   *answered
}

// packedLive is the live part of all packed slots. It stays empty.
var packedLive live

const (
	// restAfter is how long a copy must stay unchanged before it is packed.
	restAfter = 5 * time.Second
	// maxPackBytes is the size of the largest data that is packed. With more data, the unused end of
	// the memory for one large string takes about as much as is saved.
	maxPackBytes = 1 << 10
)

// use returns the live part of a slot, of which anything may then be set. The slot is packed again
// later.
func (c *copies) use(s *slot) *live {
	if !s.used && s.act == nil {
		s.used = true
		c.used.push(slotAt{s, c.env.now})
	}
	return s.own()
}

// own is use without queueing the slot for packing. An activation calls it when it begins, and use
// when it ends.
func (s *slot) own() *live {
	if s.live == &packedLive {
		s.live = &live{}
	}
	return s.live
}

// look returns the pages of a slot. They are valid only until the next call, or until the copy
// changes.
func (c *copies) look(s *slot) Pages {
	if s.packed == "" {
		return s.loose
	}
	c.looked.Data = append(c.looked.Data[:0], s.packed...)
	c.looked.Pages = c.words.unpack(c.looked.Pages[:0], s.stamp, c.looked.Data)
	return Pages{one: c.looked.Pages}
}

// lend returns the pages of a slot. The caller may retain them.
func (c *copies) lend(s *slot) []Page {
	if s.packed == "" {
		s.alone = false
		return s.loose.All()
	}
	return c.words.unpack(nil, s.stamp, []byte(s.packed))
}

// pageBuffer holds the unpacked pages of several copies, and their data.
type pageBuffer struct {
	Pages []Page
	Data  []byte
}

// lendIn is lend for a copy that is sent with others. The pages of packed copies are appended to r,
// which saves two allocations for each copy.
func (c *copies) lendIn(r *pageBuffer, s *slot) []Page {
	if s.packed == "" {
		return c.lend(s)
	}
	data, pages := len(r.Data), len(r.Pages)
	r.Data = append(r.Data, s.packed...)
	r.Pages = c.words.unpack(r.Pages, s.stamp, r.Data[data:])
	return slices.Clip(r.Pages[pages:])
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
func (l Pages) small() bool { return len(l.one) > 0 && !l.exceeds(maxPackBytes) }

// mayRest reports whether a copy can be packed, so that it needs no live part.
func mayRest(m *CopyMeta, pages []Page) bool {
	ps := Pages{one: pages}
	return len(pages) <= maxBlockPages && ps.HasState() && ps.small() && !m.Stamp.Epoch.Less(m.Promised)
}

// LargeData is the size in bytes from which the data of a decoded page has its own allocation.
// Smaller pages of one message share blocks of memory.
const LargeData = 4 << 10

// ownPages returns a copy of decoded pages that does not keep their message's blocks alive.
func ownPages(ps []Page) []Page {
	ps = append([]Page(nil), ps...)
	for i := range ps {
		if len(ps[i].Data) < LargeData {
			ps[i].Data = bytes.Clone(ps[i].Data)
		}
	}
	return ps
}

// installPulled is install for a copy from a pull. Most such keys are not used soon, so their
// copies are packed immediately.
func (c *copies) installPulled(s *slot, e *SentCopy) {
	if s.live != &packedLive || !mayRest(&e.Meta, e.Pages) {
		c.install(s, e.Meta.Promised, e.Meta.Stamp, ownPages(e.Pages))
		return
	}
	c.looked.Data = c.words.pack(c.looked.Data[:0], e.Meta.Stamp, e.Pages)
	s.stamp, s.packed = e.Meta.Stamp, string(c.looked.Data)
	c.slots.setNamed(s, true)
	c.touch(s)
	if c.env.cfg.Durable {
		c.env.put(Put{Key: s.id, Meta: s.meta(), Full: true, Pages: c.lend(s)})
	}
}

// pack puts the pages of a slot into one string, if they are small.
func (c *copies) pack(s *slot) {
	if s.loose.small() {
		c.looked.Data = c.words.pack(c.looked.Data[:0], s.stamp, s.loose.one)
		s.packed, s.loose = string(c.looked.Data), Pages{}
	}
}

// rest is the packer: it packs slots that were not used for a while.
type rest struct {
	env         *env
	copies      *copies
	receiver    *receiver
	tombstoneGC *tombstoneGC
}

func (r *rest) tick() {
	for n := min(r.copies.used.len(), r.env.cfg.Sizes.Walk); n > 0 && r.copies.used.peek().at.Add(r.env.cfg.RestAfter) <= r.env.now; n-- {
		s := r.copies.used.pop().slot
		switch {
		case s.act != nil:
			s.used = false
		case r.env.now < s.changed.Add(r.env.cfg.RestAfter):
			r.copies.used.push(slotAt{s, s.changed})
		case s.offer != nil || s.want != nil || s.one != nil && r.receiver.asks(s.one.session):
			r.copies.used.push(slotAt{s, r.env.now})
		default:
			s.used, s.one = false, nil
			r.tombstoneGC.consider(s) // it waits longer
			r.copies.pack(s)
			if s.loose.Len() == 0 && !s.stamp.Epoch.Less(s.above) {
				s.live = &packedLive
			}
			r.copies.slots.release(s)
		}
	}
}
