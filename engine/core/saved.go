package core

import "slices"

// Saved is what a store returns when a member starts. It is nil without a durable store.
type Saved struct {
	Placement *Placement // the newest saved placement, nil if there is none
	Copies    []StoredCopy
	Stocks    []Stock // further copies, by share; may be nil. NewShares empties them
}

// Stock collects the copies of one share while a store is read. It packs them immediately. Otherwise
// a member would need twice as much memory to start as to run.
type Stock struct {
	words  words
	packed queue[*slot]
	loose  []StoredCopy // those that cannot rest
	data   []byte       // reused
}

// Add adds a copy. It keeps neither the list of its pages nor their data.
func (k *Stock) Add(r StoredCopy) {
	if ps := NewPages(r.Pages); ps.hasState() && ps.small() && !r.Meta.Stamp.Epoch.Less(r.Meta.Promised) {
		k.data = k.words.pack(k.data[:0], r.Meta.Stamp, r.Pages)
		k.packed.push(&slot{id: r.Key, token: tokenOf(r.Key), live: &resting, stamp: r.Meta.Stamp, packed: string(k.data)})
		return
	}
	r.Pages = append([]Page(nil), r.Pages...)
	for i := range r.Pages {
		r.Pages[i].Data = append([]byte(nil), r.Pages[i].Data...)
	}
	k.loose = append(k.loose, r)
}

// All returns all copies, in no order.
func (s *Saved) All() []StoredCopy {
	all := s.loose()
	for i := range s.Stocks {
		k := &s.Stocks[i]
		for _, x := range slices.Concat(k.packed.blocks...) {
			all = append(all, StoredCopy{x.id, x.meta(), k.words.unpack(nil, x.stamp, []byte(x.packed))})
		}
	}
	return all
}

func (s *Saved) loose() []StoredCopy {
	all := slices.Clip(s.Copies)
	for i := range s.Stocks {
		all = append(all, s.Stocks[i].loose...)
	}
	return all
}

// load distributes the saved copies over the cores. Then each core adopts the saved placement.
func (s *Saved) load(cores []*Core) {
	loose := s.loose()
	for i, c := range cores {
		k := &Stock{}
		if s.Stocks != nil {
			k = &s.Stocks[i]
		}
		c.slots.expect(k.packed.len() + len(loose)/len(cores))
		c.loadPacked(k)
	}
	for _, r := range loose {
		if r.Key.Type != markType {
			cores[ShareOf(r.Key, len(cores))].loadLoose(r)
			continue
		}
		for _, c := range cores {
			c.receiver.loadMark(r)
		}
	}
	for _, c := range cores {
		c.handover.resumed = c.slots.copies > 0
		if s.Placement != nil {
			c.adopt(s.Placement)
			c.keepPersists()
		}
	}
}

func (c *Core) loadPacked(k *Stock) {
	for c.words = k.words; k.packed.len() > 0; {
		s := k.packed.pop()
		c.slots.enter(s)
		c.slots.setNamed(s, true)
		c.touch(s)
		c.slots.list(1) // in the order of names it takes little time
	}
	*k = Stock{}
}

func (c *Core) loadLoose(r StoredCopy) {
	s := c.slots.add(tokenOf(r.Key), r.Key)
	c.set(s, r.Meta.Promised, r.Meta.Stamp, r.Pages)
	c.touch(s)
	c.slots.list(1)
}
