package core

import (
	"cmp"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/upgrade"
)

// copiesPerDigest returns the number of copies that one range digest covers, unless a bucket has
// more. One changed key makes a member read that many. Calls change a few percent of the keys
// during a bulk copy, so most larger ranges would differ.
func (z *Sizes) copiesPerDigest() int { return min(4, z.PullEntries) }

func hashText(h uint64, text string) uint64 {
	for i := range len(text) {
		h = (h ^ uint64(text[i])) * 0x100000001b3 // FNV-1a
	}
	return h
}

// needs reports whether a receiver must pull the keys with the replica sets p from a given source,
// in a pull of the given mode. The argument to names the receiver.
func needs(p *location, source, to string, mode protocol.PullMode) bool {
	if !slices.Contains(p.base, source) {
		return false
	}
	if mode == protocol.PullRefill {
		return slices.Contains(p.base, to)
	}
	if !slices.Contains(p.next, to) {
		return false
	}
	gains := !slices.Contains(p.base, to)
	setShrinks := len(p.next) < len(p.base) // see Assignment.addRanges
	return gains || setShrinks
}

// hasTokenParts reports whether this member may send ranges that begin or end within a token. An older
// cluster version does not encode their keys.
func (c *cluster) hasTokenParts() bool { return c.placement.Cluster >= upgrade.TokenParts }

// takeDigests returns this member's range digests for the next pull from src, so that the source can
// skip the ranges that are equal. They cover the first positions that src is not asked for, and the pull asks for
// no more. The result asked has these positions, for each digest.
func (r *receiver) takeDigests(f *session, src *sourceState) (digests []protocol.Digest, asked []protocol.KeyRange) {
	d := &src.diff
	sizes := &r.env.cfg.Sizes
	hasParts := r.cluster.hasTokenParts()
	reader := sumReader{cluster: r.cluster, copies: r.copies, budget: sizes.PullScan}
	isNeeded := func(p *location) bool { return needs(p, src.id, r.env.cfg.Self, f.mode) }
	// Digests beyond the end of the answer are wasted. So send about twice as many as the source's
	// last answer has reached.
	maxDigests := cmp.Or(2*d.stride, sizes.PullEntries)
	for ; len(d.unasked) > 0 && reader.budget > 0 && len(digests) < maxDigests; reader.budget-- {
		if d.unasked[0].differs {
			if r.copies.sums.isSplitting() {
				break
			}
			d.replaceFirst(reader.divide(d.unasked[0].KeyRange))
		}
		keys := d.unasked[0].KeyRange
		for _, table := range r.copies.sums.tables {
			keys = keys.Intersect(table.limit(keys.TokenRange, sizes.copiesPerDigest()).AllKeys())
		}
		digest := protocol.Digest{KeyRange: keys}
		if !hasParts {
			digest.FirstKey = protocol.Key{} // an equal sum of the whole token covers its rest too
		}
		// If the budget ends, the sum is that of no copies, so the source lists all that it has.
		own, isKnown := reader.sumWhere(digest.KeyRange, isNeeded)
		last := len(digests) - 1
		follows := last >= 0 && digests[last].End() == digest.Start()
		if last >= 0 && (!isKnown || !follows && !hasParts) {
			break // the next pull begins with it
		}
		digest.Sum = own.sum
		digest.IsDivisible = hasParts && own.copies > sizes.fewCopies()
		d.markAsked(keys)
		if follows && digests[last].Sum.IsZero() && own.copies == 0 {
			// Adjacent empty ranges share one digest, so that they do not use up maxDigests.
			digests[last].KeyRange = extend(digests[last].KeyRange, keys)
			asked[last] = extend(asked[last], keys)
		} else {
			digests = append(digests, digest)
			asked = append(asked, keys)
		}
	}
	r.env.cost += len(digests) / lookupsPerVisit
	return digests, asked
}

// extend returns the range from the start of r to the end of a later one.
func extend(r, later protocol.KeyRange) protocol.KeyRange {
	r.Last = later.Last
	r.EndKey = later.EndKey
	return r
}
