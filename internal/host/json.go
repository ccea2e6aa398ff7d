package host

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"reflect"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"chainmail/engine/protocol"
	"chainmail/internal/calls"
	"chainmail/internal/schema"
)

// FromJSON converts a message of m from JSON to the codec of its type, for callers that are not Go
// programs. Protobuf messages use protobuf's own JSON format. Only a message without fields may be
// left out.
func (m *Method) FromJSON(text []byte) ([]byte, error) {
	if err := schema.CheckPresent(text, m.Message); err != nil {
		return nil, protocol.Errorf(protocol.AppBadBody, "message for %s of type %s: %v", m.Name, m.d.Name, err)
	}
	v := reflect.New(m.Message).Interface()
	if len(text) > 0 {
		if err := readJSON(text, v); err != nil {
			return nil, protocol.Errorf(protocol.AppBadBody, "type %s: %v", m.d.Name, err)
		}
	}
	body, err := m.d.Encode(v)
	if err != nil { // for example, it is nested too deeply
		return nil, protocol.Errorf(protocol.AppBadBody, "%v", err)
	}
	return body, nil
}

// toJSON converts an answer of m to JSON.
func (m *Method) toJSON(body []byte) ([]byte, error) {
	v := reflect.New(m.Answer).Interface()
	if err := m.decodeAnswer(body, v); err != nil {
		return nil, err
	}
	return MarshalJSON(v)
}

// AskJSON calls the actor method m with a message in JSON, and returns the answer in JSON.
func (m *Method) AskJSON(ctx context.Context, s calls.Sender, c calls.Call) (answer []byte, err error) {
	body, decodeErr := m.FromJSON(c.Body)
	if c.CallerKey != "" && !c.ReadOnly {
		// Even a text that this program refuses may repeat a call that another version has run.
		c.Fingerprint = m.fingerprint(body, JSONFingerprint(c.Body, decodeErr))
	} else if decodeErr != nil {
		return nil, decodeErr
	}
	c.Body = body
	r, err := s.Do(ctx, c)
	if decodeErr != nil && calls.AppCode(err) == protocol.AppBadBody { // it was not a repeat
		return nil, decodeErr
	}
	if err != nil {
		return nil, m.d.withListed(err)
	}
	answer, err = m.toJSON(r.Body)
	return answer, m.answerError(c.Key.Name, &r, "cannot be written as JSON", err)
}

// readJSON decodes JSON. It refuses unknown fields, because a misspelt field would be lost
// silently.
func readJSON(raw []byte, v any) error {
	if m, ok := unmarshalTarget(v).(proto.Message); ok {
		return protojson.Unmarshal(raw, m)
	}
	r := json.NewDecoder(bytes.NewReader(raw))
	r.DisallowUnknownFields()
	if err := r.Decode(v); err != nil {
		return schema.Explain(err, reflect.TypeOf(v).Elem())
	}
	if _, err := r.Token(); !errors.Is(err, io.EOF) {
		return errors.New("there is more text after the JSON value")
	}
	return nil
}

// MarshalJSON returns the JSON of the value that v points to, in the form that FromJSON reads.
func MarshalJSON(v any) ([]byte, error) {
	if m, ok := marshalSource(v).(proto.Message); ok {
		return protojson.Marshal(m)
	}
	return json.Marshal(v)
}

// ShowState renders a key's pages as human-readable JSON: fields with their values, and containers
// with the number of their pages. Values that JSON cannot represent are shown as text. The
// tag json renames or hides a field; its options do not apply.
func (d *Type) ShowState(pages map[string][]byte) (json.RawMessage, error) {
	if d.IsNewer(pages) { // the fields may have changed their meaning
		return nil, protocol.Errorf(protocol.AppNewerSchema, "the state has schema version %s of type %s, and this program "+
			"knows only schema version %d; ask a member with the later program",
			pages[schemaPage], d.Name, d.SchemaVersion)
	}
	if d.IsOld(pages) {
		// If Migrate fails, show the old state to help debug it.
		if converted, err := d.migratedPages(pages); err == nil {
			pages = converted
		}
	}
	out := map[string]any{}
	state := reflect.New(d.State).Elem()
	for _, f := range d.plan {
		if f.jsonName == "" { // hidden by its tag
			continue
		}
		if f.isContainer {
			out[f.jsonName] = map[string]int{"pages": countPages(pages, f.name+"/")}
			continue
		}
		v := state.FieldByIndex(f.index)
		if b, ok := pages[f.name]; ok {
			if err := d.Codec.Unmarshal(b, v.Addr().Interface()); err != nil {
				return nil, fmt.Errorf("type %s: page %s of %d bytes: %w", d.Name, f.name, len(b), err)
			}
		}
		b, err := MarshalJSON(v.Addr().Interface())
		if err != nil { // not every value can be JSON
			out[f.jsonName] = fmt.Sprintf("%+v", v.Interface())
			continue
		}
		out[f.jsonName] = json.RawMessage(b)
	}
	return json.Marshal(out)
}

func countPages(pages map[string][]byte, prefix string) (n int) {
	for name := range pages {
		if strings.HasPrefix(name, prefix) && name != prefix { // the page named prefix holds the bounds
			n++
		}
	}
	return n
}
