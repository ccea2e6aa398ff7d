package codec

import (
	"bytes"
	"errors"
	"reflect"
	"regexp"
	"sync"

	"github.com/fxamacker/cbor/v2"
)

// A message is encoded as a page is, so it keeps the same of a value. So are answers, events, and what a run of a
// workflow stores. There are two differences:
//
//   - Its header always begins with longMarker, so that it can be removed without knowing the type.
//   - A value in an interface is not refused if its type has no typeName. It arrives as the codec decodes it.

// messagePage returns a value, which saves each message an allocation.
func messagePage(c Codec, t reflect.Type) Page {
	return Page{codec: c, layout: layoutOf(baseFor(c, t), t), isMessage: true}
}

// MarshalMessage encodes the message that v points to.
func MarshalMessage(c Codec, v any) ([]byte, error) {
	t := reflect.TypeOf(v).Elem()
	if c == Protobuf && EncodesNatively(c, t) { // it loses nothing, so decoding it again would be wasted
		return c.Marshal(v)
	}
	page := messagePage(c, t)
	body, err := page.Encode(v)
	if errors.Is(err, errUndecodable) { // the receiver may have another program, or may ignore an answer
		return c.Marshal(v)
	}
	return body, err
}

// UnmarshalMessage decodes a message, with or without an annotation, into the zero value that v points to.
func UnmarshalMessage(c Codec, body []byte, v any) error {
	if c != JSON && !bytes.HasPrefix(body, longMarker) {
		return c.Unmarshal(body, v)
	}
	page := messagePage(c, reflect.TypeOf(v).Elem())
	return page.Decode(body, v)
}

// CutAnnotation splits a message into its header, which may be empty, and the bytes of its codec.
func CutAnnotation(body []byte) (header, value []byte) {
	if rest, ok := bytes.CutPrefix(body, longMarker); ok {
		if value, err := annotationDecoder.UnmarshalFirst(rest, new(cbor.RawMessage)); err == nil {
			return body[:len(body)-len(value)], value
		}
	}
	return nil, body
}

// WithoutAnnotation returns a message as members before upgrade.AnnotatedMessages encode it.
func WithoutAnnotation(body []byte) []byte {
	_, value := CutAnnotation(body)
	return value
}

// measureHeader returns what the annotation of a message takes, and what it may add to the decoded value.
func (m *Message) measureHeader(body, header []byte) int {
	n := measure(CBOR, header[len(longMarker):], reflect.TypeFor[*annotation]()).Bytes
	if n > MaxDecodedBytes {
		return n
	}
	page := messagePage(m.codec, m.t)
	a, _, _ := page.split(body) // if this fails, so does decoding
	return n + a.measure(m.valueBytes)
}

// arrayInName finds an array in a typeName. Unlike other types, it may be far larger than its encoding.
var arrayInName = regexp.MustCompile(`\[\d`)

// measure bounds what apply allocates. valueBytes is the MaxValueBytes of the message.
func (a *annotation) measure(valueBytes int) (n int) {
	const tooLarge = MaxDecodedBytes + 1
	if a == nil {
		return 0
	}
	if a.Value != nil && cborDecoder.Wellformed(a.Value) != nil {
		return tooLarge
	}
	switch t := foreignType(a.Type); {
	case a.Type != "" && (t == nil || a.Value == nil && arrayInName.MatchString(a.Type)): // see annotateInterface
		return tooLarge
	case t != nil:
		valueBytes = max(valueBytes, MaxValueBytes(t))
		if a.Value != nil {
			n = int(t.Size()) + measure(CBOR, a.Value, t).Bytes
		}
	case a.Value != nil && a.Value[0] >= cborArray: // a list or map that replaces another is empty
		n = len(a.Value) * valueBytes
	}
	if a.Pointers > 0 {
		n += valueBytes
	}
	for _, part := range a.Parts {
		n += part.measure(valueBytes)
	}
	return n + a.Key.measure(valueBytes)
}

// Package reflect never frees a type that it has made, so clients may name only a limited number.
const maxForeignTypes, maxForeignTypeBytes = 1024, 128

var (
	foreignTypes   = map[string]reflect.Type{}
	foreignTypesMu sync.Mutex
)

// foreignType is parseType for a name that a client has sent.
func foreignType(name string) reflect.Type {
	if t := namedTypes[name]; t != nil || name == "" || len(name) > maxForeignTypeBytes {
		return t
	}
	foreignTypesMu.Lock()
	defer foreignTypesMu.Unlock()
	if _, ok := foreignTypes[name]; !ok && len(foreignTypes) < maxForeignTypes {
		foreignTypes[name] = parseType(name)
	}
	return foreignTypes[name]
}
