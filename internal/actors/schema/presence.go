package schema

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"

	"google.golang.org/protobuf/proto"
)

// Unchecked is a JSON text that may be missing or null. Whoever decodes it later calls CheckPresent.
type Unchecked struct{ json.RawMessage }

// CheckPresent returns an error if the JSON text has no value for a t, so that decoding it would
// silently give the zero value. Only a type without fields may be left out. null is a value only of
// the types that can be nil.
func CheckPresent(text []byte, t reflect.Type) error {
	text = bytes.TrimSpace(text)
	switch {
	case hasNoFields(t):
	case t == reflect.TypeFor[Unchecked]():
	case len(text) == 0:
		return fmt.Errorf("a JSON value is missing; send %s", Of(t))
	case string(text) == "null" && !canBeNil(t):
		return fmt.Errorf("null is not allowed; send %s", Of(t))
	}
	return nil
}

func hasNoFields(t reflect.Type) bool {
	t = Deref(t)
	if t.Kind() != reflect.Struct {
		return false
	}
	if m, ok := reflect.New(t).Interface().(proto.Message); ok {
		return m.ProtoReflect().Descriptor().Fields().Len() == 0
	}
	return t.NumField() == 0
}

func canBeNil(t reflect.Type) bool {
	k := t.Kind()
	return k == reflect.Pointer || k == reflect.Interface || k == reflect.Slice || k == reflect.Map
}
