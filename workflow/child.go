package workflow

import (
	"crypto/sha256"
	"fmt"
	"strings"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/messages"
)

// This file has the protocol between a child run and the parents that wait for it.

// childID returns the ID of a child for which the workflow has chosen none.
func childID(parent string, nonce, stepNumber uint64) string {
	return fmt.Sprintf("%.200s/%x.%d", parent, nonce, stepNumber)
}

// inputDigest identifies an encoded input, so that a parent need not keep it. The child may get it without its
// annotation.
func inputDigest(input string) string {
	return fmt.Sprintf("%.12x ", sha256.Sum256(codec.WithoutAnnotation([]byte(input))))
}

// acceptInput records that a parent has started the run with an input, and returns its digest.
func (o *origin) acceptInput(input string) string {
	digest := inputDigest(input)
	if !strings.Contains(o.InputDigests, digest) {
		o.InputDigests += digest
	}
	return digest
}

// childRequest returns the message that asks the child of an open step to reply.
func (t *turn) childRequest(s *step) messages.Message {
	m := messages.Message{To: s.target(), Method: joinMethod, Body: []byte(s.InputDigest), Tag: s.Tag, OnFailure: replyMethod}
	if s.IsCanceled && s.HasUndo {
		m.Method = abortMethod
	} else if s.IsCanceled {
		m.Method = leaveMethod
	}
	if s.IsCanceled && t.Run.Status != Terminated && t.willCompensate() && t.tracksAbandoned() {
		m.CauseCode = ownFailure(codeCanceled).Code // see header.ParentCompensates
	}
	return m
}

// checkParent returns an error unless the run was started with the input that has the given digest,
// and passes checkStarter. A parent whose start was refused never sees this error, because the
// refusal ends its step first.
func (t *turn) checkParent(digest []byte) error {
	if !strings.Contains(t.Origin.InputDigests, string(digest)) {
		return protocol.Errorf(protocol.AppUnknown, "the child run was lost, or its retention has ended")
	}
	return t.checkStarter()
}

// checkStarter returns an error if the message is from a compensation that has not started this
// run. The run undoes something else, so its outcome must not count as that of the compensation.
func (t *turn) checkStarter() error {
	m := t.host.Received()
	if m == nil || m.OnFailure != replyMethod || !isCompensation(tagStep(m.Tag)) || isSameStep(m.Tag, t.Origin.Starter) {
		return nil
	}
	return protocol.Errorf(protocol.AppInvalid, "run %s/%s was not started by this compensation; "+
		"delete it once it has ended, and give each Undo its own ID, or none", t.def.typ.Name, t.host.Key())
}

// onJoin handles a parent run's request for the outcome of this run. It answers now if the run has
// ended, and otherwise registers the parent for an answer at the end.
func (t *turn) onJoin(digest []byte) error {
	if err := t.checkParent(digest); err != nil {
		return err
	}
	parent := senderOf(t.host.Received())
	if !t.Parents.Has(tagID(parent.Tag)) {
		if t.Parents.Len() > 0 && parent.size() > t.inboxCapacity(t.host.StateLimit()) {
			return protocol.Errorf(protocol.AppOverloaded, "the run has no room for more than %d parents", t.Parents.Len())
		}
		t.Parents.Set(tagID(parent.Tag), parent)
		t.Run.InboxBytes += parent.size()
	}
	if t.Run.Status.HasEnded() {
		t.answerParents()
	}
	return nil
}

// onLeave handles a parent that no longer needs this run. If nobody else does, the run is canceled,
// and the parent waits for its end. Otherwise it continues without that parent.
func (t *turn) onLeave(digest []byte) error {
	if err := t.checkParent(digest); err != nil {
		return err
	}
	parent := senderOf(t.host.Received())
	isLast := t.Parents.Len() == 1 && t.Parents.Has(tagID(parent.Tag))
	mustUndo := t.host.Received().Method == abortMethod && t.Origin.Starter == parent.Tag
	switch {
	case t.Run.Status.HasEnded():
		return t.onJoin(digest)
	case isLast && t.Origin.IsChild,
		mustUndo: // if the run continued, its effect would outlast the parent that has to undo it
		t.Run.ParentCompensates = t.Run.ParentCompensates || t.host.Received().CauseCode != 0
		t.cancel(codeCanceled)
	default:
		t.host.Post(t.removeParent(parent, ownFailure(codeCanceled)))
	}
	return nil
}

// answerParents sends the outcome of the run to the parent runs that wait for it. If the outbox
// fills up, the rest follows later.
func (t *turn) answerParents() {
	for _, parent := range t.Parents.All() {
		if t.host.OutboxIsFull() {
			t.remind(retryReminder, time.Second)
			return
		}
		t.host.Post(t.removeParent(parent, t.Result))
	}
}

// removeParent returns the reply that ends a parent's step with r.
func (s *state) removeParent(parent sender, r result) messages.Message {
	if s.Parents.Delete(tagID(parent.Tag)) {
		s.Run.InboxBytes -= parent.size()
	}
	return messages.Message{To: parent.key(), Method: replyMethod, Tag: parent.Tag,
		Body: []byte(r.Value), Cause: r.Error, CauseCode: r.Code}
}
