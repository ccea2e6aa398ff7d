package simtest

import (
	"math/bits"
	"slices"

	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
)

// refused delivers a message in which pages of the keys in bent are corrupt. It checks that the
// member stores none of these pages, and does not count the sender as a finished source.
func (c *checks) refused(h *host, m protocol.Message, bent []protocol.Key) {
	done := func() (out [2]bool) {
		step, refill := h.cores[m.Shard].Progress()
		for i, p := range [...]core.FillProgress{step, refill} {
			for _, s := range p.Sources {
				out[i] = out[i] || s.Member == m.From && s.Done
			}
		}
		return out
	}
	copies := func() (out []protocol.Stamp) {
		for _, k := range bent {
			out = append(out, h.coreOf(k).Explain(k).Copy.Stamp)
		}
		return out
	}
	had, counted := copies(), done()
	run := h.run
	h.step(&core.Recv{Msg: m})
	if h.run != run {
		return
	}
	// A copy may also change because queued messages delivered an intact one.
	if has := copies(); !slices.Equal(has, had) && damaged(h, bent) {
		c.s.fail("%s took a damaged page of %v from %s: it held %v and holds %v", h.id, bent, m.From, had, has)
	}
	if kind := m.Body.Kind(); kind != protocol.KindRangesCopied && kind != protocol.KindKeyPulled {
		return
	}
	for i, is := range done() {
		if is && !counted[i] {
			c.s.fail("%s counts %s, which sent a damaged page of %v", h.id, m.From, bent)
		}
	}
}

// damaged reports whether a member holds a page of one of the keys that does not match its
// checksum.
func damaged(h *host, of []protocol.Key) bool {
	return slices.ContainsFunc(h.snapshot(), func(r protocol.StoredCopy) bool {
		return slices.Contains(of, r.Key) && spoiled(r.Pages)
	})
}

// put checks one change of a copy on a member's disk.
func (c *checks) put(h *host, p *protocol.Put, by origin, before, after protocol.StoredCopy) {
	if p.Key.Type == protocol.MarkType {
		return
	}
	purged := !p.After.Exists && !hasState(before.Pages) && before.Meta.Promised.Less(h.disk.promise(p.Key))
	if !p.After.Exists && !purged {
		c.s.trace.add(c.s.now, "%s drops %s %s", h.id, p.Key, before.Meta.Stamp)
		c.dropped(h, by, before)
		if k := c.keys[p.Key]; k != nil {
			c.promised(k)
		}
	}
	if purged {
		c.collected(h, by, before)
	}
	outside := by.placement != nil && !membership.In(by.placement.Base, h.id) && !membership.In(by.placement.Next, h.id)
	if outside && before.Meta.Stamp.IsZero() && hasState(after.Pages) {
		c.s.reach("early-copy")
	}
	c.keepsKeyDeleted(h, by, after)
	lower := after.Meta.Stamp.Less(before.Meta.Stamp)
	switch {
	case p.After.Exists && after.Meta.Promised.Less(before.Meta.Promised):
		c.s.fail("%s took its promise for %s back from %s to %s", h.id, p.Key, before.Meta.Promised, after.Meta.Promised)
	case lower && !after.Meta.Stamp.IsZero():
		c.s.fail("%s put %s of %s in the place of %s", h.id, after.Meta.Stamp, p.Key, before.Meta.Stamp)
	case after.Meta.Promised.Less(after.Meta.Stamp.Epoch):
		c.s.fail("%s holds %s with stamp %s above its promise %s", h.id, p.Key, after.Meta.Stamp, after.Meta.Promised)
	}
	if k := c.keys[p.Key]; lower && k != nil {
		if s := before.Meta.Stamp; purged && slices.Contains(c.s.log.set(p.Key), h.id) {
			// The delete was committed, even if no caller knows.
			k.newest, k.purged = higher(k.newest, s), higher(k.purged, s)
			k.purgedAt = max(k.purgedAt, by.placement.Version)
		}
		c.held(k)
	}
	if maximum := c.s.o.Cluster.Limits.State; maximum > 0 && protocol.HasLimits(p.Key) {
		own := slices.DeleteFunc(slices.Clone(after.Pages), func(p protocol.Page) bool { return protocol.IsDedupPage(p.Name) })
		if n := pageBytes(own); n > maximum {
			c.s.fail("%s stores %d bytes of %s; at most %d are allowed", h.id, n, p.Key, maximum)
		}
	}
	for _, pg := range p.Pages {
		if protocol.PageSum(pg.Name, pg.Data) != pg.Sum {
			c.s.fail("%s stores page %q of %s with a wrong checksum", h.id, pg.Name, p.Key)
		}
	}
	changed := before.Meta.Stamp != after.Meta.Stamp || p.Full || len(p.Pages)+len(p.Removed) > 0
	if changed && !after.Meta.Stamp.IsZero() {
		c.stamped(h, after)
	}
}

