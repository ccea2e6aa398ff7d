package codec

import (
	"bytes"
	"iter"
	"reflect"
	"slices"
	"strconv"
	"sync"
	"unicode"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"chainmail/internal/actors/schema"
)

// Message compares the encoded messages of one type with what this program declares. Another program
// may have more or fewer fields in that type. A field is set unless it has its zero value. Only set
// fields give a message its meaning.
//
// CBOR and JSON also encode the fields that are not set, and a program that lacks a field does not know
// its zero value. So it guesses, and the sender makes the guess right; see Mark.
//
// Message cannot see into values that encode themselves, except for those of Protobuf.
type Message struct {
	codec Codec
	t     reflect.Type
	// outline is made at the first use, because that calls marshalers of the application.
	outline    func() (_ *outline, isAmbiguous bool)
	isProtobuf bool
	syntax     syntax // nil unless the encoding is CBOR or JSON
	valueBytes int    // see MaxValueBytes
}

// NewMessage returns the Message for values of type t that c encodes.
func NewMessage(c Codec, t reflect.Type) *Message {
	isNative := EncodesNatively(c, t)
	m := &Message{codec: c, t: t, isProtobuf: isNative && c == Protobuf}
	if !isNative && Base(c) != nil {
		m.syntax = syntaxOf(Base(c))
		m.valueBytes = MaxValueBytes(t)
	}
	m.outline = sync.OnceValues(func() (*outline, bool) {
		if m.syntax == nil {
			return nil, false
		}
		return outlineOf(Base(c), t)
	})
	return m
}

var messages schema.Memo[codecType, *Message]

// MessageOf is NewMessage with a cache. c must be built in, because a custom codec may not be comparable.
func MessageOf(c Codec, t reflect.Type) *Message {
	return messages.Get(codecType{c, t}, func() *Message { return NewMessage(c, t) })
}

// Mark rewrites a message that the codec has just encoded, so that it shows which fields are set. It
// marks those that only look unset, such as a pointer to 0. It leaves out those that only look set,
// such as a zero UUID. Decoders notice neither. Most messages have no such field, and stay as they are.
func (m *Message) Mark(body []byte) []byte {
	o, isAmbiguous := m.outline()
	if !isAmbiguous || o == nil {
		return body
	}
	header, value := CutAnnotation(body)
	return withPrefix(header, o.rewrite(value, func(o *outline, all []entry) []entry {
		kept := all[:0]
		for _, e := range all {
			isClear := e.field == nil || e.field.isStruct || e.isUnset == looksUnset(o.syntax, e.value)
			if !isClear && e.isUnset {
				continue
			}
			if !isClear {
				e.value = withPrefix([]byte(o.syntax.mark()), e.value)
			}
			kept = append(kept, e)
		}
		return kept
	}))
}

// Unmark is the inverse of Mark.
func (m *Message) Unmark(body []byte) []byte {
	if _, isAmbiguous := m.outline(); !isAmbiguous {
		return body
	}
	if plain := m.Reencode(body); plain != nil {
		return plain
	}
	return body
}

// Dropped returns the path of a set field that the codec has dropped when it decoded body into v, such as
// "Items[].Price". It returns "" if there is none. With Protobuf, the path ends with the field's number.
//
// isRetired is nil, except for a stored message. It reports whether the field at a path is meant to be
// dropped. With Protobuf, those with a reserved number are.
func (m *Message) Dropped(body []byte, v any, isRetired func(path string) bool) string {
	if m.isProtobuf {
		return unknownIn(marshalSource(v).(proto.Message).ProtoReflect(), isRetired != nil)
	}
	o, _ := m.outline()
	return o.dropped(WithoutAnnotation(body), isRetired)
}

// DroppedInList is Dropped for the elements of a list that the codec can decode, from the one with the
// index first on. It also returns the index of the element. Paths begin at the element.
func (m *Message) DroppedInList(body []byte, first int, isRetired func(path string) bool) (index int, path string) {
	body = WithoutAnnotation(body)
	o, _ := m.outline()
	if o == nil || !o.syntax.isValid(body) {
		return 0, ""
	}
	_, items := split(o.syntax, body)
	for index = first; index < len(items); index++ {
		if path := o.elem.dropped(items[index], isRetired); path != "" {
			return index, path
		}
	}
	return 0, ""
}

