package codec

import (
	"bytes"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"
)

type sentValue struct {
	At   time.Time
	Any  any
	List []sentValue `json:",omitempty"`
}

func TestMessageIsDecodedAsPage(t *testing.T) {
	type custom struct{ Codec }
	oslo, _ := zone{Name: "Europe/Oslo"}.location()
	for _, c := range []Codec{CBOR, JSON, Protobuf, Owned(Binary), Owned(custom{JSON})} {
		for _, x := range []any{nil, 1, 1e18, int64(1<<53 + 1), time.Second, [2]int8{1, 2}, map[string][]uint8{"a": {1}}} {
			want := sentValue{At: time.Date(2027, 4, 1, 0, 0, 0, 0, oslo), Any: x, List: []sentValue{}}
			m := messageFor[sentValue](c)
			body, err := MarshalMessage(c, &want)
			body = m.Mark(body)
			var got sentValue
			if err != nil || UnmarshalMessage(c, body, &got) != nil || !reflect.DeepEqual(got, want) {
				t.Errorf("%s: got %#v, %v, want %#v", Name(c), got, err, want)
			}
			if size, path := m.Measure(body), m.Dropped(body, &got, nil); size.Bytes > 4096 || path != "" {
				t.Errorf("%s, %T: got %d bytes and the dropped field %q, want few and none", Name(c), x, size.Bytes, path)
			}
			if plain, _ := c.Marshal(&want); !bytes.Equal(WithoutAnnotation(body), m.Mark(plain)) {
				t.Errorf("%s: got %q without its annotation, want %q", Name(c), WithoutAnnotation(body), plain)
			}
		}
	}
}

func TestAnnotatedMessageKeepsItsFormat(t *testing.T) {
	const want = "\xff\xc1annotated\x00\xa1\x03\x63int\x07"
	if got, err := MarshalMessage(CBOR, new(any(7))); string(got) != want {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}
}

// Programs have always been able to answer with a struct in an interface.
func TestMessageMayHoldOwnTypeInInterface(t *testing.T) {
	body, err := MarshalMessage(CBOR, &[]any{oldLine{1}, 2})
	var got []any
	if err != nil || CBOR.Unmarshal(body, &got) != nil || !reflect.DeepEqual(got, []any{map[string]any{"Price": int64(1)}, 2}) {
		t.Errorf("got %#v, %v, want a map and an int", got, err)
	}
}

func TestAnnotationCannotExceedBoundOnMemory(t *testing.T) {
	nulls, _ := CBOR.Marshal(make([]any, 200_000))
	value, _ := CBOR.Marshal(&sentValue{Any: make([]any, 1000)})
	m := messageFor[sentValue](CBOR)
	page := messagePage(CBOR, m.t)
	header := page.header
	field := func(name string, a annotation) *annotation { return new(annotation).withPart(name, &a) }
	for name, a := range map[string]*annotation{
		"a type with an array": field("Any", annotation{Type: "[][1000000]uint8"}),
		"its value":            field("Any", annotation{Type: "[][1000000]uint8", Value: nulls}),
		"a long type":          field("Any", annotation{Type: strings.Repeat("*", 10_000) + "int"}),
		"a replaced list":      field("List", annotation{Value: nulls}),
		"a malformed value":    field("List", annotation{Value: nulls[:9]}),
	} {
		if got := m.Measure(slices.Concat(header(a), value)); got.Check(MaxDecodedBytes) == nil {
			t.Errorf("%s: got %d bytes, want more than the limit", name, got.Bytes)
		}
	}
	empty := header(new(annotation))
	for _, body := range [][]byte{slices.Concat(empty, empty, value), longMarker, empty[:len(empty)-1], empty} {
		m.Measure(body)
		if err := UnmarshalMessage(CBOR, body, new(sentValue)); err == nil {
			t.Errorf("%.40q is accepted", body)
		}
	}
}
