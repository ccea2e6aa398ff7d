package codec

import (
	"encoding/json"
	"fmt"
	"reflect"
	"slices"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	"chainmail/internal/actors/schema"
)

// ReadJSON decodes one JSON value, by the rules of JSONReader.
func ReadJSON(raw []byte, v any) error {
	if err := checkJSONSize(raw, v); err != nil {
		return err
	}
	if m, ok := unmarshalTarget(v).(proto.Message); ok {
		return protojson.Unmarshal(raw, m)
	}
	if err := decodeStrict(raw, v); err != nil {
		return schema.Explain(err, reflect.TypeOf(v).Elem())
	}
	return nil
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

var hiddenFields schema.Memo[reflect.Type, bool]

// HasHiddenFields reports whether the stored form of a t may contain more than its JSON does.
func HasHiddenFields(t reflect.Type) bool {
	return hiddenFields.Get(t, func() bool { return slices.ContainsFunc(allTypesIn(t), mayHideField) })
}

func mayHideField(t reflect.Type) bool {
	encodes := encodesItself(JSON, t) || implements(t, textAppenderType)
	return t.Kind() == reflect.Interface || encodes && t != timeType && t.Kind() != reflect.Pointer ||
		anyField(t, func(f reflect.StructField) bool { return tagOf(JSON, f).IsIgnored })
}
