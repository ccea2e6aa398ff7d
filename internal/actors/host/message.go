package host

import (
	"bytes"
	"context"
	"reflect"
	"slices"
	"strings"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/dedup"
)

// Fields returns what compares the encoded messages of m with its type in this program.
func (m *Method) Fields() *codec.Message { return m.fields }

// Encode encodes the message of m that v points to.
func (m *Method) Encode(v any) ([]byte, error) {
	body, err := m.d.Encode(v)
	if err != nil || m.isInternal() { // it declares no type of message
		return body, err
	}
	return m.fields.Mark(body), nil
}

// EncodeAnswer encodes the answer that v points to. ctx is that of the handler.
func (m *Method) EncodeAnswer(ctx context.Context, v any) ([]byte, error) {
	body, err := m.d.Encode(v)
	t := Current(ctx)
	if err != nil || t == nil {
		return body, err
	}
	body = t.Sendable(body)
	if t.received == nil || t.received.ReplyTo == "" {
		return body, nil
	}
	return m.answerFields.Mark(body), nil // it is the message of the method ReplyTo, or a run stores it
}

// Sendable returns an encoded message in the form that all members of the cluster can decode.
func (t *Turn) Sendable(body []byte) []byte {
	return calls.Sendable(t.i.h.placement(), t.i.d.Name, body)
}

// reserveDecoded takes memory for decoding a message from outside the program, or refuses the message. The caller
// must release the returned bytes.
func (m *Method) reserveDecoded(t *Turn, e *protocol.Execute) (bytes int, _ error) {
	if !e.IsExternal || m.isInternal() || t.runsStoredMessage() {
		return 0, nil
	}
	size := m.fields.Measure(e.Body)
	switch err := size.Check(codec.MaxDecodedBytes); {
	case err != nil:
		return 0, protocol.Errorf(protocol.AppBadBody, "the message is too large: %v", err)
	case size.Bytes <= codec.NegligibleBytes:
		return 0, nil
	case !t.i.h.cfg.Messages.Reserve(size.Bytes, 0):
		return 0, protocol.Errorf(protocol.AppOverloaded, "too many messages with large lists or maps are running; "+
			"try again later, or raise limits.memory")
	}
	return size.Bytes, nil
}

// Decode decodes a message of m into the value that v points to. It fails if the message sets a field that
// this program lacks, because it would mean something else without it. ctx is that of the handler.
func (m *Method) Decode(ctx context.Context, body []byte, v any) error {
	t := Current(ctx)
	if t != nil && t.runsStoredMessage() {
		return m.DecodeStored(t, body, v)
	}
	return m.decode(t, body, v, nil)
}

// DecodeStored is Decode for a message that was stored, which nobody can send again without a retired field.
func (m *Method) DecodeStored(t *Turn, body []byte, v any) error {
	return m.decode(t, body, v, func(path string) bool { return m.IsRetired(t, path) })
}

// IsRetired reports whether a stored message of m may lose the field at a path. See
// membership.Placement.IsRetired.
func (m *Method) IsRetired(t *Turn, path string) bool {
	return t.i.h.placement().IsRetired(m.d.Name, membership.Field{Of: membership.OfMessage + m.Name, Path: path})
}

// runsStoredMessage reports whether the turn belongs to a durable message or a reminder.
func (t *Turn) runsStoredMessage() bool {
	return t.Received() != nil || t.e != nil && hostMethodOf(t.e.Method).mayBeReminder
}

func (m *Method) decode(t *Turn, body []byte, v any, isRetired func(path string) bool) error {
	if err := m.d.Decode(body, v); err != nil {
		return err
	}
	path := m.fields.Dropped(body, v, isRetired)
	if path == "" {
		return nil
	}
	const format = "the message of %s sets the field %.128q, which %s lacks in this member's program; %s"
	typ := reflect.TypeOf(v).Elem()
	// As with a new method, the call is not wrong during a rollout, and a durable message must wait.
	if t != nil && m.mayBeKnown(t.i.h.placement(), path) {
		return protocol.Errorf(protocol.AppUnavailable, format, m.Name, path, typ, "try again when all members have the field")
	}
	return protocol.Errorf(protocol.AppBadBody, format, m.Name, path, typ, "leave the field unset, or add it to the program")
}

// IsSameMessage reports whether two encoded messages of m set the same fields to the same values. Programs
// with other fields encode them differently. Annotations do not count, because older senders have none.
func (m *Method) IsSameMessage(a, b []byte) bool {
	a, b = codec.WithoutAnnotation(a), codec.WithoutAnnotation(b)
	if bytes.Equal(a, b) || m.isInternal() {
		return bytes.Equal(a, b)
	}
	if fields := m.fields.SetFields(a); fields != nil && bytes.Equal(fields, m.fields.SetFields(b)) {
		return true
	}
	again := m.fields.Reencode(a) // for the encodings that show no fields
	return again != nil && bytes.Equal(again, m.fields.Reencode(b))
}

// mayBeKnown reports whether another member may have the field at a path of m's message, which this
// program lacks.
func (m *Method) mayBeKnown(p *membership.Placement, path string) bool {
	isElement := strings.HasSuffix(path, "]")
	if codec.EncodesNatively(m.d.Codec, m.Message) || strings.Count(path, ".") >= maxShapeDepth || isElement {
		return true // members do not register such a field, or the length of an array
	}
	own := m.d.fieldsOf(membership.OfMessage+m.Name, m.Message)
	// The paths are not compared, because a type that contains itself is registered only once.
	isMissing := func(f membership.Field) bool { return f.Of == membership.OfMessage+m.Name && !slices.Contains(own, f) }
	for _, member := range p.Members {
		types, _ := p.TypesOf(member)
		for _, t := range types {
			if t.Name == m.d.Name && slices.ContainsFunc(t.Fields, isMissing) {
				return true
			}
		}
	}
	return false
}

// messageOf returns what compares the message of a call with that of its repeat, or nil.
func (h *Host) messageOf(e *protocol.Execute) dedup.Message {
	if d := h.types[e.Key.Type]; d != nil && d.Method(e.Method) != nil {
		return d.Method(e.Method).fields
	}
	return nil
}
