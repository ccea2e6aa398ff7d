package core

import (
	"slices"

	"chainmail/engine/protocol"
)

// A receiver pulls a single key ahead of its range if a call waits for it. The answer has the whole
// state, so the pull is repeated only if it is lost. The call cannot wait for a LossCheck behind the
// transfers. So the receiver follows the pull with an inquiry, as an owner does: a PullKey without a
// session, which the source refuses. If the refusal arrives first, the pull or its answer was lost.

// These bound the pause before an inquiry.
const (
	singleRetryDelay    = 2 * receivingWait
	maxSingleRetryDelay = 1000 * ms
)

// singlePull identifies the pull of one key from one source.
type singlePull struct {
	key  protocol.Key
	from string
}

// openPull is a singlePull without an answer.
type openPull struct {
	retry   retry
	inquiry uint64 // Seq of the inquiries that follow it
}

// answered lists the sources that have answered a pull for a single key, so that the key can count
// as filled before its range is. If its slot is evicted, they are asked again.
type answered struct {
	session uint64 // serial of the session in which they answered
	by      []string
	until   protocol.Time // the slot is pinned until then, so that the request that waits can be repeated
}

// answered reports whether a source has answered a single-key pull for the slot's key, during the
// fill with the given serial number.
func (s *slot) answered(session uint64, source string) bool {
	return s.one != nil && s.one.session == session && slices.Contains(s.one.by, source)
}

// fillOne pulls a single key from its sources ahead of the range pulls, because a request is
// waiting for it.
func (r *receiver) fillOne(s *slot) {
	f := &r.refill
	p := r.cluster.place(s)
	if !p.inBase {
		f = &r.step
	}
	if !f.on || f.mode == protocol.PullCopy || len(f.bulk.leftovers) > 0 {
		// No answer can fill a key in the copy stage, or before the leftovers are discarded.
		return
	}
	if r.copies.isReserved(s) {
		r.copies.spool.seal() // the request is repeated until the key may be pulled
		return
	}
	// A full member that gains the key pulls it only if the step would otherwise cost the key its
	// quorum.
	if r.cluster.isFull(r.env.cfg.Self) {
		quorumNeedsIt := !p.inBase && r.cluster.neededFullReplica(s, p.owner) != ""
		if !quorumNeedsIt {
			return
		}
	}
	for _, id := range p.base {
		if id != r.env.cfg.Self && !s.answered(f.serial, id) {
			r.pullSingle(f, singlePull{s.id, id})
		}
	}
}

// pullSingle sends the pull x. If that is open already, it sends an inquiry when one is due.
func (r *receiver) pullSingle(f *session, x singlePull) {
	id := protocol.PullID{Session: f.id, Mode: f.mode, Seq: f.serial}
	open := f.singles[x]
	switch {
	case open == nil:
		if f.singles == nil {
			f.singles = map[singlePull]*openPull{}
		}
		open = &openPull{inquiry: r.env.nextOp()}
		f.singles[x] = open
	case r.env.now >= open.retry.at:
		id = protocol.PullID{Mode: f.mode, Seq: open.inquiry}
	default:
		return
	}
	open.retry.backOff(r.env.now, singleRetryDelay, maxSingleRetryDelay)
	r.cluster.send(x.from, &protocol.PullKey{PullID: id, Key: x.key})
}

// repeatIfLost sends the pull x again if it is still open when its inquiry seq is answered.
func (r *receiver) repeatIfLost(x singlePull, seq uint64) {
	for _, f := range []*session{&r.step, &r.refill} {
		if open := f.singles[x]; open != nil && open.inquiry == seq {
			delete(f.singles, x)
			r.pullSingle(f, x)
		}
	}
}

// keyPulled handles a source's answer to the pull of a single key; see fillOne.
func (r *receiver) keyPulled(from string, b *protocol.KeyPulled) {
	if b.Session == 0 {
		r.repeatIfLost(singlePull{b.Key, from}, b.Seq)
		return
	}
	f := r.sessionOf(b.PullID)
	if f == nil || b.Seq != f.serial {
		// The pull was sent by an earlier process or for other replica sets, so it proves too
		// little.
		return
	}
	delete(f.singles, singlePull{b.Key, from})
	if b.Code != protocol.CodeOK || !r.mergeCopies(f, from, b.Entries) {
		return
	}
	s := r.copies.cache.use(b.Key)
	if s.one == nil || s.one.session != f.serial { // answers of different fills must not add up
		s.one = &answered{session: f.serial}
	}
	s.one.until = r.env.now + 2*maxSingleRetryDelay
	if !slices.Contains(s.one.by, from) {
		s.one.by = append(s.one.by, from)
	}
}
