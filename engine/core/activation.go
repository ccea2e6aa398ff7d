package core

import (
	"fmt"
	"slices"
)

// activation is the live instance of a key on its owner.
//
//	releasing ──► preparing ──► active ──► (ended)
//	     the former owner      W(S) and W(S')     moved, fenced, idle
//	     has let go            have promised
type activation struct {
	id       uint64
	slot     *slot
	listNode listNode[activation]
	gen      uint64 // generation of the placement that it was last brought in line with
	epoch    Epoch
	execSeq  uint64
	used     Time
	sure     Time // its epoch was confirmed by its replicas after this instant
	state    actState
	missed   bool  // some replica has not agreed to the last commit yet
	full     bool  // the next commit carries all pages: the write-back
	loaded   bool  // the runner has the present state
	pages    Pages // speculative: all that has been executed
	size     int   // what the pages count for Limits.State
	stamp    Stamp // of pages; each write has its own stamp
	since    Time  // pages remember no request that was run after this instant
	*work          // owner.nothing while it has nothing to do, see begin
}

// operation is a request of an activation to other members: to let go of the key, to promise an
// epoch, or to take a commit.
type operation struct {
	op      uint64 // its number, 0 for none
	version uint64 // of the quorums that the answers count for
	answers []replicaAnswer
	due     Time // when it is sent again, 0 if it is not
	tries   int
	have    Stamp  // own stamp when the Prepare was sent
	former  string // releasing: the former owner, which is asked to let go until giveUp
	giveUp  Time
}

type actState uint8

const (
	releasing actState = iota
	preparing
	active
)

func (s actState) String() string { return [...]string{"releasing", "preparing", "active"}[s] }

// replicaAnswer is the last answer of a replica to an operation.
type replicaAnswer struct {
	from    string
	code    Code
	promise *Promise // nil for other answers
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

// agrees reports whether a replica has answered CodeOK.
func (o *operation) agrees(id string) bool {
	x := o.answer(id)
	return x != nil && x.code == CodeOK
}

func (o *operation) answered(x replicaAnswer) {
	if old := o.answer(x.from); old != nil {
		*old = x
		return
	}
	o.answers = append(o.answers, x)
}

// has reports whether a message is here and not answered yet.
func (a *activation) has(origin string, id uint64) bool {
	is := func(h *held) bool { return h.origin == origin && h.id == id }
	sent := func(x pendingAnswer) bool { return is(x.held) }
	return slices.ContainsFunc(a.mailbox, is) || slices.ContainsFunc(a.waiting, is) || a.executing != nil && is(a.executing) ||
		slices.ContainsFunc(a.batch.answers, sent) || a.round != nil && slices.ContainsFunc(a.round.batch.answers, sent)
}

// awaited reports whether a handler is running, or a caller waits for the round in flight or for the
// next one.
func (a *activation) awaited(now Time) bool {
	waits := func(x pendingAnswer) bool { return x.held.id != 0 && x.held.until > now }
	return a.executing != nil || slices.ContainsFunc(a.round.batch.answers, waits) || slices.ContainsFunc(a.batch.answers, waits)
}

type releaser struct {
	member string
	op     uint64
}

// mayRun reports whether another message may run on a state that is not committed yet.
func (a *activation) mayRun(e *env) bool {
	n := len(a.batch.answers)
	if a.round != nil {
		n += len(a.round.batch.answers)
	}
	maximum := e.configOf(a.slot.id.Type).Pipeline
	return !a.batch.fullUp(&e.cfg.Sizes) && (maximum == 0 || n < maximum)
}

// advance moves to the next stamp of this activation. Callers compare stamps to find out whether
// somebody else has written. So each write has its own stamp, even if one commit carries several
// writes.
func (a *activation) advance() { a.stamp = a.next() }

// next returns the stamp of the activation's next write.
func (a *activation) next() Stamp {
	if a.stamp.Epoch != a.epoch {
		return Stamp{a.epoch, 1}
	}
	return Stamp{a.epoch, a.stamp.Seq + 1}
}

// checkChanges returns the size of the pages after some changes, or the reason why the changes are
// not allowed.
func (e *Execute) checkChanges(changes []Change) (size int, why string) {
	for _, ch := range changes {
		if len(ch.Name) > e.maxNameBytes {
			return 0, fmt.Sprintf("a page of %s has a name of %d bytes; at most %d are allowed", e.Key, len(ch.Name), e.maxNameBytes)
		}
	}
	if size = e.sizeAfter(changes); size > max(e.size, e.maxStateBytes) {
		return 0, fmt.Sprintf("state of %s would take %d bytes; at most %d are allowed", e.Key, size, e.maxStateBytes)
	}
	return size, ""
}

// sizeAfter returns the size of the pages after some changes.
func (e *Execute) sizeAfter(changes []Change) int {
	size, had := e.size, func(name string) int { return pageSize(e.State, name) }
	var new map[string]int // sizes of the pages changed so far; nil if only one is changed
	for i, ch := range changes {
		if ch.Name == "" && ch.Delete {
			size, had = 0, func(string) int { return 0 }
			clear(new)
			continue
		}
		if Beside(ch.Name) { // it does not count
			continue
		}
		old, again := new[ch.Name]
		if !again {
			old = had(ch.Name)
		}
		n := 0
		if !ch.Delete {
			n = stateSize(ch.Name, ch.Data)
		}
		size += n - old
		if new == nil && slices.ContainsFunc(changes[i+1:], func(later Change) bool { return !Beside(later.Name) }) {
			new = make(map[string]int, len(changes))
		}
		if new != nil {
			new[ch.Name] = n
		}
	}
	return size
}

func pageSize(pages Pages, name string) int {
	data, ok := pages.Data(name)
	if !ok {
		return 0
	}
	return stateSize(name, data)
}
