package core

import (
	"slices"

	"chainmail/ring"
)

// maxSums is the most sums in one Pull.
const maxSums = 256

// A sum is a hash of the copies that a member holds of one bucket. It covers only the keys that a
// receiver needs from a source. If the source finds the same sum as the receiver, the receiver
// already has every entry that the source would send. This holds even if the two use different
// placements. The source then sends no entries, and its answer is still complete. Copies that
// differ have different epochs or sequence numbers. Two different sets of copies have the same sum
// by chance once in 2^64 cases.

func sumCopy(s *slot, promised Epoch) uint64 {
	h := sumEpoch(mix(uint64(s.token)+1), promised)
	if !s.stamp.IsZero() {
		h = mix(sumEpoch(h, s.stamp.Epoch) ^ s.stamp.Seq)
	}
	return h
}

func sumEpoch(h uint64, e Epoch) uint64 { return sumText(mix(mix(h^e.Version)+e.Number), e.Member) }

func sumText(h uint64, text string) uint64 {
	for i := range len(text) {
		h = (h ^ uint64(text[i])) * 0x100000001b3 // FNV-1a
	}
	return h
}

// needs reports whether a member has to get the keys of an arc from a source in a pull of the given
// mode.
func needs(p *placed, source, to string, mode PullMode) bool {
	if !slices.Contains(p.s, source) {
		return false
	}
	switch mode {
	case PullRefill:
		return slices.Contains(p.s, to)
	case PullCopy:
		return !slices.Contains(p.s, to) && slices.Contains(p.coming, to)
	}
	return slices.Contains(p.coming, to) && (!slices.Contains(p.s, to) || len(p.coming) < len(p.s))
}

// sum returns the sum of a bucket's copies from a token on, for the keys that the member to has to
// get from source. It reads few slots if nearly all are needed, or nearly none.
func (c *copies) sum(bucket int, from ring.Token, source, to string, mode PullMode) (sum uint64) {
	b, start := &c.slots.buckets[bucket], c.slots.leafStart(bucket, 0, 1)
	in, out, slotsIn := c.counted[:0], c.skipped[:0], 0
	b.walk(max(from, start), func(xs []keyed) bool {
		for p, run := range c.runs(xs) {
			if needs(p, source, to, mode) {
				in, slotsIn = append(in, run), slotsIn+len(run)
			} else {
				out = append(out, run)
			}
		}
		return true
	})
	switch {
	case !c.floor.IsZero():
		for _, run := range in {
			for _, x := range run {
				sum += sumCopy(x.slot, c.effective(x.slot))
			}
		}
	case from <= start && 2*slotsIn > b.n:
		sum = b.sum - sumRuns(out)
	default:
		sum = sumRuns(in)
	}
	clear(in)
	clear(out)
	c.counted, c.skipped = in, out
	return sum
}

func sumRuns(runs [][]keyed) (sum uint64) {
	for _, run := range runs {
		for _, x := range run {
			sum += x.sum
		}
	}
	return sum
}

// sums returns the sums of the buckets that a pull begins with. It returns nil for a pull that asks
// only for changes, and for a refill.
func (r *receiver) sums(f *session, src *reading) []uint64 {
	if f.mode == PullRefill || src.since > 0 && len(r.placement.Next) >= len(r.placement.Base) {
		return nil
	}
	maximum := maxSums
	if src.stride > 0 { // where buckets differ, an answer covers few, and further sums would be wasted
		maximum = min(maximum, src.stride+1)
	}
	var out []uint64
	for b, seen := r.slots.bucketOf(src.from), 0; b < len(r.slots.buckets) && len(out) < maximum && seen < r.cfg.Sizes.PullScan; b++ {
		out = append(out, r.sum(b, src.from, src.id, r.cfg.Self, f.mode))
		seen += r.slots.buckets[b].n
	}
	return out
}
