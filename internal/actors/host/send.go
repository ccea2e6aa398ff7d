package host

import (
	"cmp"
	"context"
	"fmt"
	"reflect"
	"slices"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/messages"
	"chainmail/rpc"
)

// SendOptions are the options of a durable message, such as its delay and the sender's methods
// that get its answer or its failure.
type SendOptions struct {
	Delay              time.Duration
	ReplyTo, OnFailure *Method
	Tag                string // see messages.Message
	IsExempt           bool   // messages.MaxOutboxBytes does not apply
}

// SendDurably sends a durable message from the running handler to the method m of a key. message
// points to the method's argument. See actor.Send.
func (m *Method) SendDurably(ctx context.Context, key string, message any, o SendOptions) error {
	body, err := m.Encode(message)
	if err != nil {
		return err
	}
	c := m.Call(key, body)
	if t := Current(ctx); t != nil {
		if err := t.checkCallback("ReplyTo", o.ReplyTo, m, m.Answer); err != nil {
			return rejected(&c, "%v", err)
		}
		if err := t.checkCallback("OnFailure", o.OnFailure, m, m.Message); err != nil {
			return rejected(&c, "%v", err)
		}
	}
	return Send(ctx, c, o)
}

// checkCallback validates a callback that gets the answer or the failure of a durable message. It
// must be nil, or a method of this actor that can decode a value of the type sent, in the codec of
// the message's target method.
func (t *Turn) checkCallback(option string, callback, to *Method, sent reflect.Type) error {
	switch {
	case callback == nil:
	case callback.d != t.i.d:
		return fmt.Errorf("%s: %s is a method of type %s, and the sender has type %s",
			option, callback.Name, callback.d.Name, t.i.d.Name)
	case callback.Message != sent:
		return fmt.Errorf("%s: %s takes %s, and would be sent %s", option, callback.Name, callback.Message, sent)
	case reflect.TypeOf(callback.d.Codec) != reflect.TypeOf(to.d.Codec):
		return fmt.Errorf("%s: the types %s and %s have different codecs", option, callback.d.Name, to.d.Name)
	}
	return nil
}

func rejected(c *calls.Call, format string, args ...any) error {
	return &rpc.Error{Class: rpc.ErrRejected, Type: c.Key.Type, Key: c.Key.Name, Method: c.Method,
		Text: fmt.Sprintf(format, args...)}
}

// Send sends an encoded durable message from the running handler, to be committed with its
// changes. It does not check the callbacks in o.
func Send(ctx context.Context, c calls.Call, o SendOptions) error {
	t := Current(ctx)
	switch {
	case t == nil: // there is no commit that could store the message
		return rejected(&c, "Send needs the context of a handler; elsewhere, use Ask with an idempotency key")
	case o.Delay < 0:
		return rejected(&c, "the delay is %s; it must not be negative", o.Delay)
	}
	c.Body = calls.Sendable(t.i.h.placement(), c.Key.Type, c.Body)
	m := messages.Message{To: c.Key, Method: c.Method, Body: c.Body, TTL: c.TTL, Tag: o.Tag, IsExternal: c.IsExternal}
	if o.Delay > 0 {
		m.At = t.i.h.Now().Add(o.Delay)
	}
	if o.ReplyTo != nil {
		m.ReplyTo = o.ReplyTo.Name
	}
	if o.OnFailure != nil {
		m.OnFailure = o.OnFailure.Name
	}
	// The interceptors run now, and not at the delivery, so that the metadata that they add is
	// stored with the message.
	err := calls.Intercept(ctx, t.i.h.cfg.Caller.Outgoing, &c.Request, func(ctx context.Context) error {
		c.Metadata = calls.MetadataOf(ctx, calls.SentMetadata)
		m.Metadata = c.Metadata
		return t.ValidateMessage(&c)
	})
	if err != nil {
		return err
	}
	return t.send(m, o.IsExempt)
}

// Post sends a durable message to an internal method. It skips validation, interceptors and the
// size limit of the outbox.
func (t *Turn) Post(m messages.Message) { t.mutateOrReport("Post", func() { t.addMessage(m) }) }

// Withdraw makes the messages that earlier turns have sent with the given tags fail with cause, unless
// they have run. See messages.Withdraw.
func (t *Turn) Withdraw(tags map[string]bool, cause protocol.AppError) {
	t.mutateOrReport("Withdraw", t.onSuccess(func() []protocol.Change {
		return messages.Withdraw(t.e.State, tags, cause)
	}))
}

// BytesBesideState returns the size of the durable messages and the outcomes that the key stored when the
// turn began.
func (t *Turn) BytesBesideState() int { return int(t.e.Size.Messages + t.e.Size.Outcomes) }

// OutboxIsFull reports whether the durable messages that the key stores, with those of this turn,
// have reached the size limit of its outbox.
func (t *Turn) OutboxIsFull() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.e.MessageBytes()+t.sentBytes() >= messages.MaxOutboxBytes
}

