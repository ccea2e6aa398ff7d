package core

import (
	"slices"

	"chainmail/engine/protocol"
)

const (
	// Expired keys are invisible, so their deletes must not take the processors from calls. A shard
	// may begin one delete in each expiryInterval. At three times that rate, the p99 of calls was
	// four times as high (row expiry/p99).
	expiryInterval = 80 * ms
	// Each key that a shard creates allows deletesPerCreation more. So a backlog of expired keys
	// shrinks at any load.
	deletesPerCreation = 2
	maxExpiryBurst     = 64
	// deleteTimeout is the time after which a delete is left to an activation, which can resend.
	deleteTimeout = 2000 * ms
)

// expiry deletes expired keys without an activation. A delete is an ordinary write: a quorum
// promises a new epoch, and then accepts a tombstone. So a member with a slower clock cannot bring
// the key back. The deletes of one tick share their frames and their writes to the disk.
//
// It handles only the common case, in which all answers agree. Otherwise it starts an activation.
type expiry struct {
	env     *env
	cluster *cluster
	copies  *copies
	owner   *owner

	byOp  map[uint64]*deletion
	order queue[*deletion] // by the time at which they began; some have ended

	tokens     int // deletes that may begin now, with or without an activation
	nextRefill protocol.Time
	deleted    uint64
}

// deletion tracks the Prepare and the Accept that delete one expired key. It pins its slot.
type deletion struct {
	slot      *slot
	op        uint64
	began     protocol.Time
	fence     uint64 // of the replica sets whose answers count
	epoch     protocol.Epoch
	expired   protocol.Stamp // of the state that has expired
	tombstone protocol.Stamp // zero until a quorum has promised
	acked     []string       // the members that have promised, and then those that have accepted
}

// tick refills the token bucket, and ends the deletes that have timed out.
func (x *expiry) tick() {
	if x.env.now >= x.nextRefill {
		x.nextRefill = x.env.now + expiryInterval
		x.tokens++
	}
	x.tokens = min(x.tokens+deletesPerCreation*x.owner.takeCreations(), maxExpiryBurst)
	for x.order.len() > 0 {
		d := x.order.peek()
		if x.byOp[d.op] == d {
			if x.env.now-d.began < deleteTimeout {
				return
			}
			x.leaveToActivation(d)
		}
		x.order.pop()
	}
}

// hasExpired checks the pages of a key, because a renewal leaves its index entry at the earlier time.
func (x *expiry) hasExpired(pages protocol.Pages) bool {
	at := protocol.ExpiryTime(pages)
	return at != 0 && at <= x.env.wallTime()
}

// needsNoHandler reports whether a copy has expired, and its delete involves nothing else.
func (x *expiry) needsNoHandler(s *slot) bool {
	hasOtherWork := !s.summary.OnlyExpires || s.summary.Background ||
		s.pages.HasPrefix(protocol.MessagePrefix) || s.pages.HasPrefix(protocol.OutcomePrefix) ||
		s.pages.HasPrefix(protocol.TokenPage)
	for term := range s.pages.Under(protocol.TermPrefix, "") {
		hasOtherWork = hasOtherWork || len(term.Data) > 0 // it has claimed a unique value
	}
	return x.hasExpired(s.pages) && !hasOtherWork
}

// tryDelete begins to delete a key that this member owns. It reports false if that needs an
// activation.
func (x *expiry) tryDelete(k protocol.Key) bool {
	if !x.env.configOf(k.Type).HasPlainExpiry {
		return false
	}
	s := x.copies.slot(k)
	if s.isExpiring {
		return true
	}
	if s.act != nil || !x.needsNoHandler(s) {
		return false
	}
	x.env.observe(s.promised)
	d := &deletion{
		slot: s, op: x.env.nextOp(), began: x.env.now,
		fence: x.cluster.place(s).fence, epoch: x.owner.proposer.newEpoch(), expired: s.stamp,
	}
	s.isExpiring = true
	x.byOp[d.op] = d
	x.order.push(d)
	b := &protocol.Prepare{Op: d.op, Key: k, Epoch: d.epoch, Have: d.expired}
	x.copies.attachCopy(s, b)
	x.send(d, b)
	return true
}

func (x *expiry) send(d *deletion, b protocol.Body) {
	p := x.cluster.place(d.slot)
	for _, id := range union(p.base, p.joint) {
		x.cluster.sendAt(x.env.wallSeconds(), id, b)
	}
}

// promised handles one replica's answer to the Prepare of a delete.
func (x *expiry) promised(from string, b *protocol.Promise) {
	d := x.byOp[b.Op]
	if d == nil || !d.tombstone.IsZero() {
		return
	}
	// A refusal has no stamp. It shows a higher promise, so it ends the delete below.
	if b.Stamp.Less(d.expired) && b.Code != protocol.CodeRefused {
		return // the others may form a quorum without a replica that is behind
	}
	if b.Stamp != d.expired || d.slot.stamp != d.expired {
		// The local copy may have missed a write that has renewed the key.
		x.leaveToActivation(d)
		return
	}
	if !x.reachesQuorum(d, from, b.Code) {
		return
	}
	d.acked = d.acked[:0]
	d.tombstone = protocol.Stamp{Epoch: d.epoch, Seq: 1}
	var rest []protocol.Page // as after any delete, a retry must still find the dedup table
	for p := range d.slot.pages.Each() {
		if protocol.IsDedupPage(p.Name) {
			rest = append(rest, *p)
		}
	}
	x.send(d, &protocol.Accept{Op: d.op, Key: b.Key, Stamp: d.tombstone, Prev: d.expired, Full: true, Pages: rest})
}

// accepted handles one replica's answer to the Accept of a delete. A replica that misses the
// tombstone gets it from tombstoneGC.
func (x *expiry) accepted(from string, b *protocol.Accepted) {
	d := x.byOp[b.Op]
	isUnfilled := b.Code == protocol.CodeReceiving || b.Code == protocol.CodeStored
	if d == nil || isUnfilled || b.Code == protocol.CodeAgreed || !x.reachesQuorum(d, from, b.Code) {
		return
	}
	x.end(d)
	x.deleted++
	x.owner.publish(d.slot, d.tombstone)
}

// reachesQuorum counts an answer, and reports whether a quorum has agreed. It ends a delete that
// cannot go on.
func (x *expiry) reachesQuorum(d *deletion, from string, code protocol.Code) bool {
	p := x.cluster.place(d.slot)
	// A call may have activated the key. Watchers must not see the delete after later writes.
	isOvertaken := d.slot.promised != d.epoch
	// Answers from before and after a change of the replica sets must not add up to a quorum.
	if code != protocol.CodeOK || isOvertaken || p.fence != d.fence {
		x.leaveToActivation(d)
		return false
	}
	d.acked = append(d.acked, from)
	return x.cluster.quorum(p, W, func(id string) bool { return slices.Contains(d.acked, id) })
}

// leaveToActivation ends a delete and wakes its key. The write-back of that activation settles a
// tombstone that only some replicas have.
func (x *expiry) leaveToActivation(d *deletion) {
	x.end(d)
	if x.cluster.place(d.slot).owner == x.env.cfg.Self && x.env.total.below(x.env.cfg.Limits.Queued) {
		x.owner.start(d.slot.id, protocol.DueMethod)
	}
}

func (x *expiry) end(d *deletion) {
	delete(x.byOp, d.op)
	d.slot.isExpiring = false
}