// unknownIn returns the path of a field at any depth of m that its type lacks. Protobuf sends only
// fields that are set.
func unknownIn(m protoreflect.Message, ignoresReserved bool) (path string) {
	for unknown := m.GetUnknown(); len(unknown) > 0; {
		number, _, size := protowire.ConsumeField(unknown)
		if size < 0 || !ignoresReserved || !m.Descriptor().ReservedRanges().Has(number) {
			return strconv.Itoa(int(number))
		}
		unknown = unknown[size:]
	}
	m.Range(func(f protoreflect.FieldDescriptor, v protoreflect.Value) bool {
		visit := func(v protoreflect.Value) bool {
			if inner := unknownIn(v.Message(), ignoresReserved); inner != "" {
				path = f.TextName() + "." + inner
			}
			return path == ""
		}
		switch {
		case f.Message() == nil || f.IsMap() && f.MapValue().Message() == nil:
		case f.IsMap():
			v.Map().Range(func(_ protoreflect.MapKey, v protoreflect.Value) bool { return visit(v) })
		case f.IsList():
			for i := 0; i < v.List().Len() && path == ""; i++ {
				visit(v.List().Get(i))
			}
		default:
			visit(v)
		}
		return path == ""
	})
	return path
}

// SetFields returns the set fields of a message in a form that is the same for all programs that have
// those. It returns nil if only the bytes of body can be compared. Hashes of the result are stored, so
// it must never change. body must have no annotation, and neither must that of Encodings.
func (m *Message) SetFields(body []byte) []byte {
	o, _ := m.outline()
	if o == nil || !o.syntax.isValid(body) {
		return nil
	}
	return o.rewrite(body, func(o *outline, all []entry) []entry {
		all = slices.DeleteFunc(all, func(e entry) bool { return e.isUnset })
		for i, e := range all {
			name := o.syntax.name(e.key)
			if len(o.folded) == len(o.fields) { // callers over HTTP may write a name in any case
				name = bytes.Map(lowerAsInUnicode17, name)
			}
			all[i].key = strconv.AppendQuoteToASCII(nil, string(name))
			all[i].value = unmarked(o.syntax, e.value)
		}
		slices.SortStableFunc(all, func(a, b entry) int { return bytes.Compare(a.key, b.key) })
		return all
	})
}

// lowerAsInUnicode17 is unicode.ToLower without the pairs of letters that later versions of Go will know.
func lowerAsInUnicode17(r rune) rune {
	lower := unicode.ToLower(r)
	if r <= unicode.MaxASCII || unicode.Is(schema.UnicodeOfGo127, r) && unicode.Is(schema.UnicodeOfGo127, lower) {
		return lower
	}
	return r
}

// These bound the work of Encodings. They suffice for any two of 60 unset fields, or three of 20.
const (
	maxEncodings      = 2048
	maxEncodingsBytes = 8 << 20
)

// Encodings yields some of the ways in which programs encode the set fields of body without Mark: that of
// this program, and those of programs that lack a few of the other fields.
func (m *Message) Encodings(body []byte) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		o, _ := m.outline()
		if o == nil || !o.syntax.isValid(body) {
			return
		}
		for _, b := range slices.CompactFunc([][]byte{m.Reencode(body), body}, bytes.Equal) {
			if b != nil && !o.withoutUnset(b, yield) {
				return
			}
		}
	}
}

// withoutUnset yields b without each set of its unset fields, the smaller sets first. It returns false
// if yield does.
func (o *outline) withoutUnset(b []byte, yield func([]byte) bool) bool {
	type place struct {
		in  *outline
		key string
	}
	numbers := map[place]int{} // of the fields that are unset somewhere in b
	left, bytesLeft := maxEncodings, maxEncodingsBytes
	for queue := [][]int{nil}; len(queue) > 0 && bytesLeft > 0; queue = queue[1:] {
		omitted := queue[0] // ascending
		bytesLeft -= len(b)
		encoding := o.rewrite(b, func(in *outline, all []entry) []entry {
			return slices.DeleteFunc(all, func(e entry) bool {
				if e.field != nil && e.field.outline != nil { // it is copied again at each level
					bytesLeft -= len(e.value)
				}
				at := place{in, string(e.key)}
				if e.isUnset && numbers[at] == 0 {
					numbers[at] = len(numbers) + 1
				}
				return e.isUnset && slices.Contains(omitted, numbers[at])
			})
		})
		if !yield(encoding) {
			return false
		}
		for n := slices.Max(append([]int{0}, omitted...)) + 1; n <= len(numbers) && left > 0; n++ {
			queue = append(queue, append(slices.Clone(omitted), n))
			left--
		}
	}
	return true
}

// Reencode returns body as the codec encodes it for this program, or nil if that would change its meaning
// or take too much memory.
func (m *Message) Reencode(body []byte) []byte {
	if m.Measure(body).Bytes > MaxDecodedBytes {
		return nil
	}
	v := reflect.New(m.t).Interface()
	if UnmarshalMessage(m.codec, body, v) != nil || m.Dropped(body, v, nil) != "" {
		return nil
	}
	b, _ := m.codec.Marshal(v)
	return b
}
