package core

import (
	"reflect"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// This file has the accessors that package integration/internal/simtest uses to compare a Core's state with the
// expected state.

// SharedPartsAreEmpty lets the simulator check an invariant: it reports whether the placeholder
// struct that all idle activations share (env.noWork) is still unmodified.
func (c *Core) SharedPartsAreEmpty() bool { return reflect.ValueOf(c.env.noWork).IsZero() }

// Snapshot returns all copies in token order, including tombstones and copies that hold only a
// promise.
func (c *Core) Snapshot() (out []protocol.StoredCopy) {
	c.copies.scan(protocol.ByToken, protocol.Position{}, lastAt, func(e *protocol.Entry) bool {
		out = append(out, protocol.StoredCopy{Key: e.Key, Meta: e.Meta, Pages: c.copies.pagesOf(e)})
		return true
	})
	return out
}

// SumsMatchCopies reports whether the sums of all buckets equal those of a scan of the copies,
// and their bounds include them. It checks their parts too.
func (c *Core) SumsMatchCopies() bool {
	kept := &c.copies.sums
	if kept.placement == nil {
		return true
	}
	scanned := newSums(c.cluster.placement, c.env.cfg.Sizes.BucketBits)
	ofParts := map[*part]rangeSum{}
	c.copies.scan(protocol.ByToken, protocol.Position{}, lastAt, func(e *protocol.Entry) bool {
		if !kept.covers(e.Position) {
			return true
		}
		hash := scanned.replace(ring.Token(e.At), e.Key, protocol.CopyMeta{}, e.Meta, protocol.Sum{})
		if parts := kept.table(kept.placement.countsOf(e.Key.Type)).parts[ring.Token(e.At)&^kept.mask]; parts != nil {
			p := &parts[indexOfPart(parts, e.Position)]
			ofParts[p] = rangeSum{ofParts[p].sum.Xor(hash), ofParts[p].copies + 1}
		}
		return true
	})
	matches := func(kept, exact bucket) bool {
		exact.lowest = min(exact.lowest, kept.lowest)
		exact.highest = max(exact.highest, kept.highest)
		return kept == exact
	}
	allMatch := func(kept, exact []bucket) bool { return slices.EqualFunc(kept, exact, matches) }
	for _, t := range kept.tables {
		if !slices.EqualFunc(t.groups[:], scanned.table(t.counts).groups[:], allMatch) {
			return false
		}
		for _, parts := range t.parts { // the order does not matter
			for i := range parts {
				isLeftUnsplit := parts[i].copies > kept.copiesPerPart && !kept.isSplitting()
				if parts[i].rangeSum != ofParts[&parts[i]] || isLeftUnsplit {
					return false
				}
			}
		}
	}
	return len(scanned.tables) == len(kept.tables)
}
