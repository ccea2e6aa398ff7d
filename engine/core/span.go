package core

import "chainmail/engine/protocol"

// Span is a tracing effect: it reports how long one phase of handling a message took. It has no
// influence on the protocol. Spans are emitted only for messages with metadata, and only if
// Config.Spans is set.
type Span struct {
	Name         string // one of the names below
	Member       string // the replica of a commit or confirmation, otherwise this member
	Key          protocol.Key
	Metadata     string // of the message
	Began, Ended protocol.Time
}

// Names of the tracing spans, one for each phase of handling a message.
const (
	SpanWaiting    = "waiting"    // on the caller's member, until the message could be routed
	SpanHeld       = "held"       // queued at the owner, from arrival until the handler could run
	SpanActivation = "activation" // the part of SpanHeld spent waiting for the activation to be ready
	SpanCommit     = "commit"     // until one replica acknowledged the commit
	SpanConfirm    = "confirm"    // until one replica confirmed the epoch for a read
)

// beforeSending emits a tracing span for the time that a call had to wait before it could be sent
// to its owner.
func (c *callers) beforeSending(p *Call) {
	if c.env.cfg.Spans && p.Metadata != "" && p.held.arrived != 0 {
		c.env.emit(&Span{SpanWaiting, c.env.cfg.Self, p.Key, p.Metadata, p.held.arrived, c.env.now})
	}
}

// beforeRun emits a tracing span for the time that a message was queued at its owner, and another
// for the part of it spent waiting for the activation to start.
func (o *owner) beforeRun(a *activation, h *queuedMessage) {
	if !o.env.cfg.Spans || h.Metadata == "" {
		return
	}
	o.env.emit(&Span{SpanHeld, o.env.cfg.Self, h.Key, h.Metadata, h.arrived, o.env.now})
	if a.opened > h.arrived {
		o.env.emit(&Span{SpanActivation, o.env.cfg.Self, h.Key, h.Metadata, h.arrived, a.opened})
	}
}

// traceRound saves the trace metadata of the messages in a round, so that each replica's
// acknowledgement can be reported as a span.
func (o *owner) traceRound(r *round) {
	if !o.env.cfg.Spans {
		return
	}
	for _, x := range r.batch.answers {
		if x.held.Metadata != "" {
			r.traced = append(r.traced, x.held.Metadata)
		}
	}
}

// emitAckSpans emits tracing spans for the time that a replica took to acknowledge the latest
// round, even if the round has already reached a quorum without that replica.
func (o *owner) emitAckSpans(a *activation, from string) {
	name := SpanConfirm
	if a.sent.commit {
		name = SpanCommit
	}
	for _, m := range a.sent.traced {
		o.env.emit(&Span{name, from, a.slot.id, m, a.sent.began, o.env.now})
	}
}
