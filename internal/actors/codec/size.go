package codec

import (
	"bytes"
	"encoding/json"
	"fmt"
	"reflect"
	"strings"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"chainmail/internal/actors/schema"
)

// MaxDecodedBytes limits the Size of a value from outside the program. Neither its bytes nor its number of
// values bound that, because {} stands for a struct of any size.
const MaxDecodedBytes = 64 << 20

// NegligibleBytes is the Size up to which a message is not worth measuring.
const NegligibleBytes = 256 << 10

// Size estimates what a decoder allocates for the slices, maps and pointers in a value. It leaves out texts,
// which take no more than their encoding.
type Size struct {
	Bytes   int
	Structs int // that are elements of slices

	overfullArray reflect.Type // has more elements than fit, which the decoder skips
}

// Check returns an error if s exceeds maxBytes.
func (s Size) Check(maxBytes int) error {
	if s.Bytes > maxBytes {
		return fmt.Errorf("its lists and maps would take %d bytes of memory; at most %d are allowed, so send fewer elements",
			s.Bytes, maxBytes)
	}
	return nil
}

// MeasureJSON returns the Size of a valid JSON text as a t, without decoding it.
func MeasureJSON(text []byte, t reflect.Type) Size { return measure(JSON, text, t) }

// checkJSONSize returns an error if a JSON text is too large to be decoded into v. Decoding refuses a malformed one.
func checkJSONSize(text []byte, v any) error {
	t := reflect.TypeOf(v).Elem()
	if len(text)*MaxValueBytes(t) <= MaxDecodedBytes || !json.Valid(text) {
		return nil
	}
	return MeasureJSON(text, t).Check(MaxDecodedBytes)
}

// Measure returns the Size of an encoded message. It is zero if the message is malformed or encodes itself, and may
// be zero in place of up to NegligibleBytes.
func (m *Message) Measure(body []byte) Size {
	header, value := CutAnnotation(body)
	size := m.measureValue(value)
	if header != nil {
		size.Bytes += m.measureHeader(body, header)
	}
	return size
}

func (m *Message) measureValue(body []byte) Size {
	if m.isProtobuf {
		v := marshalSource(reflect.New(m.t).Interface()).(proto.Message)
		return Size{Bytes: measureProtobuf(body, v.ProtoReflect().Descriptor(), protowire.DefaultRecursionLimit)}
	}
	if m.syntax == nil || len(body)*m.valueBytes <= NegligibleBytes || !m.syntax.isValid(body) {
		return Size{}
	}
	return measure(Base(m.codec), body, m.t)
}

// These are the sizes of Go's runtime.
const (
	headerBytes   = 48  // of a map, or of a message of Protobuf
	scalarBytes   = 16  // of a string, an interface, or a small value in an interface
	spareMapSlots = 7   // in a map with one entry
	maxInlineSlot = 144 // larger entries are allocated one by one
)

var maxValueBytes schema.Memo[reflect.Type, int]

// MaxValueBytes bounds what one value of JSON or CBOR adds to the Size of a t. It is 0 unless t has slices, maps,
// pointers or interfaces. Most texts are so short that this bound makes measuring them needless.
func MaxValueBytes(t reflect.Type) int {
	const allocations = 3 // its room in a slice or map, the target of its pointer, and what that embeds
	return maxValueBytes.Get(t, func() int { return allocations * largestAllocation(t) })
}

func largestAllocation(t reflect.Type) (n int) {
	for _, t := range allTypesIn(t) {
		switch t.Kind() {
		case reflect.Interface:
			n = max(n, headerBytes+entryBytes(typesInInterface[objectClass], true))
		case reflect.Struct:
			n = max(n, StructOf(JSON, t).EmbeddedBytes)
		case reflect.Map:
			n = max(n, headerBytes+entryBytes(t, true))
		case reflect.Pointer, reflect.Slice:
			n = max(n, int(t.Elem().Size()))
		}
	}
	return n
}

func entryBytes(mapType reflect.Type, isFirst bool) int {
	slot := int(mapType.Key().Size() + mapType.Elem().Size())
	if isFirst {
		return slot + spareMapSlots*min(slot, maxInlineSlot)
	}
	return slot
}

