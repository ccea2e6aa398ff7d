package actor

import (
	"bytes"
	"encoding"
	"encoding/json"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-msgpack/v2/codec"
	"google.golang.org/protobuf/proto"
)

// Codec encodes messages and pages. v is always a pointer. Equal values should have equal bytes,
// because pages with different bytes are sent to the replicas. MsgPack and JSON refuse values that
// are nested more than about 1,000 levels deep.
type Codec interface {
	Marshal(v any) ([]byte, error)
	Unmarshal(data []byte, v any) error
}

// The codecs for Options. Protobuf is for values that are proto.Messages. Binary is for values that
// implement encoding.BinaryMarshaler and BinaryUnmarshaler. Both encode all other values with
// MsgPack.
var (
	MsgPack  Codec = msgpack{}
	JSON     Codec = jsonCodec{}
	Protobuf Codec = protobuf{}
	Binary   Codec = binaryCodec{}
)

type msgpack struct{}

var msgpackHandle = func() *codec.MsgpackHandle {
	h := &codec.MsgpackHandle{WriteExt: true}
	h.RawToString = true
	h.Canonical = true // sorts the keys of maps
	h.MapType = reflect.TypeFor[map[string]any]()
	h.MapValueReset = true // see immutable
	return h
}()

// Encoders and decoders are reused, because each has a buffer of some KiB.
var (
	encoders = sync.Pool{New: func() any { return &encoder{e: codec.NewEncoderBytes(new([]byte), msgpackHandle)} }}
	decoders = sync.Pool{New: func() any { return codec.NewDecoderBytes(nil, msgpackHandle) }}
)

type encoder struct {
	e   *codec.Encoder
	buf []byte
}

// maxScratch is the largest buffer that is kept for reuse.
const maxScratch = 64 << 10

func (msgpack) Marshal(v any) ([]byte, error) {
	if b := marshalInt(v); b != nil {
		return b, nil
	}
	if err := checkValue(MsgPack, v); err != nil {
		return nil, err
	}
	e := encoders.Get().(*encoder)
	e.e.ResetBytes(&e.buf)
	if err := e.e.Encode(v); err != nil { // a failed encoder is not reused, because it has leftovers
		return nil, err
	}
	out := bytes.Clone(e.buf)
	if cap(e.buf) <= maxScratch {
		encoders.Put(e)
	}
	return out, nil
}

func (msgpack) Unmarshal(data []byte, v any) error {
	if unmarshalInt(data, v) {
		return nil
	}
	if retains(reflect.TypeOf(v)) {
		data = bytes.Clone(data)
	}
	d := decoders.Get().(*codec.Decoder)
	d.ResetBytes(data)
	err := d.Decode(v)
	if err == nil {
		d.ResetBytes(nil)
		decoders.Put(d)
	}
	return err
}

type jsonCodec struct{}

func (jsonCodec) Marshal(v any) ([]byte, error) {
	if err := checkValue(JSON, v); err != nil {
		return nil, err
	}
	return json.Marshal(v)
}

// Unmarshal copies data, because an UnmarshalJSON may keep it.
func (jsonCodec) Unmarshal(data []byte, v any) error { return json.Unmarshal(bytes.Clone(data), v) }

type protobuf struct{}

func (protobuf) Marshal(v any) ([]byte, error) {
	if m, ok := pointee(v, false).(proto.Message); ok {
		return proto.MarshalOptions{Deterministic: true}.Marshal(m)
	}
	return MsgPack.Marshal(v)
}

func (protobuf) Unmarshal(data []byte, v any) error {
	if m, ok := pointee(v, true).(proto.Message); ok {
		return proto.Unmarshal(data, m)
	}
	return MsgPack.Unmarshal(data, v)
}

type binaryCodec struct{}

func (binaryCodec) Marshal(v any) ([]byte, error) {
	if m, ok := pointee(v, false).(encoding.BinaryMarshaler); ok {
		return m.MarshalBinary()
	}
	return MsgPack.Marshal(v)
}

func (binaryCodec) Unmarshal(data []byte, v any) error {
	if m, ok := pointee(v, true).(encoding.BinaryUnmarshaler); ok {
		return m.UnmarshalBinary(data)
	}
	return MsgPack.Unmarshal(data, v)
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
		return MsgPack
	case msgpack, jsonCodec, protobuf:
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

var retainers sync.Map // reflect.Type to bool

// retains reports whether a type decodes itself, or contains such a type. It may then keep the
// bytes that it is given, so it must get a copy.
func retains(t reflect.Type) bool {
	if known, ok := retainers.Load(t); ok {
		return known.(bool)
	}
	yes := readsItself(t, nil)
	retainers.Store(t, yes)
	return yes
}

func readsItself(t reflect.Type, above []reflect.Type) bool {
	p := reflect.PointerTo(t)
	switch {
	case t == reflect.TypeFor[time.Time]() || slices.Contains(above, t):
		return false
	case p.Implements(reflect.TypeFor[encoding.BinaryUnmarshaler]()) || p.Implements(reflect.TypeFor[codec.Selfer]()):
		return true
	}
	above = append(above, t)
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array:
		return readsItself(t.Elem(), above)
	case reflect.Map:
		return readsItself(t.Key(), above) || readsItself(t.Elem(), above)
	case reflect.Struct:
		for i := range t.NumField() {
			if readsItself(t.Field(i).Type, above) {
				return true
			}
		}
	}
	return false
}
