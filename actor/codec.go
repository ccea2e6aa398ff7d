package actor

import (
	"bytes"
	"encoding"
	"encoding/json"
	"math"
	"reflect"

	"github.com/fxamacker/cbor/v2"
	"google.golang.org/protobuf/proto"
)

// Codec encodes messages and pages. v is always a pointer. Equal values should have equal bytes,
// because pages with different bytes are sent to the replicas.
type Codec interface {
	Marshal(v any) ([]byte, error)
	Unmarshal(data []byte, v any) error
}

// The codecs for Options. CBOR and JSON refuse values that are nested more than 1,000 levels deep,
// and values that they could not decode again.
var (
	// CBOR is the default (RFC 8949). Fields are named by the tag cbor, or else by the tag json.
	// Times are stored in UTC and must lie in the years 0 to 9999. Inside an interface, integers are
	// decoded as int64, and maps need strings as keys.
	CBOR Codec = cborCodec{}
	// JSON uses encoding/json.
	JSON Codec = jsonCodec{}
	// Protobuf is for values that are proto.Messages. It encodes all others with CBOR.
	Protobuf Codec = protobuf{}
	// Binary is for values that implement encoding.BinaryMarshaler and BinaryUnmarshaler. It encodes
	// all others with CBOR.
	Binary Codec = binaryCodec{}
)

// These options make the encoding deterministic, and let every Go string, float and slice survive a
// round trip. The modes fail only for invalid options.
var (
	cborEncoder, _ = cbor.EncOptions{
		Sort:       cbor.SortBytewiseLexical,
		NaNConvert: cbor.NaNConvertNone,
		InfConvert: cbor.InfConvertNone,
		Time:       cbor.TimeRFC3339NanoUTC,
		TimeTag:    cbor.EncTagRequired,
	}.EncMode()
	cborOptions = cbor.DecOptions{
		MaxNestedLevels:   2 * maxDepth,
		MaxArrayElements:  math.MaxInt32,
		MaxMapPairs:       math.MaxInt32,
		IntDec:            cbor.IntDecConvertSignedOrBigInt,
		DefaultMapType:    reflect.TypeFor[map[string]any](),
		UTF8:              cbor.UTF8DecodeInvalid,
		FieldNameMatching: cbor.FieldNameMatchingCaseSensitive,
	}
	cborDecoder, _ = cborOptions.DecMode()
)

type cborCodec struct{}

func (c cborCodec) Marshal(v any) ([]byte, error) { return marshalChecked(c, cborEncoder.Marshal, v) }

// Unmarshal copies data, because an UnmarshalBinary or UnmarshalCBOR may keep it.
func (cborCodec) Unmarshal(data []byte, v any) error {
	return cborDecoder.Unmarshal(bytes.Clone(data), v)
}

type jsonCodec struct{}

func (c jsonCodec) Marshal(v any) ([]byte, error) { return marshalChecked(c, json.Marshal, v) }

// Unmarshal copies data, because an UnmarshalJSON may keep it.
func (jsonCodec) Unmarshal(data []byte, v any) error { return json.Unmarshal(bytes.Clone(data), v) }

type protobuf struct{}

func (protobuf) Marshal(v any) ([]byte, error) {
	if m, ok := pointee(v, false).(proto.Message); ok {
		return proto.MarshalOptions{Deterministic: true}.Marshal(m)
	}
	return CBOR.Marshal(v)
}

func (protobuf) Unmarshal(data []byte, v any) error {
	if m, ok := pointee(v, true).(proto.Message); ok {
		return proto.Unmarshal(data, m)
	}
	return CBOR.Unmarshal(data, v)
}

type binaryCodec struct{}

func (binaryCodec) Marshal(v any) ([]byte, error) {
	if m, ok := pointee(v, false).(encoding.BinaryMarshaler); ok {
		return m.MarshalBinary()
	}
	return CBOR.Marshal(v)
}

func (binaryCodec) Unmarshal(data []byte, v any) error {
	if m, ok := pointee(v, true).(encoding.BinaryUnmarshaler); ok {
		return m.UnmarshalBinary(data)
	}
	return CBOR.Unmarshal(data, v)
}

// pointee returns the pointer that a codec needs. That is v, unless v points to another pointer, as
// for a field of type *T. Then it is the inner pointer. If the inner pointer is nil, pointee
// returns a new T, and also stores it if fill is set.
func pointee(v any, fill bool) any {
	p := reflect.ValueOf(v)
	if p.Kind() != reflect.Pointer || p.Elem().Kind() != reflect.Pointer {
		return v
	}
	if !p.Elem().IsNil() {
		return p.Elem().Interface()
	}
	made := reflect.New(p.Elem().Type().Elem())
	if fill {
		p.Elem().Set(made)
	}
	return made.Interface()
}

// owned returns a codec that shares no memory with its callers. Encoded bytes must not change with
// the value, nor a page with a decoded value. The codecs of this package copy data themselves,
// except Binary, where it depends on the type.
func owned(c Codec) Codec {
	switch c.(type) {
	case nil:
		return CBOR
	case cborCodec, jsonCodec, protobuf:
		return c
	}
	return copying{c}
}

type copying struct{ Codec }

func (c copying) Marshal(v any) ([]byte, error) {
	b, err := c.Codec.Marshal(v)
	return bytes.Clone(b), err
}

func (c copying) Unmarshal(data []byte, v any) error { return c.Codec.Unmarshal(bytes.Clone(data), v) }
