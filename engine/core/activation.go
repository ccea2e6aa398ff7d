package core

import (
	"fmt"
	"slices"
	"strings"

	"chainmail/engine/protocol"
)

// activation is the live instance of a key on its owner.
//
//	fetching ──► releasing ──► preparing ──► active ──► (ended)
//	    the copy is    the former owner  W(S) and W(S')   moved, fenced,
//	    in the cache   released the key  have promised    idle, evicted
//
// After fetching, it may alternate between the states probing and reading, for as long as it gets
// only queries. See probe.go.
type activation struct {
	id          uint64
	slot        *slot
	listNode    listNode[activation]
	gen         uint64 // value of cluster.gen when it was last updated, see owner.renew
	epoch       protocol.Epoch
	execSeq     uint64
	used        protocol.Time
	confirmedAt protocol.Time // the replicas last confirmed the epoch, or were probed, at or after this time
	woken       protocol.Time // when it was last sent DueMethod; 0 if DuePage was written since
	fetched     protocol.Time // when it last began to wait for another key, see fetchWait
	state       actState
	missed      bool           // some replica has not acknowledged the last commit yet
	full        bool           // the next commit carries all pages, to write them under this epoch
	loaded      bool           // the runner has loaded the current state
	isTimed     bool           // it has an idle timer
	hasDeleted  bool           // a message has deleted the state, and none has written one since
	metFloor    bool           // a replica has answered a Probe with CodeBelowFloor
	pinned      bool           // Executed.Pinned of the last message
	pages       protocol.Pages // speculative state: includes writes that are not committed yet
	size        protocol.CopySize
	stamp       protocol.Stamp // stamp of pages; each write has its own stamp
	since       protocol.Time  // no request in the dedup table was executed after this time
	*work                      // points to env.noWork while idle, see begin
}

// operation tracks an activation's outstanding request to other members, and their answers. The
// request is a Probe, a Release, a Prepare or a round.
type operation struct {
	op      uint64 // operation number, which answers repeat; 0: none is outstanding
	version uint64 // placement version whose quorums the answers count toward
	answers []replicaAnswer
	due     protocol.Time // when to resend the request; 0: no resend is scheduled
	tries   int
	have    protocol.Stamp // stamp of the local copy when the Prepare was sent
	former  string         // the former owner, which is sent Release until giveUp, or the formerWriter that a Probe waits for
	began   protocol.Time  // when the request was first sent
	giveUp  protocol.Time  // when to stop waiting for slow members; see proposer.noteAnswer

	wasRefused bool      // a replica has refused a Prepare since owner.acquire
	needsAll   bool      // a majority is not enough for the Probe; see probeQuorum
	polls      uint8     // how often the request was repeated without a pause; see proposer.retryUnfilled
	inquiries  []inquiry // at most one for each replica
}

type actState uint8

const (
	fetching actState = iota
	probing
	reading
	releasing
	preparing
	active
)

func (s actState) String() string {
	return [...]string{"fetching", "probing", "reading", "releasing", "preparing", "active"}[s]
}

// mayRun reports whether an activation has a state on which it can run messages.
func (a *activation) mayRun() bool { return a.state == active || a.state == reading }

// isEvictable reports whether an activation has neither timers nor background work.
func (a *activation) isEvictable() bool { return !a.pinned && !protocol.IsActive(a.pages) }

// setPages replaces the activation's state.
func (a *activation) setPages(pages []protocol.Page) {
	a.pages = protocol.NewPages(pages)
	a.loaded = false
	a.size = protocol.CopySize{}
	for _, p := range pages {
		a.size.Add(p.Name, protocol.PageSize(p.Name, p.Data))
	}
}

// replicaAnswer is the latest answer of one replica to an activation's outstanding request.
type replicaAnswer struct {
	from    string
	code    protocol.Code
	promise *protocol.Promise // nil for other answers
}

// answer returns a replica's answer, or nil if it has not answered.
func (o *operation) answer(from string) *replicaAnswer {
	for i := range o.answers {
		if o.answers[i].from == from {
			return &o.answers[i]
		}
	}
	return nil
}

// hasAcked reports whether the replica with the given ID has acknowledged the request with CodeOK.
func (o *operation) hasAcked(id string) bool { return o.hasAnswered(id, protocol.CodeOK) }

func (o *operation) hasAnswered(id string, code protocol.Code) bool {
	x := o.answer(id)
	return x != nil && x.code == code
}

// needsRepair reports whether a replica may lack the state of the last round. One that has not filled the
// key gets it by its fill, unless the round has changed it.
func (a *activation) needsRepair(id string) bool {
	missesNothing := !a.sent.commit && a.hasAnswered(id, protocol.CodeReceiving)
	return !a.hasAcked(id) && !a.hasAnswered(id, protocol.CodeStored) && !missesNothing
}

func (o *operation) recordAnswer(x replicaAnswer) {
	if old := o.answer(x.from); old != nil {
		*old = x
		return
	}
	o.answers = append(o.answers, x)
}