// HasQueued reports whether the key stored a queued or delayed message for one of the methods when the turn began.
func (t *Turn) HasQueued(methods ...string) bool {
	for p := range t.e.State.Under(protocol.MessagePrefix, "") {
		if m, status, _ := messages.Parse(p.Name, p.Data); status != messages.Dead && slices.Contains(methods, m.Method) {
			return true
		}
	}
	return false
}

// ShouldEnd reports whether a handler that works through a batch has to leave the rest to another turn: it has
// called Delete, or has sent half of messages.MaxOutboxBytes.
func (t *Turn) ShouldEnd() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.deleted || t.sentBytes() >= messages.MaxOutboxBytes/2
}

// outgoing collects the durable messages that a handler sends, until they are added to its write.
type outgoing struct {
	messages []messages.Message // not in outbox yet
	bytes    int
	outbox   *messages.Outbox
}

// messageOverhead estimates the bytes that a stored message takes apart from its body and its metadata.
const messageOverhead = 160

// send queues a durable message, to be sent if the handler succeeds. It fails if the outbox is
// full, unless isExempt is set.
func (t *Turn) send(m messages.Message, isExempt bool) (err error) {
	refuse := func(class rpc.Class, format string, args ...any) {
		err = &rpc.Error{Class: class, Type: m.To.Type, Key: m.To.Name, Method: m.Method, Version: t.e.Version,
			Text: fmt.Sprintf(format, args...)}
	}
	misuse := t.mutate("Send", func() {
		sent := t.sentBytes()
		stored := t.e.MessageBytes()
		// The handler of a durable message may overfill the outbox. Otherwise two keys with full
		// outboxes would wait for each other.
		mayOverfill := t.Received() != nil
		switch {
		case isExempt:
			t.addMessage(m)
		case sent >= messages.MaxOutboxBytes: // a retry would fail even with an empty outbox
			refuse(rpc.ErrRejected, "this handler of %s has sent %d bytes already; send the rest from a later message",
				t.i.key, sent)
		case sent+stored >= messages.MaxOutboxBytes && !mayOverfill: // backpressure on the caller
			refuse(rpc.ErrOverloaded, "%s has %d bytes of waiting messages, delayed messages and dead letters; "+
				"see: cluster messages list %s %q", t.i.key, sent+stored, t.i.key.Type, t.i.key.Name)
		default:
			t.addMessage(m)
		}
	})
	return cmp.Or(misuse, err)
}

// sentBytes estimates the size of the messages that the turn has sent. The caller holds t.mu.
func (t *Turn) sentBytes() int {
	if t.outgoing == nil {
		return 0
	}
	return t.outgoing.bytes
}

// addMessage queues a durable message for the turn's commit, without checking any limit. The
// caller holds t.mu.
func (t *Turn) addMessage(m messages.Message) {
	if t.outgoing == nil {
		t.outgoing = &outgoing{outbox: messages.NewOutbox(t.e, t.i.h.env(nil))}
	}
	t.outgoing.messages = append(t.outgoing.messages, m)
	t.outgoing.bytes += len(m.Body) + len(m.Metadata) + messageOverhead
}

// takeMessages moves the durable messages that the handler has sent so far into the key's outbox,
// and returns the page changes that store them.
func (t *Turn) takeMessages() []protocol.Change {
	t.mu.Lock()
	defer t.mu.Unlock()
	o := t.outgoing
	if o == nil {
		return nil
	}
	for _, m := range o.messages {
		o.outbox.Send(m)
	}
	o.messages = nil
	return o.outbox.Take()
}

// Received returns the durable message that the turn runs, or nil.
func (t *Turn) Received() *messages.Message {
	if t.received != nil && t.received.Origin.Type == protocol.OutcomeType { // a call; see dedup.Pending
		return nil
	}
	return t.received
}

// EncodeJSON converts a message for a method of one of this member's actor types from JSON to its codec.
func (t *Turn) EncodeJSON(typ, method string, text []byte) ([]byte, error) {
	d := t.i.h.types[typ]
	if d == nil {
		return nil, protocol.Errorf(protocol.AppInvalid, "member %s has no actor type %q of its own", t.Member(), typ)
	}
	m := d.Method(method)
	if m == nil {
		return nil, protocol.Errorf(protocol.AppInvalid, "%v", d.NoMethod(method))
	}
	body, err := m.FromJSON(text)
	if err != nil {
		return nil, fmt.Errorf("message for %s of type %s: %w", method, typ, err)
	}
	return body, nil
}

// ValidateMessage returns an error if c cannot be sent as a durable message.
func (t *Turn) ValidateMessage(c *calls.Call) error {
	if len(c.Body) > messages.MaxBodyBytes {
		return rejected(c, "the message is %d bytes; Send allows %d; store the data in a key, and send its name",
			len(c.Body), messages.MaxBodyBytes)
	}
	return t.i.h.cfg.Caller.Validate(c)
}
