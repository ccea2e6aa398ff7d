package host

import (
	"context"
	"reflect"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/schema"
)

// FromJSON converts a message of m from JSON to the codec of its type, for callers that are not Go
// programs. Protobuf messages use protobuf's own JSON format. Only a message without fields may be
// left out. The error names neither the method nor the type, because an application's customers see it.
func (m *Method) FromJSON(text []byte) ([]byte, error) {
	if err := schema.CheckPresent(text, m.Message); err != nil {
		return nil, protocol.Errorf(protocol.AppBadBody, "%v", err)
	}
	v := reflect.New(m.Message).Interface()
	if len(text) > 0 {
		if err := codec.ReadJSON(text, v); err != nil {
			return nil, protocol.Errorf(protocol.AppBadBody, "%v", err)
		}
	}
	body, err := codec.MarshalMessage(m.d.Codec, v)
	if err != nil { // for example, it is nested too deeply
		return nil, protocol.Errorf(protocol.AppBadBody, "the message cannot be encoded: %v", err)
	}
	return m.fields.Mark(body), nil
}

// toJSON converts an answer of m to JSON.
func (m *Method) toJSON(body []byte) ([]byte, error) {
	v := reflect.New(m.Answer).Interface()
	if err := m.decodeAnswer(body, v); err != nil {
		return nil, err
	}
	return codec.MarshalJSON(v)
}

// AskJSON calls the actor method m with a message in JSON, and returns the answer in JSON.
func (m *Method) AskJSON(ctx context.Context, s calls.Sender, c calls.Call) (answer []byte, err error) {
	body, decodeErr := m.FromJSON(c.Body)
	if decodeErr != nil && (c.IdempotencyKey == "" || c.ReadOnly) {
		return nil, decodeErr
	}
	if decodeErr != nil {
		// Even a text that this program refuses may repeat a call that another version has run.
		body = m.fields.FromOtherJSON(c.Body)
		c.IsRepeatOnly = true
	}
	c.Body = body
	c.MessageType = m.messageType
	r, err := m.do(ctx, s, c)
	if decodeErr != nil && calls.AppCode(err) == protocol.AppBadBody { // it was not a repeat
		return nil, decodeErr
	}
	if err != nil {
		return nil, m.d.withListed(err)
	}
	answer, err = m.toJSON(r.Body)
	return answer, m.answerError(c.Key.Name, &r, "cannot be written as JSON", err)
}
