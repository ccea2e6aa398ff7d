package scan

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/binary"
	"math"
	"slices"
	"sort"

	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/binenc"
	"chainmail/internal/snapshot"
	"chainmail/ring"
)

// bucketPlan says how the keys of a bucket are read.
type bucketPlan struct {
	bucket      snapshot.Bucket
	isDisputed  bool        // its keys are decided one by one
	isUnchanged bool        // the base snapshot has its keys
	listsRuns   bool        // members send one copy in place of each run; see rangeCopy.IsRun
	sources     []bucketSum // the confirmed sums, each with a member that has it; nil if isUnchanged
	// fingerprint is nil unless the page has exactly the copies of the confirmed sums. If isUnchanged, it
	// belongs to the query, and must not be written to.
	fingerprint *snapshot.Fingerprint
}

func (p *bucketPlan) isSource(member string, group int) bool {
	return slices.ContainsFunc(p.sources, func(x bucketSum) bool { return x.member == member && x.group == group })
}

// bucketSum is a member's sum of one group in a bucket; see core.BucketSum.
type bucketSum struct {
	member string
	group  int
	copies int
	sum    protocol.Sum
}

// compareSums asks all members for the sums of their next buckets, and plans how to read them.
func (s *snapshotRead) compareSums(ctx context.Context) error {
	ids, err := s.askForSums(ctx)
	if err != nil {
		return err
	}
	p := newPlanner(s, ids)
	for bucket, ok := p.advance(); ok && s.endsAfter(bucket.Start()); bucket, ok = p.advance() {
		plan := p.plan(bucket)
		if plan != nil {
			plan.listsRuns = s.mayListRuns(bucket, p.held)
			s.buckets = append(s.buckets, plan)
		}
		// A bucket of other types has no plan, but is read with its neighbours; see rangesOf.
		if plan == nil || !plan.isUnchanged {
			s.chargeWindows(bucket, p.held)
		}
	}
	return nil
}

// chargeWindows counts a bucket that is to be read, and ends the page with its tokens if a member's window is full.
func (s *snapshotRead) chargeWindows(bucket snapshot.Bucket, held []bucketSum) {
	for _, x := range held {
		list := &s.attempt.answers[x.member].buckets
		list.window -= x.copies
		if x.copies > 0 && list.window <= 0 { // a member that sends no counts has sent only its window
			s.endAt(endOf(bucket.Tokens().Last))
		}
	}
}

// planner merges the sums of the members, and plans one bucket after the other. A snapshot has
// up to 262,144, so it reuses its memory and its last confirmation.
type planner struct {
	attempt *listAttempt
	ends    []ring.Token           // see rangeEnds
	known   []snapshot.Fingerprint // of the buckets that are not planned yet
	members []string               // the best source first
	lists   [][]groupSum           // for each of them, the sums that are not planned yet

	held    []bucketSum // of the current bucket, by group and then in the order of members
	sources []bucketSum

	// The members in quorum have confirmed a sum of its group. They can do so in all buckets up to quorumEnd.
	quorum    []bucketSum
	quorumEnd ring.Token
}

func newPlanner(s *snapshotRead, ids []string) *planner {
	rank := func(id string) string {
		if id == s.scanner.ID {
			return "" // it is the best source, because its copies need not cross the network
		}
		return id
	}
	p := &planner{attempt: s.attempt, ends: s.attempt.rangeEnds(), known: s.query.Known}
	p.members = slices.SortedFunc(slices.Values(ids), func(a, b string) int { return cmp.Compare(rank(a), rank(b)) })
	for _, id := range p.members {
		p.lists = append(p.lists, s.attempt.answers[id].buckets.sums)
	}
	return p
}

// advance moves to the next bucket in which some member has copies, and reports whether there is one.
func (p *planner) advance() (bucket snapshot.Bucket, ok bool) {
	bucket = math.MaxUint32
	for _, sums := range p.lists {
		if len(sums) > 0 {
			bucket = min(bucket, sums[0].Bucket)
		}
	}
	p.held = p.held[:0]
	for i := range p.lists {
		for ; len(p.lists[i]) > 0 && p.lists[i][0].Bucket == bucket; p.lists[i] = p.lists[i][1:] {
			x := &p.lists[i][0]
			p.held = append(p.held, bucketSum{member: p.members[i], group: x.Group, copies: int(x.copies), sum: x.Sum})
		}
	}
	slices.SortStableFunc(p.held, func(a, b bucketSum) int { return cmp.Compare(a.group, b.group) })
	return bucket, len(p.held) > 0
}

// plan returns the plan of the current bucket, or nil if it has only types that are not saved.
func (p *planner) plan(bucket snapshot.Bucket) *bucketPlan {
	if p.held[len(p.held)-1].group == core.NoGroup {
		return nil
	}
	plan := &bucketPlan{bucket: bucket}
	p.sources = p.sources[:0]
	for rest := p.held; len(rest) > 0; {
		n := 1
		for n < len(rest) && rest[n].group == rest[0].group {
			n++
		}
		if rest[0].group != core.NoGroup && !p.addSources(bucket.Tokens(), rest[:n]) {
			plan.isDisputed = true
		}
		rest = rest[n:]
	}
	if plan.isDisputed {
		return plan
	}
	hash := fingerprintOf(p.sources)
	if known := p.knownOf(bucket); known != nil && known.Hash == hash {
		plan.isUnchanged = true
		plan.fingerprint = known
		return plan
	}
	plan.sources = slices.Clone(p.sources)
	plan.fingerprint = &snapshot.Fingerprint{Bucket: bucket, Hash: hash}
	return plan
}

