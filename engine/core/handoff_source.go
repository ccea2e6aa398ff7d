package core

import (
	"slices"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// source sends this member's copies to the members that pull or fetch them. It does not track
// their progress.
type source struct {
	env      *env
	cluster  *cluster
	copies   *copies
	receiver *receiver

	credit  credit
	waiting []protocol.Message // CopyRanges that wait for the rate limit, oldest first; one for each sender and mode
}

const (
	// pullBytes and pullEntries limit the size of one answer to a pull, and pullScan limits the
	// number of copies visited for it. This keeps a pull from delaying the member's other messages
	// for long.
	pullBytes   = protocol.MaxTransferBytes
	pullEntries = 64
	pullScan    = 512
	// lastToken is the highest token. A scan of the ring runs from 0 to lastToken.
	lastToken = ^ring.Token(0)
)

// copyRanges queues the pull of a bulk copy. Only these wait for the rate limit, because calls may
// depend on the other pulls.
func (src *source) copyRanges(m *protocol.Message, b *protocol.CopyRanges) {
	src.waiting = slices.DeleteFunc(src.waiting, func(x protocol.Message) bool {
		return x.From == m.From && x.Body.(*protocol.CopyRanges).Mode == b.Mode // the sender has given it up
	})
	src.waiting = append(src.waiting, *m)
	src.answerWaiting()
}

// lossCheck answers a LossCheck. All earlier requests have been answered, unless they wait for the
// rate limit.
func (src *source) lossCheck(from string, b *protocol.LossCheck) {
	ans := &protocol.LossChecked{Before: b.Seq}
	for _, m := range src.waiting {
		if m.From == from {
			ans.Before = min(ans.Before, m.Body.(*protocol.CopyRanges).Seq)
		}
	}
	src.cluster.send(from, ans)
}

// answerWaiting answers the oldest queued pull of a bulk copy, if the rate limit allows. More would make
// one Step too long.
func (src *source) answerWaiting() {
	if !src.cluster.registered() {
		return
	}
	// Earn credit even if no pull waits, so that an idle shard passes it on to the others.
	hasCredit := src.credit.earn(src.cluster.placement.Rate)
	if !hasCredit || len(src.waiting) == 0 {
		return
	}
	m := src.waiting[0]
	src.waiting = slices.Delete(src.waiting, 0, 1)
	b := m.Body.(*protocol.CopyRanges)
	ans := &protocol.RangesCopied{PullID: b.PullID, Code: src.validateRangePull(&m, b.PullID)}
	if ans.Code == protocol.CodeOK {
		src.addCopies(b, ans)
		src.credit.charge(ans.Entries)
	}
	src.cluster.send(m.From, ans)
}

// diffRanges answers a pull with range digests.
func (src *source) diffRanges(m *protocol.Message, b *protocol.DiffRanges) {
	ans := &protocol.RangesDiffed{PullID: b.PullID, Code: src.validateRangePull(m, b.PullID)}
	switch {
	case ans.Code != protocol.CodeOK:
		// This lets replicas that have all lost their data stop waiting for each other; see
		// allLost.
		ans.Empty = !src.receiver.refill.hasFilled
	case !areConsecutive(b.Digests, ring.Token(b.From.At)):
		ans.Code = protocol.CodeRejected // the answer would count for tokens that it does not cover
	case !src.copies.sums.isBuilt:
		ans.Code = protocol.CodeReceiving
	default:
		src.listDifferences(m.From, b, ans)
	}
	src.cluster.send(m.From, ans)
}

// validateRangePull is like validatePull, but returns CodeReceiving while this member is refilling. An
// answer without copies would then claim that there are none.
func (src *source) validateRangePull(m *protocol.Message, id protocol.PullID) protocol.Code {
	code := src.validatePull(m, id)
	if code == protocol.CodeOK && !src.receiver.complete() {
		return protocol.CodeReceiving
	}
	return code
}

// validatePull returns CodeStale if a pull is for a step or refill that does not match the current
// placement, and otherwise CodeOK.
func (src *source) validatePull(m *protocol.Message, b protocol.PullID) protocol.Code {
	v := src.cluster.placement.Placement
	var stale bool
	switch b.Mode {
	case protocol.PullRefill:
		to, _ := v.Member(m.From)
		// A refill outlasts steps. Under a newer ring, the answer would leave out the keys that this
		// member has lost, and the receiver would still count it for them.
		stale = !to.Refilling || b.Session != m.FromInc || m.Version < v.Version
	case protocol.PullCopy:
		stale = v.Stage == protocol.Stable || b.Session != v.StepBegan
	case protocol.PullSwitch:
		// The answer fills keys, so this member must already refuse writes from before the switch
		// stage. Otherwise one could be committed after the answer, without the receiver.
		stale = v.Stage != protocol.Switch || b.Session != v.StepBegan
	}
	if stale {
		return protocol.CodeStale
	}
	return protocol.CodeOK
}

// pullKey answers the pull of a single key. An answer without a copy says that the key is absent,
// so only a member of S that has filled the key may give one.
func (src *source) pullKey(m *protocol.Message, b *protocol.PullKey) {
	ans := &protocol.KeyPulled{PullID: b.PullID, Key: b.Key, Code: src.validatePull(m, b.PullID)}
	switch s := src.copies.slot(b.Key); {
	case ans.Code != protocol.CodeOK: // the pull is stale
	case !src.cluster.place(s).inBase:
		ans.Code = protocol.CodeMoved
	case !src.receiver.filledKey(s):
		ans.Code = protocol.CodeReceiving
	default:
		ans.Entries = src.copies.floors()
		// Send even a copy that is only a promise, because the receiver must honor it.
		if s.hasCopy() {
			ans.Entries = append(ans.Entries, src.copies.sent(s, withPages))
		}
	}
	src.cluster.send(m.From, ans)
}

// addCopies adds the whole copies in the requested ranges to the answer, until that is full.
func (src *source) addCopies(b *protocol.CopyRanges, ans *protocol.RangesCopied) {
	sizes := &src.env.cfg.Sizes
	bytes := 0
	budget := sizes.PullScan
	hasSpace := func() bool {
		return bytes < min(b.MaxBytes, sizes.PullBytes) && len(ans.Entries) < sizes.PullEntries && budget > 0
	}
	for _, r := range b.Ranges[:min(len(b.Ranges), maxBulkRanges)] {
		var last ring.Token // of the last copy that was visited
		next, done := rangeWalk{
			from: startOf(r.First), to: r.Last, budget: budget,
			selects: func(*location) bool { return true }, // so that all ranges share the budget
			visit: func(e *protocol.Entry, p *location) bool {
				budget--
				last = ring.Token(e.At)
				// The ranges apply only to actor types with the replica counts that the pull names.
				isRequested := p.inBase && src.cluster.placement.countsOf(e.Key.Type) == requestedCounts(b)
				if isRequested {
					x := src.copies.listed(e)
					x.Has = true
					x.Pages = src.copies.pagesOf(e)
					ans.Entries = append(ans.Entries, x)
					bytes += x.Size()
					src.env.cost += 1 + costOfBytes(x.Size())
				}
				return hasSpace()
			},
		}.run(src.cluster, src.copies)
		ans.Next = ring.Token(next.At)
		if !done {
			// This leaves out any further copies with the same token. A bulk copy may be
			// incomplete, because the comparison that follows finds them.
			ans.Next = last + 1
		}
		if !done || !hasSpace() {
			return // the answer covers all ranges before ans.Next, so it must leave no gap
		}
	}
}

// listDifferences adds the copies of the ranges that differ to the answer for the member to,
// without their pages. That includes tombstones, which replace the states of deleted
// keys, and copies that are only a promise, which the receiver must honor.
func (src *source) listDifferences(to string, b *protocol.DiffRanges, ans *protocol.RangesDiffed) {
	if b.From == (protocol.Position{}) {
		// The first answer carries the promises that belong to no copy, before any key is filled.
		ans.Entries = src.copies.floors()
	}
	sizes := &src.env.cfg.Sizes
	isNeeded := func(p *location) bool { return needs(p, src.env.cfg.Self, to, b.Mode) }
	// Twice the receiver's budget, so that one answer can cover all its digests.
	reader := sumReader{cluster: src.cluster, copies: src.copies, budget: 2 * sizes.PullScan}
	bytes := 0
	hasSpace := func() bool { return bytes < sizes.PullBytes && len(ans.Entries) < sizes.PullEntries }
	read := func(p *location) bool {
		reader.budget-- // also for the copies that are not listed
		return isNeeded(p)
	}
	list := func(e *protocol.Entry, _ *location) bool {
		x := src.copies.listed(e)
		ans.Entries = append(ans.Entries, x)
		bytes += x.Size()
		return hasSpace()
	}
	ans.Next = b.From
	for _, d := range b.Digests {
		if reader.matches(d, isNeeded) {
			// With an equal sum, the receiver has the same promises and stamps. So the answer is
			// complete without them.
			ans.Next = startOf(d.Last + 1)
		} else {
			budget := max(reader.budget, sizes.PullEntries)
			walk := rangeWalk{from: ans.Next, to: d.Last, budget: budget, selects: read, visit: list}
			var done bool
			ans.Next, done = walk.run(src.cluster, src.copies)
			if !done {
				return
			}
			reader.budget -= seekCost
		}
		ans.Done = d.Last == lastToken
		if !hasSpace() || reader.budget <= 0 {
			return
		}
	}
}

// areConsecutive reports whether there are digests, and they cover the tokens from first on without
// a gap.
func areConsecutive(digests []protocol.Digest, first ring.Token) bool {
	for i, d := range digests {
		wrapsAround := d.Last < d.First || i > 0 && first == 0
		if d.First != first || wrapsAround {
			return false
		}
		first = d.Last + 1
	}
	return len(digests) > 0
}

// fetch answers a request for the whole copies of some keys, with as many as fit into one message.
func (src *source) fetch(m *protocol.Message, b *protocol.Fetch) {
	ans := &protocol.Fetched{Session: b.Session, Seq: b.Seq}
	bytes := 0
	for i, k := range b.Keys {
		if bytes >= src.env.cfg.Sizes.PullBytes {
			ans.Rest = b.Keys[i:]
			break
		}
		// If a key is left out, the receiver stops counting this member's earlier answers.
		if s := src.copies.slot(k); s.hasCopy() && src.receiver.filledKey(s) {
			e := src.copies.sent(s, withPages)
			bytes += e.Size()
			ans.Entries = append(ans.Entries, e)
		}
	}
	src.credit.charge(ans.Entries)
	src.cluster.send(m.From, ans)
}
