package messages

import (
	"slices"

	"chainmail/engine/core"
	"chainmail/internal/binenc"
)

// A batch has at most maxBatchMessages messages, and ends with the one that reaches maxBatchBytes. All
// members must agree on maxBatchMessages, because a sender looks only that far for an acknowledged message.
const (
	maxBatchMessages = 64
	maxBatchBytes    = 64 << 10
)

// fetch is the body of core.FetchMethod.
type fetch struct {
	Receiver core.Key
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
	list(c, &f.Outcomes)
	number(c, &f.Version)
	c.flag(&f.Continues)
	c.flag(&f.OnlyOne)
}

// batch is the answer to a fetch.
type batch struct {
	Messages []Message
	// IsRedelivery reports that the receiver may have tried the message before without leaving a trace,
	// perhaps because the handler killed its process. Such a message is the only one in its batch.
	IsRedelivery bool
}

func (b *batch) code(c *coder) {
	list(c, &b.Messages)
	c.flag(&b.IsRedelivery)
}

// handedOut records up to which position the messages of a queue were in batches.
type handedOut struct {
	last uint64 // in the last batch
	lost uint64 // in a batch whose fate is unknown
}

// serveFetch removes the acknowledged messages in a write of its own, and then answers with the next ones.
func (p *Endpoint) serveFetch(e *core.Execute, env Env) *core.Executed {
	var f fetch
	if !decode(e.Body, &f) {
		return malformed(e)
	}
	var head []*core.Page
	for page := range e.State.Under(queueOf(f.Receiver), "") {
		if head = append(head, page); len(head) == maxBatchMessages {
			break
		}
	}
	acked := 0
	if f.Ack != "" {
		acked = 1 + slices.IndexFunc(head, func(page *core.Page) bool { return idOf(page) == f.Ack }) // rule 3
	}
	switch {
	case e.Delivery.Paused || acked > 0 && !mayStep(e, f.Version):
		return fail(e, core.AppUnavailable, "%s cannot hand out messages at version %d", e.Key, e.Version)
	case acked == 0:
		return answer(e, encode(p.nextBatch(e, &f, head)))
	case !p.hasPreImages(e):
		p.savePreImages(e)
		p.afterSaving(func(ok bool) {
			if ok {
				p.call(notification(p.key, f.Receiver), nil)
			}
		})
		return fail(e, core.AppUnavailable, "%s is being saved for a snapshot", e.Key)
	}
	out := NewOutbox(e, env)
	for _, page := range head[:acked] {
		m, _ := Parse(page.Name, page.Data)
		result := new(Outcome)
		if i := slices.IndexFunc(f.Outcomes, func(o Outcome) bool { return o.ID == m.ID }); i >= 0 {
			result = &f.Outcomes[i]
		}
		out.finish(page.Name, &m, result)
	}
	x := answer(e, nil, out.Take()...)
	x.Again = true
	return x
}

// idOf returns the ID of the message in a page, without decoding the rest.
func idOf(page *core.Page) string {
	var m Message
	c := &coder{decodes: true, in: binenc.NewReader(page.Data)}
	fixed(c, &m.At)
	c.text(&m.ID)
	return m.ID
}

// nextBatch returns the first messages of head, which are the first pages of a queue.
func (p *Endpoint) nextBatch(e *core.Execute, f *fetch, head []*core.Page) *batch {
	b := new(batch)
	if len(head) == 0 {
		if delete(p.handedOut, f.Receiver); len(p.handedOut) == 0 {
			p.handedOut = nil
		}
		return b
	}
	h := p.handedOutTo(e, f.Receiver, head)
	if !f.Continues {
		h.lost = max(h.lost, h.last)
	}
	size := 0
	for i, page := range head {
		_, position := splitQueuePage(page.Name)
		if i == 0 {
			b.IsRedelivery = position <= h.lost
		} else if b.IsRedelivery || f.OnlyOne || size >= maxBatchBytes || len(page.Data) >= maxBatchBytes {
			break
		}
		m, _ := Parse(page.Name, page.Data)
		b.Messages, h.last, size = append(b.Messages, m), position, size+len(page.Data)
	}
	return b
}

// handedOutTo returns the record for a receiver. A new one treats the messages of earlier activations as
// possibly delivered.
func (p *Endpoint) handedOutTo(e *core.Execute, receiver core.Key, head []*core.Page) *handedOut {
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
		p.handedOut = map[core.Key]*handedOut{}
	}
	p.handedOut[receiver] = h
	return h
}
