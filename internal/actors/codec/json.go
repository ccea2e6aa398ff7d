package codec

import (
	"bytes"
	"encoding"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"io"
	"reflect"
	"sync"
	"unicode/utf8"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"chainmail/internal/actors/schema"
)

// ReadJSON decodes one JSON value, by the rules of JSONReader.
func ReadJSON(raw []byte, v any) error {
	isValid := json.Valid(raw)
	if isValid {
		if err := checkJSONSize(raw, v); err != nil {
			return err
		}
	}
	if m, ok := unmarshalTarget(v).(proto.Message); ok {
		return protojson.Unmarshal(raw, m)
	}
	if !utf8.Valid(raw) { // the decoder would replace the invalid bytes
		return errors.New("the JSON is not valid UTF-8")
	}
	if !isValid {
		return syntaxError(raw)
	}
	if err := decodeStrict(bytes.TrimSpace(raw), v); err != nil {
		return schema.Explain(err, reflect.TypeOf(v).Elem())
	}
	return nil
}

// syntaxError returns the error for a text that is not exactly one JSON value.
func syntaxError(text []byte) error {
	err := json.NewDecoder(bytes.NewReader(text)).Decode(new(json.RawMessage))
	switch {
	case errors.Is(err, io.EOF):
		return errors.New("there is no JSON value")
	case err == nil:
		return errors.New("there is more text after the JSON value")
	}
	return err
}

// MarshalJSON returns the JSON of the value that v points to, in the form that ReadJSON reads.
func MarshalJSON(v any) ([]byte, error) {
	if m, ok := marshalSource(v).(proto.Message); ok {
		return protojson.Marshal(m)
	}
	return json.Marshal(v)
}

// Show renders the value that ptr points to.
func Show(ptr reflect.Value) json.RawMessage {
	text, err := MarshalJSON(ptr.Interface())
	switch {
	case err == nil:
	case HasHiddenFields(ptr.Type()): // package fmt would print them
		text, _ = json.Marshal(fmt.Sprintf("not shown: %v", err))
	default:
		text, _ = json.Marshal(fmt.Sprintf("%+v", ptr.Elem().Interface()))
	}
	return text
}

var hiddenFields sync.Map // of reflect.Type to bool

// HasHiddenFields reports whether the stored form of a t may contain more than its JSON does.
func HasHiddenFields(t reflect.Type) bool {
	has, ok := hiddenFields.Load(t)
	if !ok {
		has = findHiddenField(t, map[reflect.Type]bool{timeType: true, jsonNumberType: true})
		hiddenFields.Store(t, has)
	}
	return has.(bool)
}

func findHiddenField(t reflect.Type, seen map[reflect.Type]bool) bool {
	if seen[t] {
		return false
	}
	seen[t] = true
	switch reflect.New(t).Interface().(type) {
	case json.Marshaler, jsonv2.MarshalerTo, encoding.TextMarshaler:
		return true
	}
	switch t.Kind() {
	case reflect.Interface:
		return true
	case reflect.Map:
		return findHiddenField(t.Key(), seen) || findHiddenField(t.Elem(), seen)
	case reflect.Pointer, reflect.Slice, reflect.Array:
		return findHiddenField(t.Elem(), seen)
	case reflect.Struct:
		for f := range t.Fields() {
			if f.Tag.Get("json") == "-" || findHiddenField(f.Type, seen) {
				return true
			}
		}
	}
	return false
}
