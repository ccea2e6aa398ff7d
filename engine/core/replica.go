package core

import (
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/upgrade"
)

// replica is the Paxos acceptor role. It handles Prepare, Accept and Confirm requests from owners.
type replica struct {
	env      *env
	cluster  *cluster
	copies   *copies
	receiver *receiver
	owner    *owner
	pins     *pinGate
}

// admit returns CodeOK if this member may serve request m as a replica of the slot's key.
// Otherwise it returns CodeSkewed (the two differ on the time), CodeStale (the sender's placement is too
// old), CodeMoved (this member is not a replica) or CodeReceiving (it is not ready to serve the key yet).
func (r *replica) admit(m *protocol.Message, s *slot) protocol.Code {
	// After a jump, this member's handlers and its last tick may differ. Its own copy must not fall behind for that.
	if m.From != r.env.cfg.Self && isSkewed(m.Wall, r.env.wallSeconds()) {
		return protocol.CodeSkewed // one of the two may have been suspended, which its own clocks cannot show
	}
	p := r.cluster.place(s)
	if m.Version < p.fence {
		// The sender counts quorums of outdated replica sets. A receiver may have pulled this copy
		// already, and would miss a write that was committed at the old version.
		return protocol.CodeStale
	}
	if !p.counts {
		// This member is in neither S nor S'.
		return protocol.CodeMoved
	}
	if !r.receiver.filledKey(s) {
		// The copy may lack commits and promises, so it must not count in a quorum yet.
		// The other replicas are usually a quorum without a learner. If not, the owner repeats its
		// request. A refilling member stores no commit before it has filled the key, so it pulls at once.
		// A reserved key is left alone until then, or each call would end a spool. Such a pull would also
		// pass the rate limit, although no call waits for it.
		mayPullAtOnce := p.inBase && !r.copies.isReserved(s) && r.cluster.placement.Rate <= 0
		if isRepeat(m.Body) || mayPullAtOnce {
			r.receiver.fillOne(s)
		}
		return protocol.CodeReceiving
	}
	if r.cluster.placement.NoSingles && r.cluster.placement.countsOf(s.id.Type).base == 1 {
		// Handoff skips the ranges of single-replica keys until Raft has recorded that one is
		// used. What this member stored before that would not move with the key.
		r.receiver.report(protocol.ReportSingle)
		return protocol.CodeReceiving
	}
	isPinned := len(p.base) == 1 && r.cluster.placement.pinned(s.id.Type) // the first test is cheaper
	if isPinned && !r.pins.admits(s.id.Actor().Type, m.Body) {
		// The removal of this member would lose the key without a warning.
		return protocol.CodeReceiving
	}
	return protocol.CodeOK
}

// isRepeat reports whether an owner has sent a request before.
func isRepeat(b protocol.Body) bool {
	switch b := b.(type) {
	case *protocol.Prepare:
		return b.IsRepeat
	case *protocol.Accept:
		return b.IsRepeat
	case *protocol.Confirm:
		return b.IsRepeat
	case *protocol.Probe:
		return b.IsRepeat
	}
	return false
}

// mayLearn reports whether this member is a learner of a key, and may store a commit of it. Like a
// pulled copy, that counts in no quorum. It saves the fill a difference, and the owner a repair.
// Call it only if this member is in S or S'.
func (r *replica) mayLearn(s *slot, b *protocol.Accept) bool {
	p := r.cluster.place(s)
	if p.inBase || len(r.receiver.step.bulk.leftovers) > 0 || r.receiver.filledKey(s) {
		return false
	}
	if r.copies.isReserved(s) {
		return false // the ingestion would replace the commit
	}
	// This member may not know yet which epochs its sources refuse for keys without a copy, and a late write
	// of such an epoch would bring a deleted key back. All of those epochs are from before the fence.
	cannotBeCollected := s.hasCopy() || b.Stamp.Epoch.Version >= p.fence
	return cannotBeCollected && protocol.SoundPages(b.Pages)
}

// learn is like acceptCommit, for a key that is not filled.
func (r *replica) learn(s *slot, b *protocol.Accept) protocol.Code {
	switch r.acceptCommit(s, b) {
	case protocol.CodeOK:
		return protocol.CodeStored
	case protocol.CodeNeedFull:
		return protocol.CodeNeedFull
	}
	return protocol.CodeReceiving
}

func (r *replica) prepare(m *protocol.Message, s *slot, b *protocol.Prepare) {
	r.env.observe(b.Epoch) // keep up: after tombstone GC, members refuse low epoch numbers
	ans := &protocol.Promise{Op: b.Op, Key: b.Key, Code: r.admit(m, s)}
	isDurable := false
	switch {
	case ans.Code != protocol.CodeOK:
	case b.Epoch.Less(r.copies.effective(s)): // an equal epoch is a repeated Prepare
		ans.Code = protocol.CodeRefused
	case r.mayHoldPromise(s):
		isDurable = r.copies.holdPromise(s, b.Epoch)
	default:
		r.copies.promise(s, b.Epoch)
	}
	if ans.Code == protocol.CodeOK {
		r.owner.endIfFenced(s)
		ans.Stamp = s.stamp
		if b.Have.Less(s.stamp) {
			// The owner lacks this state, which may be the last commit.
			ans.Pages = r.copies.give(s)
		}
	}
	ans.Promised = r.copies.effective(s)
	r.cluster.emit(Send{Msg: r.cluster.message(0, m.From, ans), IsEarly: isDurable})
}

