package core

import "slices"

// Saved is the state that a member loads from its store at startup. Without a durable store, the
// *Saved is nil.
type Saved struct {
	Placement *Placement // the newest saved placement, nil if there is none
	Copies    []StoredCopy
	Stocks    []Stock // more copies, indexed by shard; may be nil. NewShards empties them
	// Each calls f(i) for every i in [0, n), possibly concurrently, and waits for all calls. It is
	// used to load shards in parallel. If Each is nil, they are loaded sequentially.
	Each func(n int, f func(i int))
}

// Stock collects the copies of one shard while the store is read. It packs each copy as it is
// added. Otherwise a member would need twice as much memory at startup as in steady state.
type Stock struct {
	words  words
	parts  [][]*slot
	packed int          // slots in all parts
	loose  []StoredCopy // copies that cannot be packed
	data   []byte       // scratch buffer
}

// Add adds a copy that was read from the given part of the store. It does not retain r.Pages or
// the page data. Parts may be read in any order. Loading is fastest if key names ascend with the
// part numbers.
func (k *Stock) Add(part int, r StoredCopy) {
	if mayRest(&r.Meta, r.Pages) {
		k.data = k.words.pack(k.data[:0], r.Meta.Stamp, r.Pages)
		for len(k.parts) <= part {
			k.parts = append(k.parts, nil)
		}
		k.packed++
		s := &slot{id: r.Key, token: tokenOf(r.Key), live: &packedLive, stamp: r.Meta.Stamp, packed: string(k.data)}
		k.parts[part] = append(k.parts[part], s)
		return
	}
	r.Pages = append([]Page(nil), r.Pages...)
	for i := range r.Pages {
		r.Pages[i].Data = append([]byte(nil), r.Pages[i].Data...)
	}
	k.loose = append(k.loose, r)
}

// All returns all saved copies, in unspecified order.
func (s *Saved) All() []StoredCopy {
	all := s.loose()
	for i := range s.Stocks {
		k := &s.Stocks[i]
		for _, x := range slices.Concat(k.parts...) {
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
	s.each(len(cores), func(i int) {
		c, k := cores[i], &Stock{}
		if s.Stocks != nil {
			k = &s.Stocks[i]
		}
		c.copies.slots.expect(k.packed + len(loose)/len(cores))
		c.loadPacked(k)
	})
	for _, r := range loose {
		if r.Key.Type != markType {
			cores[ShardOf(r.Key, len(cores))].loadLoose(r)
			continue
		}
		for _, c := range cores {
			c.receiver.loadMark(r)
		}
	}
	for _, c := range cores {
		c.handover.resumed = c.copies.slots.copies > 0
		if s.Placement != nil {
			c.adopt(s.Placement)
			c.env.keepPersists()
		}
	}
}

func (s *Saved) each(n int, f func(i int)) {
	if s.Each != nil {
		s.Each(n, f)
		return
	}
	for i := range n {
		f(i)
	}
}

func (c *Core) loadPacked(k *Stock) {
	c.copies.words = k.words
	for _, part := range k.parts {
		for _, s := range part { // a separate loop, so that the CPU cache misses overlap
			c.copies.slots.enter(s)
		}
		for _, s := range part {
			c.copies.slots.setNamed(s, true)
			c.copies.touch(s)
			c.copies.slots.list(1) // cheap, because the slots arrive in name order
		}
	}
	*k = Stock{}
}

func (c *Core) loadLoose(r StoredCopy) {
	s := c.copies.slots.add(tokenOf(r.Key), r.Key)
	c.copies.set(s, r.Meta.Promised, r.Meta.Stamp, r.Pages)
	c.copies.touch(s)
	c.copies.slots.list(1)
}
