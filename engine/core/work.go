package core

import "chainmail/engine/protocol"

// work holds the fields that an activation needs only while it is busy with messages, a batch, a
// round or a request to other members. Most activations are idle most of the time, so an idle
// activation releases this struct to save memory.
type work struct {
	operation

	mailbox   []*queuedMessage
	first     [1]*queuedMessage // initial backing array of mailbox, which saves an allocation
	watched   protocol.Time     // when expireHeld next checks the deadlines; 0: not scheduled
	waiting   []*queuedMessage  // messages that wait for a state change, see mailboxes.wait
	executing *queuedMessage
	execute   *protocol.Execute // the Execute emitted for that message
	batch     batch             // executed, not sent
	round     *round            // sent, not committed; points to sent, or nil
	sent      round

	committed protocol.Stamp // of the last commit
	opened    protocol.Time  // when the activation last entered the state active or reading
	wave      uint64         // startLimiter.wave if the sweep started it, until its first commit; else 0
	ending    string         // if not "", it ends for this reason once its work is finished
	releasers []releaser
	wholes    map[string]uint64 // by replica, the last operation number when it was last sent the whole state
}

// hasUncommitted reports whether a handler is running, or an executed message waits for a quorum.
func (w *work) hasUncommitted() bool { return w.executing != nil || w.round != nil || !w.batch.empty() }

// hasMessages reports whether a message is queued, running, or waiting for a change or a quorum.
func (w *work) hasMessages() bool { return len(w.mailbox)+len(w.waiting) > 0 || w.hasUncommitted() }

// hasSlowRound reports whether a round is in flight that has been resent after a timeout.
func (w *work) hasSlowRound() bool { return w.round != nil && w.round.slow }

// begin gives an idle activation its own struct for work in progress, in place of the empty one
// that idle activations share. It must be called before any field of work is modified.
func (a *activation) begin(e *env) {
	if a.work != &e.noWork {
		return
	}
	a.work = new(work)
	a.mailbox = a.first[:0]
	a.committed = a.stamp
}

// freeWorkIfIdle frees an activation's struct for work in progress if it is idle, to save memory.
// Only the actor's state remains, which all replicas have by then.
func (a *activation) freeWorkIfIdle(e *env) {
	w := a.work
	if w == &e.noWork || !a.mayRun() || w.hasMessages() {
		return
	}
	needsReplicas := a.full || w.op != 0 // for the write-back, or for their late answers
	isEnding := w.ending != "" || len(w.releasers) > 0
	if needsReplicas || isEnding {
		return
	}
	a.work = &e.noWork
}
