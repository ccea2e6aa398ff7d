package messages

import (
	"fmt"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
)

// controlBody is a maintenance request to a key: to read its pages for a snapshot, to explain why
// a message has not run, or to retry or discard messages.
type controlBody struct {
	Op      int
	ID      string
	Peer    peer
	Version uint64
}

const (
	opReadPages = iota + 1
	opExplain
	opRetry
	opDiscard
	opDiscardQueue
)

func (b *controlBody) code(c *coder) {
	number(c, &b.Op)
	c.text(&b.ID)
	b.Peer.code(c)
	number(c, &b.Version)
}

func controlRequest(to protocol.Key, b *controlBody) protocol.Request {
	return protocol.Request{Key: to, Method: protocol.ControlMethod, Body: encode(b)}
}

// Retry returns the request that sends a dead letter again, with a new ID. It fails with protocol.AppNotFound if
// the sender has no such dead letter.
func Retry(sender protocol.Key, id string) protocol.Request {
	return controlRequest(sender, &controlBody{Op: opRetry, ID: id})
}

// Discard returns the request that deletes a dead letter, or the page that an UndecodableError has
// named. It fails with protocol.AppNotFound if the sender has neither.
func Discard(sender protocol.Key, id string) protocol.Request {
	return controlRequest(sender, &controlBody{Op: opDiscard, ID: id})
}

// DiscardQueue returns the request that deletes the queued and the delayed messages for a receiver. Some of
// them may have run, or may still run. It fails with protocol.AppNotFound if there are none.
func DiscardQueue(sender, receiver protocol.Key) protocol.Request {
	return controlRequest(sender, &controlBody{Op: opDiscardQueue, Peer: peer{receiver}})
}

// Explain returns the request that asks a receiver why a message has not run. The answer is a text,
// which is empty if the receiver has not tried it.
func Explain(sender, receiver protocol.Key, id string) protocol.Request {
	return controlRequest(receiver, &controlBody{Op: opExplain, ID: id, Peer: peer{sender}})
}

// TopicPrefix followed by the name of a topic is the method of its subscribers.
const TopicPrefix = "topic:"

var discarded = Outcome{AppCode: protocol.AppUnknown, Text: "an operator has discarded the request; it may have taken effect"}

// control handles a maintenance request to a key. It reads the key's pages for a snapshot,
// explains why a message has not run, retries a dead letter, or discards messages.
func control(e *protocol.Execute, env Env) *protocol.Executed {
	var b controlBody
	if !decode(e.Body, &b) {
		return malformed(e)
	}
	out := NewOutbox(e, env)
	switch b.Op {
	case opReadPages:
		if e.Version < b.Version { // a read at the snapshot's version fences the owners that do not know of it
			return fail(e, protocol.AppUnavailable, "the owner of %s does not know version %d yet", e.Key, b.Version)
		}
		return answer(e, appendPages(nil, e.State))
	case opExplain:
		return answer(e, explain(e, CursorPage(b.Peer.Key), b.ID))
	case opRetry, opDiscard:
		if data, exists := e.State.Data(b.ID); exists && b.Op == opDiscard && IsUndecodable(b.ID, data) {
			out.remove(b.ID)
			break
		}
		page := protocol.DeadLetterPrefix + b.ID
		data, exists := e.State.Data(page)
		if !exists {
			return fail(e, protocol.AppNotFound,
				"%s has no dead letter %q; a message that still waits can be discarded only with its queue",
				e.Key, b.ID)
		}
		out.remove(page)
		switch m, _, err := Parse(page, data); {
		case b.Op == opRetry && err != nil:
			return env.undecodable(e, err)
		case b.Op == opRetry:
			if m.Error != heldError { // a held message keeps its delay; otherwise this is the time of the failure
				m.At = 0
			}
			m.Error = ""
			out.Send(m)
		case protocol.IsInternal(m.OnFailure) && !strings.HasPrefix(m.Method, TopicPrefix):
			// A restore has held the message, and a step waits for its outcome. A topic would send it again.
			out.finish(page, &m, &discarded)
		}
	case opDiscardQueue:
		if protocol.IsSegmentType(b.Peer.Type) && e.State.HasPrefix(protocol.LogPrefix) {
			// Without a store, the log would take no more entries. Without a redaction, the text would stay stored.
			return fail(e, protocol.AppInvalid, "the log of %s needs its messages to %s; wait until that segment answers, "+
				"or delete the key first", e.Key, b.Peer.Key)
		}
		for page := range e.State.Under(queueOf(b.Peer.Key), "") {
			m, _, err := Parse(page.Name, page.Data)
			if err == nil && protocol.IsInternal(m.OnFailure) { // a workflow step waits for the outcome
				out.finish(page.Name, &m, &discarded)
			} else {
				// It may have run, so OnFailure must not undo it.
				out.remove(page.Name)
			}
		}
		for page := range e.State.Under(due.DelayedPrefix, "") {
			switch m, _, err := Parse(page.Name, page.Data); {
			case err != nil || m.To != b.Peer.Key:
			case m.OnFailure != "": // unlike a queued message it cannot have run, so its sender may undo it
				failure := Outcome{AppCode: protocol.AppInvalid, Text: "an operator has discarded the message"}
				out.finish(page.Name, &m, &failure)
			default:
				out.remove(page.Name)
			}
		}
		if len(out.changes) == 0 {
			return fail(e, protocol.AppNotFound, "%s has no messages that wait for %s", e.Key, b.Peer.Key)
		}
	default:
		return malformed(e)
	}
	return answer(e, nil, out.Take()...)
}

// explain returns why the message with an ID has not run, according to the cursor in a page. It
// returns nil if the message was not tried.
func explain(e *protocol.Execute, page, id string) []byte {
	var c cursor
	data, exists := e.State.Data(page)
	if exists && !decode(data, &c) {
		return fmt.Appendf(nil, "%s: %v", e.Key, &UndecodableError{page})
	}
	// The cursor has the attempts of only one message. It may have moved on to another.
	if c.Next.ID != id || c.Next.Error == "" {
		return nil
	}
	return fmt.Appendf(nil, "attempt %d failed: %s", c.Next.Retries, c.Next.Error)
}
