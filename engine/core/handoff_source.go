package core

import (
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
	waiting []*bulkAnswer // oldest first; one for each sender and mode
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

// diffRanges answers a pull with range digests.
func (src *source) diffRanges(m *protocol.Message, b *protocol.DiffRanges) {
	ans := &protocol.RangesDiffed{PullID: b.PullID, Code: src.validateRangePull(m, b.PullID)}
	switch {
	case ans.Code != protocol.CodeOK:
		// This lets replicas that have all lost their data stop waiting for each other; see
		// allLost.
		ans.Empty = !src.receiver.refill.hasFilled
	case len(b.Digests) == 0 || !areAscending(b.Digests) || !b.Digests[0].Contains(b.From):
		ans.Code = protocol.CodeRejected // the answer would count for keys that it does not cover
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
	reader := sumReader{cluster: src.cluster, copies: src.copies, budget: 2 * sizes.PullScan, digests: b.Digests}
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
	for i, d := range b.Digests {
		switch {
		case reader.matches(d, isNeeded):
			// With an equal sum, the receiver has the same promises and stamps. So the answer is
			// complete without them.
		case d.IsDivisible && src.cluster.hasTokenParts():
			// The receiver may know a newer cluster version than this member. If the answer were encoded
			// without Unlisted, it would claim that the range is equal.
			ans.Unlisted = append(ans.Unlisted, i)
		default:
			budget := max(reader.budget, sizes.PullEntries)
			walk := rangeWalk{from: d.From(b.From).Start(), to: d.Last, endKey: d.EndKey, budget: budget, selects: read, visit: list}
			if next, done := walk.run(src.cluster, src.copies); !done {
				ans.Next = next
				return
			}
			reader.budget -= seekCost
		}
		ans.Next = d.End()
		ans.Done = d.EndsRing()
		if !hasSpace() || reader.budget <= 0 {
			return
		}
	}
}

// areAscending reports whether each digest has some positions, and follows the previous one. Ranges that overlap
// would make the work for a message unbounded.
func areAscending(digests []protocol.Digest) bool {
	for i, d := range digests {
		if d.IsEmpty() || i > 0 && !digests[i-1].EndsBefore(d.Start()) {
			return false
		}
	}
	return true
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
	ans.Debt = src.credit.charge(ans.Entries)
	src.cluster.send(m.From, ans)
}
