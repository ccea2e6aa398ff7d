package msgpack

import (
	"fmt"
	"reflect"

	"github.com/hashicorp/go-msgpack/v2/codec"
)

var (
	lenient = newHandle(codec.DecodeOptions{})
	strict  = newHandle(codec.DecodeOptions{ErrorIfNoField: true})
)

func newHandle(options codec.DecodeOptions) *codec.MsgpackHandle {
	h := &codec.MsgpackHandle{WriteExt: true} // the current specification, with binary and time
	h.DecodeOptions = options
	h.Canonical = true // sorts the keys of maps
	return h
}

// Marshal encodes a request or an answer. It panics if v is not plain data.
func Marshal(v any) []byte {
	var b []byte
	codec.NewEncoderBytes(&b, lenient).MustEncode(v)
	return b
}

// Unmarshal decodes a request or an answer into the zero value that v points to. It ignores unknown
// fields, which a newer binary may send. The result does not refer to b.
func Unmarshal(b []byte, v any) error { return decode(lenient, b, v) }

// UnmarshalStrict is like Unmarshal, but refuses unknown fields.
func UnmarshalStrict(b []byte, v any) error { return decode(strict, b, v) }

func decode(h *codec.MsgpackHandle, b []byte, v any) error {
	s := scanner{rest: b, rejectsEmptyKeys: h.ErrorIfNoField}
	if err := s.skipValue(0); err != nil {
		return err
	}
	if len(s.rest) > 0 {
		return errTrailing
	}
	return codec.NewDecoderBytes(b, h).Decode(v)
}

// CheckType returns an error if values of type t contain a map whose values are not strings or numbers.
// The structs in a map that go-msgpack decodes can alias each other.
func CheckType(t reflect.Type) error {
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array:
		return CheckType(t.Elem())
	case reflect.Struct:
		for f := range t.Fields() {
			if !f.IsExported() && !f.Anonymous { // not encoded
				continue
			}
			if err := CheckType(f.Type); err != nil {
				return err
			}
		}
	case reflect.Map:
		if kind := t.Elem().Kind(); kind != reflect.String && kind > reflect.Float64 {
			return fmt.Errorf("the values of a %s may alias each other; use a slice", t)
		}
	}
	return nil
}
