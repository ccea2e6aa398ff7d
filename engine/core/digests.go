package core

import (
	"slices"

	"chainmail/ring"
)

// maxSums is the maximum number of range digests in one Pull.
const maxSums = 256

// A range digest ("sum" in identifiers) is a hash of the copies that a member holds in one bucket.
// It covers only the keys that a given receiver needs from a given source. If both compute the
// same digest, the receiver already has every entry that the source would send, even if the two
// use different placements. The source then sends no entries for the bucket, and its answer still
// counts as complete. Pages need not be hashed, because copies that differ have different epochs
// or sequence numbers. Two different sets of copies collide with probability 2^-64.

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

// needs reports whether the member to must pull the keys placed at p from source, in a pull of the
// given mode.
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

// sum returns the range digest of a bucket, starting at token from. It covers the keys that the
// member to must pull from source. If that is nearly all of the bucket, sum subtracts the rest
// from the bucket's running total, so that it reads few slots.
func (c *copies) sum(view *cluster, bucket int, from ring.Token, source, to string, mode PullMode) (sum uint64) {
	b, start := &c.slots.buckets[bucket], c.slots.leafStart(bucket, 0, 1)
	in, out, slotsIn := c.counted[:0], c.skipped[:0], 0
	b.walk(max(from, start), func(xs []keyed) bool {
		for p, run := range view.runs(xs) {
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

// sums returns the range digests to send in the next Pull to src, starting with the bucket of
// src.from. It returns nil for a refill, and for a pull that asks only for changes.
func (r *receiver) sums(f *session, src *reading) []uint64 {
	if f.mode == PullRefill || src.since > 0 && len(r.cluster.placement.Next) >= len(r.cluster.placement.Base) {
		return nil
	}
	maximum := maxSums
	if src.stride > 0 { // the last answer covered only stride buckets; more digests would be wasted
		maximum = min(maximum, src.stride+1)
	}
	var out []uint64
	slots, scan := &r.copies.slots, r.env.cfg.Sizes.PullScan
	for b, seen := slots.bucketOf(src.from), 0; b < len(slots.buckets) && len(out) < maximum && seen < scan; b++ {
		out = append(out, r.copies.sum(r.cluster, b, src.from, src.id, r.env.cfg.Self, f.mode))
		seen += slots.buckets[b].n
	}
	return out
}
