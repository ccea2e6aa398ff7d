package codec

import (
	"encoding/json/jsontext"
	"reflect"
	"strings"
	"testing"
)

// streamed has only the methods of encoding/json/v2, which encoding/json calls too.
type streamed struct{ text jsontext.Value }

func (s streamed) MarshalJSONTo(e *jsontext.Encoder) error { return e.WriteValue(s.text) }

func (s *streamed) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	text, err := d.ReadValue()
	s.text = text.Clone()
	return err
}

func TestMethodsOfJSONVersion2AreAnOwnEncoding(t *testing.T) {
	if !HasOwnEncoding(JSON, reflect.TypeFor[streamed]()) {
		t.Error("got no encoding of its own, want one")
	}
	var s streamed
	if err := NewJSONReader(strings.NewReader(`{"a":1}`)).Decode(&s); err != nil || string(s.text) != `{"a":1}` {
		t.Errorf("got %s, %v, want the object", s.text, err)
	}
}