func measureProtobuf(b []byte, d protoreflect.MessageDescriptor, depthLeft int) int {
	total := headerBytes + scalarBytes*d.Fields().Len()
	for len(b) > 0 && depthLeft > 0 {
		number, wireType, size := protowire.ConsumeField(b)
		if size < 0 { // the decoder stops here too
			break
		}
		if f := d.Fields().ByNumber(number); f != nil && f.Message() != nil && wireType == protowire.BytesType {
			_, _, tagSize := protowire.ConsumeTag(b)
			inner, _ := protowire.ConsumeBytes(b[tagSize:])
			total += measureProtobuf(inner, f.Message(), depthLeft-1)
		}
		b = b[size:]
	}
	return total
}

// meter walks an encoded value and its Go type together.
type meter struct {
	codec Codec // CBOR or JSON
	syntax
	Size
}

func measure(c Codec, b []byte, t reflect.Type) Size {
	m := meter{codec: c, syntax: syntaxOf(c)}
	m.addValue(b, t)
	return m.Size
}

// addValue adds what the first value in b allocates as a t, and returns the bytes after it. t is nil if the
// decoder skips the value.
func (m *meter) addValue(b []byte, t reflect.Type) (rest []byte) {
	for m.codec == CBOR && b[0]&0xe0 == cborTag { // the decoder ignores those that it does not know
		_, _, size := cborHead(b)
		b = b[size:]
	}
	if t == jsonRawType { // it stays a text
		t = nil
	}
	class, c := m.enter(b)
	if class == scalarClass || t == nil {
		var value []byte
		value, rest = cut(m.syntax, b)
		if t == nil || string(bytes.Trim(value, jsonSpace)) == m.null() {
			return rest
		}
	}
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
		m.Bytes += int(t.Size())
	}
	switch {
	case t.Kind() == reflect.Interface:
		m.Bytes += scalarBytes
		t = typesInInterface[class]
	case t.Kind() == reflect.Struct && class == objectClass:
		m.Bytes += StructOf(m.codec, t).EmbeddedBytes
	}
	if class == scalarClass {
		return rest
	}
	if t.Kind() == reflect.Map {
		m.Bytes += headerBytes
	}
	var isItem bool
	for c, isItem = m.step(c); isItem; c, isItem = m.step(c) {
		var key []byte
		if class == objectClass {
			key, c = cutKey(m.syntax, c)
		}
		c.rest = m.addValue(c.rest, m.addItem(t, key, c.index))
	}
	return c.rest
}

var typesInInterface = [...]reflect.Type{listClass: reflect.TypeFor[[]any](), objectClass: reflect.TypeFor[map[string]any]()}

// addItem adds the room for an item of a t, and returns its type. key is nil in a list. count includes the item,
// and in an object the keys too.
func (m *meter) addItem(t reflect.Type, key []byte, count int) reflect.Type {
	switch kind := t.Kind(); {
	case kind == reflect.Slice && key == nil:
		m.Bytes += int(t.Elem().Size())
		if t.Elem().Kind() == reflect.Struct {
			m.Structs++
		}
	case kind == reflect.Map && key != nil:
		m.Bytes += entryBytes(t, count == 2)
	case kind == reflect.Struct && key != nil:
		if key[0] == cborText|cborIndefinite { // the name comes in chunks, which no encoder of ours writes
			m.Bytes += MaxDecodedBytes + 1
		}
		return m.fieldType(t, string(m.name(key)))
	case kind == reflect.Struct && count <= len(StructOf(m.codec, t).Fields): // the option toarray of CBOR
		return StructOf(m.codec, t).Fields[count-1].Type
	case kind == reflect.Array && count > t.Len() && !decodesItself(t):
		m.overfullArray = t
	}
	return elemTypeOf(t)
}

// fieldType returns the type of the field of t that a name may fill, or nil.
func (m *meter) fieldType(t reflect.Type, name string) reflect.Type {
	s := StructOf(m.codec, t)
	if f := s.Find(name); f != nil {
		return f.Type
	}
	for _, f := range s.Fields {
		if strings.EqualFold(f.GoName, name) { // as in the JSON of Protobuf
			return f.Type
		}
	}
	return nil
}

func elemTypeOf(t reflect.Type) reflect.Type {
	if t.Kind() == reflect.Map || t.Kind() == reflect.Slice || t.Kind() == reflect.Array {
		return t.Elem()
	}
	return nil
}
