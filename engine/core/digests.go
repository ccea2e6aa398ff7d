package core

import (
	"slices"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// copiesPerDigest returns the number of copies that one range digest covers. One changed key makes
// the source list that many entries. Calls change a few percent of the keys during a pass, so most
// larger ranges would differ.
func (z *Sizes) copiesPerDigest() int { return min(8, z.PullEntries) }

// hashCopy returns the hash of a copy's token, promise and stamp. A range digest is the sum of
// these hashes.
func (c *copies) hashCopy(e *protocol.Entry) uint64 {
	h := sumEpoch(mix(e.At+1), higher(e.Meta.Promised, c.floor))
	if !e.Meta.Stamp.IsZero() {
		h = sumStamp(h, e.Meta.Stamp)
	}
	return h
}

func sumStamp(h uint64, s protocol.Stamp) uint64 { return mix(sumEpoch(h, s.Epoch) ^ s.Seq) }

func sumEpoch(h uint64, e protocol.Epoch) uint64 {
	return sumText(mix(mix(h^e.Version)+e.Number), e.Member)
}

func sumText(h uint64, text string) uint64 {
	for i := range len(text) {
		h = (h ^ uint64(text[i])) * 0x100000001b3 // FNV-1a
	}
	return h
}

// needs reports whether a receiver must pull the keys with the replica sets p from a given source,
// in a pull of the given mode. The argument to names the receiver.
func needs(p *placed, source, to string, mode protocol.PullMode) bool {
	if !slices.Contains(p.s, source) {
		return false
	}
	if mode == protocol.PullRefill {
		return slices.Contains(p.s, to)
	}
	if !slices.Contains(p.coming, to) {
		return false
	}
	gains := !slices.Contains(p.s, to)
	setShrinks := len(p.coming) < len(p.s) // see Assignment.addRanges
	return gains || setShrinks
}

// digests hashes this member's copies for the next pull from src, so that the source can skip the
// ranges that are equal. The range digests begin at src.from, and the pull asks for no more than
// they cover.
func (r *receiver) digests(f *session, src *sourceState) (out []protocol.Digest) {
	sizes := &r.env.cfg.Sizes
	n := 0 // copies in the last range
	end := rangeWalk{
		from: src.from, to: lastToken, budget: sizes.PullScan,
		selects: func(p *placed) bool { return needs(p, src.id, r.env.cfg.Self, f.mode) },
		visit: func(e *protocol.Entry, _ *placed) bool {
			t := ring.Token(e.At)
			// Ranges are bounded by tokens, so copies with the same token must share one.
			lastIsFull := len(out) > 0 && n >= sizes.copiesPerDigest() && t != out[len(out)-1].To
			if len(out) == 0 || lastIsFull {
				out = append(out, protocol.Digest{})
				n = 0
			}
			d := &out[len(out)-1]
			d.To = t
			d.Sum += r.copies.hashCopy(e)
			n++
			// Digests beyond the end of the answer are wasted. So send about twice as many as the
			// source's last answer has reached.
			return src.stride == 0 || len(out) <= 2*src.stride
		},
	}.run(r.cluster, r.copies)
	if len(out) == 0 || out[len(out)-1].To < end {
		// This member has no copies in the rest of the scanned tokens, but the source may.
		out = append(out, protocol.Digest{To: end})
	}
	return out
}
