package msgpack

import (
	"cmp"
	"encoding"
	"fmt"
	"reflect"
	"unicode/utf8"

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

func decode(h *codec.MsgpackHandle, b []byte, v any) error {
	s := scanner{rest: b, rejectsEmptyKeys: h.ErrorIfNoField}
	if err := s.skipValue(0); err != nil {
		return err
	}
	if len(s.rest) > 0 {
		return errTrailing
	}
	if err := codec.NewDecoderBytes(b, h).Decode(v); err != nil {
		return err
	}
	return validate(reflect.ValueOf(v))
}

// enumeration is a pointer to a number whose valid values have names.
type enumeration interface {
	fmt.Stringer
	encoding.TextUnmarshaler
}

// validate rejects decoded values that must not enter a placement, whose snapshots are JSON.
func validate(v reflect.Value) error {
	switch v.Kind() {
	case reflect.String:
		// JSON replaces invalid bytes, so a member that restores a snapshot would diverge.
		if !utf8.ValidString(v.String()) {
			return fmt.Errorf("string %.64q is not valid UTF-8", v.String())
		}
	case reflect.Uint8:
		// A snapshot with a value that has no name could not be restored.
		if e, ok := v.Addr().Interface().(enumeration); ok {
			return e.UnmarshalText([]byte(e.String()))
		}
	case reflect.Pointer:
		return validate(v.Elem())
	case reflect.Slice:
		if v.Type() == reflect.TypeFor[[]byte]() {
			return nil
		}
		for i := range v.Len() {
			if err := validate(v.Index(i)); err != nil {
				return err
			}
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if f := v.Type().Field(i); !f.IsExported() && !f.Anonymous { // not decoded
				continue
			}
			if err := validate(v.Field(i)); err != nil {
				return err
			}
		}
	case reflect.Map:
		if kind := v.Type().Elem().Kind(); kind != reflect.String && kind != reflect.Int {
			return fmt.Errorf("the values of a %s may alias each other; use a slice", v.Type())
		}
		for key, value := range v.Seq2() {
			if err := cmp.Or(validate(key), validate(value)); err != nil {
				return err
			}
		}
	}
	return nil
}
