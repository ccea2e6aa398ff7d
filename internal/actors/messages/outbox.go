package messages

import (
	"fmt"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/due"
	"chainmail/internal/upgrade"
)

const (
	// MaxBodyBytes is the maximum size of the body of a message that a handler sends.
	MaxBodyBytes = 1 << 20
	// MaxOutboxBytes limits the message pages of a key: once they reach it, Send fails in a call. Handlers
	// that durable messages run may still send, up to protocol.MaxKeyBytes. Otherwise two keys with full
	// outboxes would wait for each other.
	MaxOutboxBytes = 1 << 20
)

// Outbox collects the page changes with which one write queues or removes a key's outgoing durable
// messages, so that they are committed together with its state.
type Outbox struct {
	e       *protocol.Execute
	now     due.Wall
	changes []protocol.Change
	sent    int
	last    map[string]uint64 // by queue: the last position
}

// NewOutbox returns an empty Outbox, to collect the durable messages that a key sends or removes
// while it handles e.
func NewOutbox(e *protocol.Execute, env Env) *Outbox {
	return &Outbox{e: e, now: env.Now}
}

// AppendSent adds outgoing durable messages to the write that handles e, and returns its extended
// page changes. The new messages are queued after any that changes already holds, for example from
// a restored snapshot.
func AppendSent(e *protocol.Execute, env Env, changes []protocol.Change, all []Message) []protocol.Change {
	o := NewOutbox(e, env)
	o.changes, o.sent, o.last = changes, len(changes), map[string]uint64{} // above the numbers of all earlier message IDs
	for _, ch := range changes {
		if !ch.Delete && strings.HasPrefix(ch.Name, queuePrefix) {
			queue, position := splitQueuePage(ch.Name)
			o.last[queue] = max(o.last[queue], position)
		}
	}
	for _, m := range all {
		o.Send(m)
	}
	return o.Take()
}

// Take returns the page changes collected since its last call, for the caller to commit.
func (o *Outbox) Take() (changes []protocol.Change) {
	changes, o.changes = o.changes, nil
	return changes
}

// Send assigns an ID to m and queues it. If m.At is in the future, m enters its queue at that time.
// It drops the fields that the cluster version does not allow yet.
func (o *Outbox) Send(m Message) {
	if o.e.Cluster < upgrade.Supported().Newest {
		m = m.forVersion(o.e.Cluster)
	}
	o.sent++
	m.ID = fmt.Sprintf("%s:%d", o.e.Next, o.sent) // stamps are never issued twice
	if m.At > o.now {
		o.put(fmt.Sprintf("%s%016x/%012x%06x/%s", due.DelayedPrefix, uint64(m.At), o.e.Next.Seq, o.sent, o.e.Next.Epoch), &m)
		return
	}
	o.enqueue(&m)
}

func (o *Outbox) enqueue(m *Message) {
	queue := queueOf(m.To)
	if o.last == nil {
		o.last = map[string]uint64{}
	}
	if p := o.e.State.Last(queue); p != nil && o.last[queue] == 0 {
		_, o.last[queue] = splitQueuePage(p.Name)
	}
	o.last[queue]++
	m.At = o.now
	o.put(queuePage(queue, o.last[queue]), m)
}

func (o *Outbox) put(page string, v format) {
	o.changes = append(o.changes, protocol.Change{Name: page, Data: encode(v)})
}

func (o *Outbox) remove(page string) {
	o.changes = append(o.changes, protocol.Change{Name: page, Delete: true})
}

// keepDeadLetter stores m as a dead letter.
func (o *Outbox) keepDeadLetter(m Message, why string) {
	if m.Tag != "" {
		// The ID covers all that a retry would send, so only a repetition replaces a dead letter.
		m.ID = "tag:" + hash(m.Tag, m.To.Type, m.To.Name, m.Method, string(m.Body), m.Origin.Type, m.Origin.Name, m.Cause)
	}
	m.At = o.now
	m.Error = why
	o.put(protocol.DeadLetterPrefix+m.ID, &m)
}

// finish removes a message that has run or failed from its sender's queue, and passes its outcome
// on: to the sender's ReplyTo or OnFailure method, or as a dead letter.
func (o *Outbox) finish(page string, m *Message, result *Outcome) {
	o.remove(page)
	callback := Message{To: o.e.Key, Metadata: m.Metadata, Origin: m.To, Tag: m.Tag}
	switch {
	case o.e.Key.Type == protocol.OutcomeType: // see dedup.Pending
		o.changes = append(o.changes, dedup.CompleteRecord(o.e.State, result.AppCode, result.Text, result.Body, o.now)...)
	case result.AppCode == 0 && m.ReplyTo != "":
		callback.Method = m.ReplyTo
		callback.Body = result.Body
		o.Send(callback)
	case result.AppCode == 0 || m.OnFailure == erasedMethod:
	case m.OnFailure != "":
		callback.Method = m.OnFailure
		callback.Body = m.Body
		callback.Cause = result.Text
		callback.CauseCode = result.AppCode
		o.Send(callback)
	default:
		o.keepDeadLetter(*m, result.Text)
	}
}

// withdrawnMethod replaces the method of a message that its sender has withdrawn.
const withdrawnMethod = "@withdrawn"

// Withdraw returns the changes that make the queued messages with the given tags fail with cause,
// unless they have run. Messages to internal methods are left alone.
//
// Only the receiver knows whether a message has run. So the message keeps its ID and its place in
// the queue, and the sender learns either outcome in the usual way.
func Withdraw(state protocol.Pages, tags map[string]bool, cause protocol.AppError) (changes []protocol.Change) {
	for page := range state.Under(queuePrefix, "") {
		m, _, err := Parse(page.Name, page.Data)
		if err == nil && tags[m.Tag] && !protocol.IsInternal(m.Method) { // resume reports err
			m.Method = withdrawnMethod
			m.Body = nil
			m.Cause = cause.Text
			m.CauseCode = cause.Code
			changes = append(changes, protocol.Change{Name: page.Name, Data: encode(&m)})
		}
	}
	return changes
}

// releaseDelayed moves some of the delayed messages whose time has come to their queues.
func (o *Outbox) releaseDelayed(log Log) {
	for p := range o.e.State.Under(due.DelayedPrefix, "") {
		if due.WallIn(p.Data) > o.now || len(o.changes) >= 2*maxBatchMessages {
			return
		}
		m, _, err := Parse(p.Name, p.Data)
		if err != nil {
			log.Undecodable(o.e.Key)
			continue
		}
		o.enqueue(&m)
		o.remove(p.Name)
	}
}

// Notifications returns the requests that tell receivers to fetch the messages that a write has
// queued for them. Sending them before the commit is safe, because the answer to a fetch waits for
// it. No request is needed if the queue had messages before, because the receiver fetches until it
// is empty.
func Notifications(e *protocol.Execute, changes []protocol.Change) (all []protocol.Request) {
	for _, ch := range changes {
		if ch.Delete || !strings.HasPrefix(ch.Name, queuePrefix) {
			continue
		}
		if _, position := splitQueuePage(ch.Name); position != 1 {
			continue
		}
		if m, _, err := Parse(ch.Name, ch.Data); err == nil { // resume reports err
			all = append(all, notification(e.Key, m.To))
		}
	}
	return all
}

func notification(from, to protocol.Key) protocol.Request {
	return protocol.Request{Key: to, Method: protocol.NotifyMethod, Body: encode(&peer{from})}
}

// peer identifies the other end of a message queue, its sender or its receiver, in the body of a
// request.
type peer struct{ protocol.Key }

func (p *peer) code(c *coder) { c.text(&p.Type, &p.Name) }