// mayHoldPromise reports whether a promise for the slot's key may stay in memory; see held.go.
func (r *replica) mayHoldPromise(s *slot) bool {
	p := r.cluster.placement
	// A bulk copy reserves tokens that look empty, and a held promise could not be stored there.
	mayBeCopying := !r.cluster.place(s).inBase || p.self.Refilling
	return p.Cluster >= upgrade.HeldPromises && !mayBeCopying && !r.copies.held.isStopped
}

// accept handles an owner's request to store a commit. It verifies the page checksums, applies the
// commit and answers.
func (r *replica) accept(m *protocol.Message, s *slot, b *protocol.Accept) {
	if m.From == r.env.cfg.Self && s.act == nil && !s.isExpiring {
		// The activation has ended earlier in this Step, and has begun to offer the present copy. Nobody
		// would offer this commit.
		return
	}
	ans := &protocol.Accepted{Op: b.Op, Code: r.admit(m, s)}
	switch {
	case ans.Code == protocol.CodeOK && !protocol.SoundPages(b.Pages):
		r.env.note("corrupt page in an accept", b.Key, m.From, b.Stamp.String())
		ans.Code = protocol.CodeNeedFull // the owner's own copy may be intact
		if m.From == r.env.cfg.Self {
			// The page has crossed no network, so this member's memory is damaged.
			r.env.failCorrupt(s, "commit")
		}
	case ans.Code == protocol.CodeOK:
		ans.Code = r.acceptCommit(s, b)
		r.owner.endIfFenced(s)
	case ans.Code == protocol.CodeReceiving && r.mayLearn(s, b):
		ans.Code = r.learn(s, b)
	}
	if isCatchUp(b) || ans.Code == protocol.CodeNeedFull {
		ans.Debt = r.receiver.chargePush(protocol.PageDataOf(b))
	}
	if ans.Code != protocol.CodeOK {
		// The owner needs these to send the whole state, or to choose a higher epoch.
		ans.Key = b.Key
		ans.Promised = r.copies.effective(s)
	} else if r.ownerAwaitsAgreement(m, s) {
		agreed := &protocol.Accepted{Op: b.Op, Key: b.Key, Code: protocol.CodeAgreed}
		r.cluster.emit(Send{Msg: r.cluster.message(0, m.From, agreed), IsEarly: true})
	}
	r.cluster.send(m.From, ans)
}

// ownerAwaitsAgreement reports whether a commit needs its owner's copy, whose sync would otherwise
// begin only after that of this member; see proposer.defersOwnCopy.
func (r *replica) ownerAwaitsAgreement(m *protocol.Message, s *slot) bool {
	isDeferred := m.Cluster >= upgrade.CommitTimes && m.From != r.env.cfg.Self
	mayAck := func(id string) bool { return id != m.From && r.cluster.isReady(id) }
	return isDeferred && r.env.cfg.Durable && !r.cluster.quorum(r.cluster.place(s), W, mayAck)
}

// acceptCommit applies a commit to the copy. It refuses an epoch below the promise, and skips a
// commit that is not newer than the copy. A delta applies only if the copy's stamp is exactly
// b.Prev.
func (r *replica) acceptCommit(s *slot, b *protocol.Accept) protocol.Code {
	if b.Stamp.Epoch.Less(r.copies.effective(s)) {
		// A newer owner may have read this copy already, and would miss the write.
		return s.refusal(b.Stamp.Epoch)
	}
	if !s.stamp.Less(b.Stamp) {
		return protocol.CodeOK // the copy has this commit or a newer one
	}
	if b.Full {
		// A whole state does not depend on what the copy had before.
		r.copies.install(s, b.Stamp.Epoch, b.Stamp, slices.Clone(b.Pages))
		return protocol.CodeOK
	}
	if s.stamp != b.Prev {
		// On top of another state, the delta would produce one that the owner never had.
		return protocol.CodeNeedFull
	}
	if a := s.act; a != nil && a.stamp == b.Stamp && a.pages.IsSmall() {
		// The commit is the latest write of the local activation, so the activation already has
		// the resulting pages. A small list can be shared with it. A large list cannot, because it
		// is modified in place.
		r.copies.commit(s, b, a.pages)
	} else {
		r.copies.commit(s, b, s.pages.Merge(b.Pages, b.Removed))
	}
	return protocol.CodeOK
}

// confirm tells an owner whether its epoch still holds, so that it may answer reads. It answers
// CodeOK, and promises the epoch, unless a higher epoch has been promised.
func (r *replica) confirm(m *protocol.Message, s *slot, b *protocol.Confirm) {
	ans := &protocol.Confirmed{Op: b.Op, Key: b.Key, Code: r.admit(m, s)}
	if ans.Code == protocol.CodeOK {
		if b.Epoch.Less(r.copies.effective(s)) {
			// A newer owner may have committed writes that the read would miss.
			ans.Code = s.refusal(b.Epoch)
		} else {
			r.copies.promise(s, b.Epoch)
			r.owner.endIfFenced(s)
		}
	}
	ans.Promised = r.copies.effective(s)
	r.cluster.send(m.From, ans)
}
