package core

import (
	"cmp"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/ring"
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

// digests returns this member's range digests for the next pull from src, so that the source can
// skip the ranges that are equal. They cover the beginning of a part, and the pull asks for no more.
func (r *receiver) digests(f *session, src *sourceState, part diffPart) (out []protocol.Digest) {
	sizes := &r.env.cfg.Sizes
	reader := sumReader{cluster: r.cluster, copies: r.copies, budget: sizes.PullScan}
	isNeeded := func(p *location) bool { return needs(p, src.id, r.env.cfg.Self, f.mode) }
	// Digests beyond the end of the answer are wasted. So send about twice as many as the source's
	// last answer has reached.
	maxDigests := cmp.Or(2*src.diff.stride, sizes.PullEntries)
	for from := ring.Token(part.from.At); reader.budget > 0 && len(out) < maxDigests; reader.budget-- {
		tokens := protocol.TokenRange{First: from, Last: part.last}
		for _, table := range r.copies.sums.tables {
			tokens = table.limit(tokens, sizes.copiesPerDigest())
		}
		// If the budget ends, the sum is that of no copies, so the source lists all that it has.
		own, _ := reader.sumWhere(tokens, isNeeded)
		if last := len(out) - 1; last >= 0 && out[last].Sum.IsZero() && own.copies == 0 {
			// Adjacent empty ranges share one digest, so that they do not use up maxDigests.
			out[last].Last = tokens.Last
		} else {
			out = append(out, protocol.Digest{TokenRange: tokens, Sum: own.sum})
		}
		if tokens.Last == part.last {
			break
		}
		from = tokens.Last + 1
	}
	r.env.cost += len(out) / lookupsPerVisit
	return out
}
