package codec

import (
	"bytes"
	"encoding"
	"encoding/json"
	"math"
	"reflect"

	"github.com/fxamacker/cbor/v2"
	"google.golang.org/protobuf/proto"
)

// Codec encodes and decodes the messages and the state pages of an actor type; see actor.Codec.
type Codec interface {
	Marshal(v any) ([]byte, error)
	Unmarshal(data []byte, v any) error
}

// The built-in encodings for messages and states. Package actor exports and documents them.
var (
	CBOR     Codec = cborCodec{}
	JSON     Codec = jsonCodec{}
	Protobuf Codec = protobuf{}
	Binary   Codec = binaryCodec{}
)

// The CBOR encoder and decoder for messages and states. Their options make the encoding
// deterministic, and let every Go string, float and slice survive a round trip. EncMode and
// DecMode fail only for invalid options, so their errors are ignored.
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
		BigIntDec:         cbor.BigIntDecodePointer,
		DefaultMapType:    reflect.TypeFor[map[string]any](),
		UTF8:              cbor.UTF8DecodeInvalid,
		FieldNameMatching: cbor.FieldNameMatchingCaseSensitive,
	}
	cborDecoder, _ = cborOptions.DecMode()
)

type cborCodec struct{}

func (c cborCodec) Marshal(v any) ([]byte, error) { return marshalChecked(c, v) }

// Unmarshal decodes CBOR into v. It copies data first, because an UnmarshalBinary or UnmarshalCBOR
// method may keep it.
func (c cborCodec) Unmarshal(data []byte, v any) error {
	if bytes.HasPrefix(data, longMarker) {
		return UnmarshalMessage(c, data, v)
	}
	return cborDecoder.Unmarshal(bytes.Clone(data), v)
}

type jsonCodec struct{}

func (c jsonCodec) Marshal(v any) ([]byte, error) { return marshalChecked(c, v) }

// Unmarshal decodes JSON into v. It copies data first, because an UnmarshalJSON method may keep
// it.
func (c jsonCodec) Unmarshal(data []byte, v any) error {
	if bytes.HasPrefix(data, longMarker) {
		return UnmarshalMessage(c, data, v)
	}
	return json.Unmarshal(bytes.Clone(data), v)
}

type protobuf struct{}

func (protobuf) Marshal(v any) ([]byte, error) {
	if m, ok := marshalSource(v).(proto.Message); ok {
		return proto.MarshalOptions{Deterministic: true}.Marshal(m)
	}
	return CBOR.Marshal(v)
}

func (protobuf) Unmarshal(data []byte, v any) error {
	if m, ok := unmarshalTarget(v).(proto.Message); ok {
		return proto.Unmarshal(data, m)
	}
	return CBOR.Unmarshal(data, v)
}

type binaryCodec struct{}

func (binaryCodec) Marshal(v any) ([]byte, error) {
	if m, ok := marshalSource(v).(encoding.BinaryMarshaler); ok {
		return m.MarshalBinary()
	}
	return CBOR.Marshal(v)
}

func (binaryCodec) Unmarshal(data []byte, v any) error {
	if m, ok := unmarshalTarget(v).(encoding.BinaryUnmarshaler); ok {
		return m.UnmarshalBinary(data)
	}
	return CBOR.Unmarshal(data, v)
}

// marshalSource returns the pointer on which to look for marshaling methods: the *T if v is a **T,
// as for a field of type *T, and otherwise v. For a nil *T, it returns a new T.
func marshalSource(v any) any {
	p := reflect.ValueOf(v)
	if !isPointerToPointer(p) {
		return v
	}
	if p.Elem().IsNil() {
		return reflect.New(p.Elem().Type().Elem()).Interface()
	}
	return p.Elem().Interface()
}

// unmarshalTarget is like marshalSource, but stores the pointer to a new T through v.
func unmarshalTarget(v any) any {
	target := marshalSource(v)
	if p := reflect.ValueOf(v); isPointerToPointer(p) && p.Elem().IsNil() {
		p.Elem().Set(reflect.ValueOf(target))
	}
	return target
}

func isPointerToPointer(v reflect.Value) bool {
	return v.Kind() == reflect.Pointer && v.Elem().Kind() == reflect.Pointer
}

// Owned wraps c, if necessary, so that encoded bytes and Go values never alias. Otherwise
// modifying a value could modify its page. CBOR, JSON and Protobuf already copy. Binary is
// wrapped, because aliasing depends on the methods of the value's type. A nil c means CBOR.
func Owned(c Codec) Codec {
	switch c.(type) {
	case nil:
		return CBOR
	case cborCodec, jsonCodec, protobuf:
		return c
	}
	return copying{c}
}

// Name returns the name of c, which must be a result of Owned. Hashes that members store and send
// include it, so it must never change.
func Name(c Codec) string {
	switch c.(type) {
	case cborCodec:
		return "host.cborCodec"
	case jsonCodec:
		return "host.jsonCodec"
	case protobuf:
		return "host.protobuf"
	}
	return "host.copying"
}

type copying struct{ Codec }

func (c copying) Marshal(v any) ([]byte, error) {
	b, err := c.Codec.Marshal(v)
	return bytes.Clone(b), err
}

func (c copying) Unmarshal(data []byte, v any) error { return c.Codec.Unmarshal(bytes.Clone(data), v) }

// Lossless returns a codec that encodes values of type elem without loss. A new container
// needs one, because it may later be assigned to a state that uses any codec.
func Lossless(elem reflect.Type) Codec {
	switch {
	case elem == nil:
	case embeds(elem) && encodingProblem(CBOR, elem, nil) == "":
		// elem may be a proto.Message only by embedding one. Protobuf would drop its other fields.
	case EncodesNatively(Protobuf, elem):
		return Protobuf
	case encodingProblem(CBOR, elem, nil) != "" && encodingProblem(JSON, elem, nil) == "":
		return JSON
	}
	return CBOR
}