// unanswered returns the message with the given sender and ID, if the activation of k has it and has
// not answered it yet. It may be queued, running or being committed. Otherwise the result is nil.
func (o *owner) unanswered(k protocol.Key, origin string, id uint64) *queuedMessage {
	if id == 0 {
		return nil
	}
	a := o.activationOf(k)
	if a == nil {
		return nil
	}
	all := slices.Concat(a.mailbox, a.waiting)
	if a.executing != nil {
		all = append(all, a.executing)
	}
	answers := a.batch.answers
	if a.round != nil {
		answers = slices.Concat(answers, a.round.batch.answers)
	}
	for _, x := range answers {
		all = append(all, x.held)
	}
	if i := slices.IndexFunc(all, func(h *queuedMessage) bool { return h.origin == origin && h.id == id }); i >= 0 {
		return all[i]
	}
	return nil
}

// awaited reports whether anyone still needs the activation's work: a handler is running, or a
// caller waits for the round in flight or for the next one.
func (a *activation) awaited(now protocol.Time) bool {
	waits := func(x pendingAnswer) bool { return x.held.id != 0 && x.held.until > now }
	return a.executing != nil || slices.ContainsFunc(a.round.batch.answers, waits) || slices.ContainsFunc(a.batch.answers, waits)
}

type releaser struct {
	member string
	op     uint64
}

// advance assigns the stamp for a new write. Each write has its own stamp, even if one commit
// carries several, because callers compare stamps to detect writes by others.
func (a *activation) advance() { a.stamp = a.next() }

// next returns the stamp of the activation's next write.
func (a *activation) next() protocol.Stamp {
	if a.stamp.Epoch != a.epoch {
		return protocol.Stamp{Epoch: a.epoch, Seq: 1}
	}
	return protocol.Stamp{Epoch: a.epoch, Seq: a.stamp.Seq + 1}
}

// waitReason describes, for error messages, what an activation is waiting for: its handler or its
// replicas. In the second case it names the step, the quorum needed, and the members that have not
// agreed.
func (a *activation) waitReason(view *cluster) string {
	if a.executing != nil {
		return fmt.Sprintf("%s is running %s", a.slot.id, a.executing.Method)
	}
	// The first message is postponed, while the runner reads or moves outcomes.
	if a.round == nil && a.nextMessage() > 0 {
		return fmt.Sprintf("%s is waiting for the keys that hold the outcomes of its idempotency keys", a.slot.id)
	}
	if a.state == fetching {
		return fmt.Sprintf("key %s is being read from the store of %s", a.slot.id, view.env.cfg.Self)
	}
	if self := view.env.cfg.Self; view.placement.pinned(a.slot.id.Type) && a.hasAnswered(self, protocol.CodeReceiving) {
		return fmt.Sprintf("key %s waits until Raft has recorded that %s has pinned keys of its type; "+
			"that needs a leader, and a member that neither joins nor leaves: %s", a.slot.id, self, view.placement.where())
	}
	p := view.place(a.slot)
	var miss []string
	for _, id := range union(p.base, p.joint) {
		if x := a.answer(id); x == nil && view.isFull(id) {
			miss = append(miss, id+" (its disk is almost full)")
		} else if x == nil {
			miss = append(miss, id+" (no answer)")
		} else if x.code != protocol.CodeOK {
			miss = append(miss, id+" ("+x.code.String()+")")
		}
	}
	joint := ""
	if view.placement.Stage == protocol.Switch {
		joint = fmt.Sprintf(" and %d of %v", W(len(p.joint)), p.joint)
	}
	return fmt.Sprintf("key %s is %s: %s, needs %d of %v%s, missing %s%s", a.slot.id, a.state, view.placement.where(),
		W(len(p.base)), p.base, joint, strings.Join(miss, ", "), view.remedy(p.base))
}

// remedy returns the operator's next step, as the end of an error text, for a key that has no majority
// because members of its replica set are down or have lost their copies. Otherwise it returns "".
func (c *cluster) remedy(set []string) string {
	var stopped, lost, refilling []string
	for _, id := range slices.Sorted(slices.Values(set)) {
		m, _ := c.placement.Member(id)
		switch {
		case m.Down && m.GivenUp:
			lost = append(lost, id)
		case m.Down || !c.links.connected(c.env.cfg.Self, id): // without a Raft leader, nobody is marked as down
			stopped = append(stopped, id)
		case m.Refilling && !m.GivenUp:
			refilling = append(refilling, id)
		}
	}
	const declare = "cluster operator declare-lost "
	switch {
	case len(set)-len(stopped)-len(lost)-len(refilling) >= W(len(set)):
		return ""
	case len(lost) > 0:
		return "; members that were declared lost are still on the ring, so run: cluster change apply --remove " + strings.Join(lost, ",")
	case len(stopped) > 0:
		return fmt.Sprintf("; start or reconnect %s, or if the data is gone permanently: %s%s",
			strings.Join(stopped, ", "), declare, strings.Join(slices.Concat(stopped, refilling), " "))
	}
	return "; if the refill does not end, because the data is gone permanently: " + declare + strings.Join(refilling, " ")
}
