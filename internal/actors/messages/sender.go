package messages

import (
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/binenc"
)

// Limits on the batch of durable messages that a receiver gets with one fetch. It has at most
// maxBatchMessages messages, and ends with the one that reaches maxBatchBytes. All members must
// agree on maxBatchMessages, because a sender looks only that far for an acknowledged message.
const (
	maxBatchMessages = 64
	maxBatchBytes    = 64 << 10
)

// fetch is a receiver's request to a sender for its next durable messages. It also acknowledges
// those that the receiver has run.
type fetch struct {
	Receiver protocol.Key
	Ack      string    // cursor.Last, which is committed
	Outcomes []Outcome // cursor.Outcomes
	Version  uint64    // the placement version with which that commit was answered
	// Continues is true if the receiver got the previous batch and has recorded every attempt. If it is
	// false, that batch is redelivered one message at a time.
	Continues bool
	OnlyOne   bool
}

func (f *fetch) code(c *coder) {
	c.text(&f.Receiver.Type, &f.Receiver.Name, &f.Ack)
	repeated(c, &f.Outcomes, maxBatchMessages)
	number(c, &f.Version)
	c.flag(&f.Continues)
	c.flag(&f.OnlyOne)
}

// batch holds the next queued messages that a sender returns to a receiver's fetch.
type batch struct {
	Messages []Message
	// IsRedelivery reports that the receiver may have tried the message before without leaving a trace,
	// perhaps because the handler killed its process. Such a message is the only one in its batch.
	IsRedelivery bool
}

func (b *batch) code(c *coder) {
	repeated(c, &b.Messages, maxBatchMessages)
	c.flag(&b.IsRedelivery)
}

// handedOut records how far a sender has handed out its queue to one receiver, so that a message
// that is sent again can be marked as a redelivery.
type handedOut struct {
	last uint64 // in the last batch
	lost uint64 // in a batch whose fate is unknown
}

// serveFetch answers a receiver's fetch with the next messages of its queue. It first removes the
// messages that the fetch acknowledges, in a separate write.
func (p *Endpoint) serveFetch(e *protocol.Execute, env Env) *protocol.Executed {
	var f fetch
	if !decode(e.Body, &f) {
		return malformed(e)
	}
	// An acknowledged message is from the last batch, so it is among these if it is still queued.
	var head []*protocol.Page
	for page := range e.State.Under(queueOf(f.Receiver), "") {
		head = append(head, page)
		if len(head) == maxBatchMessages {
			break
		}
	}
	acked := 0
	if f.Ack != "" {
		acked = 1 + slices.IndexFunc(head, func(page *protocol.Page) bool { return idOf(page) == f.Ack }) // rule 3
	}
	switch {
	case isPausedWith(e, f.Receiver) || acked > 0 && !MayStep(e, f.Version):
		// Only the removal is a delivery step. But during a pause, nothing could run anyway.
		return fail(e, protocol.AppUnavailable, "%s cannot hand out messages at version %d", e.Key, e.Version)
	case acked == 0:
		// Nothing is acknowledged, or those messages have been removed already.
		b, err := p.nextBatch(e, &f, head)
		if err != nil {
			return env.undecodable(e, err)
		}
		return answer(e, encode(b))
	case !p.hasPreImages(e):
		// A running snapshot must get the queue from before the removal.
		p.savePreImages(e)
		p.afterSaving(func(ok bool) {
			// The failure below ends the receiver's session. A notification starts a new one.
			if ok {
				p.call(notification(p.key, f.Receiver), nil)
			}
		})
		return fail(e, protocol.AppUnavailable, "%s is being saved for a snapshot", e.Key)
	}
	out := NewOutbox(e, env)
	for _, page := range head[:acked] {
		m, _, err := Parse(page.Name, page.Data)
		if err != nil { // its sender may need the outcome
			return env.undecodable(e, err)
		}
		// The receiver sends no outcome for a success that needs no reply.
		result := new(Outcome)
		if i := slices.IndexFunc(f.Outcomes, func(o Outcome) bool { return o.ID == m.ID }); i >= 0 {
			result = &f.Outcomes[i]
		}
		out.finish(page.Name, &m, result)
	}
	x := answer(e, nil, out.Take()...)
	// The core executes the fetch again. It then finds nothing to remove, and returns the batch.
	x.Again = true
	return x
}

// idOf returns the ID of the message in a page, without decoding the rest.
func idOf(page *protocol.Page) string {
	var m Message
	c := &coder{decodes: true, in: binenc.NewReader(page.Data)}
	fixed(c, &m.At)
	c.text(&m.ID)
	return m.ID
}

// nextBatch selects the messages with which to answer a fetch, from the first pages of the
// receiver's queue. A message that may have been tried before is sent alone. It fails if the first
// message cannot be decoded, because later ones must not overtake it.
func (p *Endpoint) nextBatch(e *protocol.Execute, f *fetch, head []*protocol.Page) (*batch, error) {
	b := new(batch)
	if len(head) == 0 {
		// Positions begin again in an empty queue, so new messages would look like redeliveries.
		delete(p.handedOut, f.Receiver)
		if len(p.handedOut) == 0 {
			p.handedOut = nil
		}
		return b, nil
	}
	h := p.handedOutTo(e, f.Receiver, head)
	if !f.Continues {
		// The receiver may have tried any message of the last batch without recording it.
		h.lost = max(h.lost, h.last)
	}
	size := 0
	for i, page := range head {
		_, position := splitQueuePage(page.Name)
		// The first message is sent whatever its size. A redelivery goes alone, so that a crash is
		// counted against the right message.
		if i == 0 {
			b.IsRedelivery = position <= h.lost
		} else if b.IsRedelivery || f.OnlyOne || size >= maxBatchBytes || len(page.Data) >= maxBatchBytes {
			break
		}
		m, _, err := Parse(page.Name, page.Data)
		if err != nil && i == 0 {
			return nil, err
		} else if err != nil {
			break
		}
		b.Messages = append(b.Messages, m)
		h.last = position
		size = size + len(page.Data)
	}
	return b, nil
}

// handedOutTo returns the record of which queued messages a receiver has already been given, and
// creates it if necessary. A new record treats the messages of earlier activations as possibly
// delivered.
func (p *Endpoint) handedOutTo(e *protocol.Execute, receiver protocol.Key, head []*protocol.Page) *handedOut {
	h := p.handedOut[receiver]
	if h != nil {
		return h
	}
	h = new(handedOut)
	for _, page := range head {
		if page.Stamp.Epoch != e.Next.Epoch {
			_, h.lost = splitQueuePage(page.Name)
		}
	}
	if p.handedOut == nil {
		p.handedOut = map[protocol.Key]*handedOut{}
	}
	p.handedOut[receiver] = h
	return h
}