// addSources adds the sources of one group in a bucket. It reports false if no sum is confirmed.
func (p *planner) addSources(bucket protocol.TokenRange, held []bucketSum) bool {
	if p.isQuorum(bucket, held) {
		p.sources = append(p.sources, held[0])
		return true
	}
	c := p.attempt
	typ := c.types[held[0].group]
	if c.placement.Count(typ) == membership.Pinned {
		// Each member has the only copies of its keys, and all have answered.
		p.sources = append(p.sources, held...)
		return true
	}
	i := slices.IndexFunc(held, func(x bucketSum) bool { return c.confirms(typ, bucket, p.ends, held, x.sum) })
	if i < 0 {
		// If the zero sum has a majority, the group is empty, and the copies in held are stale or uncommitted.
		return c.confirms(typ, bucket, p.ends, held, protocol.Sum{})
	}
	p.sources = append(p.sources, held[i])
	if isUnanimous(held) {
		p.quorum = append(p.quorum[:0], held...)
		p.quorumEnd = math.MaxUint64
		if next, _ := slices.BinarySearch(p.ends, bucket.Last); next < len(p.ends) {
			p.quorumEnd = p.ends[next]
		}
	}
	return true
}

// isQuorum reports whether the members in held agree, and are known to be majorities for a bucket.
func (p *planner) isQuorum(bucket protocol.TokenRange, held []bucketSum) bool {
	isSame := func(a, b bucketSum) bool { return a.member == b.member && a.group == b.group }
	return bucket.Last <= p.quorumEnd && slices.EqualFunc(held, p.quorum, isSame) && isUnanimous(held)
}

// isUnanimous reports whether exactly the members in held have one sum. The others have the zero sum.
func isUnanimous(held []bucketSum) bool {
	return !held[0].sum.IsZero() && !slices.ContainsFunc(held, func(x bucketSum) bool { return x.sum != held[0].sum })
}

// knownOf returns the base's fingerprint of a bucket. It is nil if there is none, or a key may have expired.
func (p *planner) knownOf(bucket snapshot.Bucket) *snapshot.Fingerprint {
	for len(p.known) > 0 && p.known[0].Bucket < bucket {
		p.known = p.known[1:]
	}
	if len(p.known) == 0 || p.known[0].Bucket != bucket {
		return nil
	}
	known := &p.known[0]
	if known.Expires != 0 && due.Wall(known.Expires) <= p.attempt.now {
		return nil
	}
	return known
}

// fingerprintOf combines the sums of a bucket's groups, so the result depends neither on the ring
// nor on replica counts. It is hashed because sums must not leave the members: whoever knows many
// can compute a set of copies whose hashes cancel out.
func fingerprintOf(sources []bucketSum) [16]byte {
	total := totalOf(sources)
	b := make([]byte, 0, 2*binary.MaxVarintLen64)
	hash := sha256.Sum256(binenc.AppendNumber(binenc.AppendNumber(b, total[0]), total[1]))
	return [16]byte(hash[:])
}

func totalOf(sources []bucketSum) (total protocol.Sum) {
	for _, x := range sources {
		total = total.Xor(x.sum)
	}
	return total
}

// planOf returns the plan of a bucket, or nil if it has no copies.
func (s *snapshotRead) planOf(b snapshot.Bucket) *bucketPlan {
	i, found := sort.Find(len(s.buckets), func(i int) int { return cmp.Compare(b, s.buckets[i].bucket) })
	if !found {
		return nil
	}
	return s.buckets[i]
}

// rangeEnds returns the sorted tokens after which the replica sets may change.
func (c *listAttempt) rangeEnds() (ends []ring.Token) {
	for _, a := range slices.Concat(c.base.Arcs(), c.next.Arcs()) {
		ends = append(ends, a.Hi)
	}
	slices.Sort(ends)
	return slices.Compact(ends)
}

// confirms reports whether the complete members that have the given sum of a bucket form majorities
// for all its tokens. A member that is not in held has the zero sum. ends is a result of rangeEnds.
//
// Neighbouring ranges mostly share all replicas but one. So the end of a range rarely keeps its
// bucket from being confirmed.
func (c *listAttempt) confirms(typ string, bucket protocol.TokenRange, ends []ring.Token, held []bucketSum,
	sum protocol.Sum,
) bool {
	agrees := func(id string, gains bool) bool {
		var own protocol.Sum
		if i := slices.IndexFunc(held, func(x bucketSum) bool { return x.member == id }); i >= 0 {
			own = held[i].sum
		}
		return own == sum && c.countsInQuorum(id, gains)
	}
	for i, _ := slices.BinarySearch(ends, bucket.First); i < len(ends) && ends[i] < bucket.Last; i++ {
		if !majority(c.replicaSetsAt(typ, ends[i]), agrees) {
			return false
		}
	}
	return majority(c.replicaSetsAt(typ, bucket.Last), agrees)
}