// dropped checks that a member drops a copy only if all live members of the key's replica set have
// it, according to the dropping member's placement. Members are exempt if they have lost their
// data since, or have dropped their own copy under a newer placement.
func (c *checks) dropped(h *host, by origin, r protocol.StoredCopy) {
	k := c.keys[r.Key]
	if r.Meta.Stamp.IsZero() || k == nil || c.s.o.Faults.Loss || by.placement == nil {
		return
	}
	e := by.drops[r.Key]
	if !slices.Contains(e.Base, h.id) && e.Stays {
		return // it discards an old copy of a key that it will receive
	}
	h.gave[r.Key] = e.Version
	for _, id := range e.Base {
		m, ok := by.placement.Member(id)
		o := c.s.host(id)
		if !ok || m.Down || m.Incarnation != o.inc || c.s.log.lostCopies(id) || o.gave[r.Key] > e.Version || !k.purged.Less(r.Meta.Stamp) {
			continue
		}
		if o.up() && o.coreOf(r.Key).Placement().Version > e.Version && !slices.Contains(o.coreOf(r.Key).Explain(r.Key).Base, id) {
			// This member has a newer placement and has left the set. It may have discarded a copy
			// that it is about to gain again.
			continue
		}
		if has := o.disk.records[r.Key].Meta; has.Stamp.Less(r.Meta.Stamp) {
			c.s.fail("%s drops %s of %s, and %s of %v holds %s", h.id, r.Meta.Stamp, r.Key, id, e.Base, has.Stamp)
		}
	}
}

// collected checks that a replica collects a tombstone only if no other one has an older copy,
// which could bring the state back.
func (c *checks) collected(h *host, by origin, tombstone protocol.StoredCopy) {
	replicas := by.drops[tombstone.Key].Base
	if c.s.o.Faults.Loss || !slices.Contains(replicas, h.id) {
		return
	}
	for _, id := range replicas {
		other := c.s.host(id)
		has, hasCopy := other.disk.records[tombstone.Key]
		isOlder := hasCopy && !has.Meta.Stamp.IsZero() && has.Meta.Stamp.Less(tombstone.Meta.Stamp)
		if isOlder && other.up() && c.s.log.knows(other) && !c.s.log.lostCopies(id) {
			c.s.fail("%s collects %s of %s, and %s of %v holds %s", h.id, tombstone.Meta.Stamp, tombstone.Key, id, replicas, has.Meta.Stamp)
		}
	}
}

// keepsKeyDeleted checks a copy that is only a promise. It overrides the promise of the collected keys, so it must
// refuse the epoch of a collected tombstone itself. Otherwise the state from before the delete could return.
func (c *checks) keepsKeyDeleted(h *host, by origin, r protocol.StoredCopy) {
	k := c.keys[r.Key]
	isOnlyPromise := r.Meta.Stamp.IsZero() && !r.Meta.Promised.IsZero()
	if c.s.o.Faults.Loss || k == nil || !isOnlyPromise || k.purged.IsZero() {
		return
	}
	if by.placement.Version < k.purgedAt {
		return // it has left the replica set without knowing, and discards the copy before it counts again
	}
	if !k.purged.Epoch.Less(r.Meta.Promised) {
		c.s.fail("%s stores only the promise %s of %s, whose tombstone %s was collected", h.id, r.Meta.Promised, r.Key, k.purged)
	}
}

// stamped checks that all copies of a key with the same stamp have the same state.
func (c *checks) stamped(h *host, r protocol.StoredCopy) {
	is := stored{digest: digest(r.Pages), gone: !hasState(r.Pages), state: stateOf(r.Pages)}
	if c.s.o.Load.Watchers > 0 {
		own := map[string][]byte{}
		for _, p := range r.Pages {
			if !protocol.IsInternal(p.Name) {
				own[p.Name] = p.Data
			}
		}
		is.own = ownSum(own)
	}
	k := stampOf{r.Key, r.Meta.Stamp}
	if was, ok := c.stamps[k]; ok && (was.digest != is.digest || was.gone != is.gone) {
		c.s.fail("two states of %s have stamp %s: %x, and at %s %x", r.Key, r.Meta.Stamp, was.digest, h.id, is.digest)
	}
	c.stamps[k] = is
	e := epochOf{r.Key, r.Meta.Stamp.Epoch}
	c.last[e] = max(c.last[e], r.Meta.Stamp.Seq)
}

func hasState(ps []protocol.Page) bool {
	return slices.ContainsFunc(ps, func(p protocol.Page) bool { return !protocol.IsDedupPage(p.Name) })
}

// stateOf returns the data of statePage, or nil.
func stateOf(ps []protocol.Page) []byte {
	for _, p := range ps {
		if p.Name == statePage {
			return p.Data
		}
	}
	return nil
}

// digest returns a hash of pages and their stamps. It uses each page's checksum in place of its
// name and data.
func digest(ps []protocol.Page) (h uint64) {
	add := func(n uint64) { h = bits.RotateLeft64((h^n)*0x9e3779b97f4a7c15, 29) }
	for i := range ps {
		s := &ps[i].Stamp
		add(uint64(ps[i].Sum)<<32 ^ s.Seq)
		add(s.Epoch.Version<<48 ^ s.Epoch.Number)
		for _, letter := range []byte(s.Epoch.Member) {
			add(uint64(letter))
		}
	}
	return h
}
