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
	waiting []protocol.Message // Pulls of bulk copies that wait for the rate limit, oldest first; one for each sender and mode
}

const (
	// pullBytes and pullEntries limit the size of one response to a Pull, and pullScan limits the
	// number of copies visited for it. This keeps a pull from delaying the member's other messages
	// for long.
	pullBytes   = protocol.MaxTransferBytes
	pullEntries = 256
	pullScan    = 2048
	// lastToken is the highest token. A scan of the ring runs from 0 to lastToken.
	lastToken = ^ring.Token(0)
)

// pull answers another member's request for copies. Only bulk copies wait for the rate limit,
// because calls may depend on the other pulls.
func (src *source) pull(m *protocol.Message, b *protocol.Pull) {
	if isBulk := len(b.Ranges) > 0; !isBulk {
		src.answer(m, b)
		return
	}
	sameFill := func(x protocol.Message) bool { return x.From == m.From && x.Body.(*protocol.Pull).Mode == b.Mode }
	if i := slices.IndexFunc(src.waiting, sameFill); i >= 0 {
		src.waiting[i] = *m // the earlier one has timed out
	} else {
		src.waiting = append(src.waiting, *m)
	}
	src.answerWaiting()
}

// answerWaiting answers as many of the queued pulls of bulk copies as the rate limit allows.
func (src *source) answerWaiting() {
	if !src.cluster.registered() {
		return
	}
	for {
		// Earn credit even if no pull waits, so that an idle shard passes it on to the others.
		hasCredit := src.credit.earn(src.cluster.placement.Rate)
		if !hasCredit || len(src.waiting) == 0 {
			return
		}
		m := src.waiting[0]
		src.waiting = slices.Delete(src.waiting, 0, 1)
		src.answer(&m, m.Body.(*protocol.Pull))
	}
}

// answer responds to a Pull with the copies that it asks for, in token order.
func (src *source) answer(m *protocol.Message, b *protocol.Pull) {
	ans := &protocol.Pulled{Session: b.Session, Mode: b.Mode, Seq: b.Seq, One: b.One, Key: b.Key}
	ans.Code = src.validatePull(m, b)
	switch {
	case ans.Code != protocol.CodeOK:
		// This lets replicas that have all lost their data stop waiting for each other; see
		// allLost.
		ans.Empty = !src.receiver.refill.hasFilled
	case b.One:
		src.pullOne(b, ans)
	case len(b.Ranges) > 0:
		src.pullBulk(b, ans)
		src.credit.charge(ans.Entries)
	case !areConsecutive(b.Digests, ring.Token(b.From.At)):
		ans.Code = protocol.CodeRejected // the answer would count for tokens that it does not cover
	case !src.copies.sums.isBuilt:
		ans.Code = protocol.CodeReceiving
	default:
		src.pullRange(m.From, b, ans)
	}
	src.cluster.send(m.From, ans)
}

// validatePull returns CodeOK if this member can serve a pull. It returns CodeStale if the pull is
// for a step or refill that does not match the current placement, and CodeReceiving if a range is
// requested while this member is itself still refilling.
func (src *source) validatePull(m *protocol.Message, b *protocol.Pull) protocol.Code {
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
		src.cluster.pushPlacement(m.From)
		return protocol.CodeStale
	}
	if !b.One && !src.receiver.complete() {
		// An answer without copies would claim that there are none. pullOne checks this for its
		// key.
		return protocol.CodeReceiving
	}
	return protocol.CodeOK
}

// pullOne answers the pull of a single key. An answer without a copy says that the key is absent,
// so only a member of S that has filled the key may give one.
func (src *source) pullOne(b *protocol.Pull, ans *protocol.Pulled) {
	s := src.copies.slot(b.Key)
	switch {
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
	ans.Done = true
}

// pullBulk adds the whole copies in the ranges of a Pull to the answer, until that is full.
func (src *source) pullBulk(b *protocol.Pull, ans *protocol.Pulled) {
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
			selects: func(*placed) bool { return true }, // so that all ranges share the budget
			visit: func(e *protocol.Entry, p *placed) bool {
				budget--
				last = ring.Token(e.At)
				// The ranges apply only to actor types with the replica counts that the Pull names.
				isRequested := p.inBase && src.cluster.placement.width(e.Key.Type) == requestedWidth(b)
				if isRequested {
					x := src.copies.listed(e)
					x.Has = true
					x.Pages = src.copies.pagesOf(e)
					ans.Entries = append(ans.Entries, x)
					bytes += x.Size()
				}
				return hasSpace()
			},
		}.run(src.cluster, src.copies)
		ans.Next = next
		if !done {
			// This leaves out any further copies with the same token. A bulk copy may be
			// incomplete, because the comparison that follows finds them.
			ans.Next = startOf(last + 1)
		}
		if !done || !hasSpace() {
			return // the answer covers all ranges before ans.Next, so it must leave no gap
		}
	}
}

// pullRange answers a pull with range digests from the member to. It lists the copies of the ranges
// that differ, without their pages. That includes tombstones, which replace the states of deleted
// keys, and copies that are only a promise, which the receiver must honor.
func (src *source) pullRange(to string, b *protocol.Pull, ans *protocol.Pulled) {
	if b.From == (protocol.Position{}) {
		// The first answer carries the promises that belong to no copy, before any key is filled.
		ans.Entries = src.copies.floors()
	}
	sizes := &src.env.cfg.Sizes
	isNeeded := func(p *placed) bool { return needs(p, src.env.cfg.Self, to, b.Mode) }
	// Twice the receiver's budget, so that one answer can cover all its digests.
	reader := sumReader{cluster: src.cluster, copies: src.copies, budget: 2 * sizes.PullScan}
	bytes := 0
	hasSpace := func() bool { return bytes < sizes.PullBytes && len(ans.Entries) < sizes.PullEntries }
	read := func(p *placed) bool {
		reader.budget-- // also for the copies that are not listed
		return isNeeded(p)
	}
	list := func(e *protocol.Entry, _ *placed) bool {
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
