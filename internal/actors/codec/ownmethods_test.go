package codec

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"
)

// aliased has methods that leave the work to encoding/json.
type aliased[T any] struct {
	Price int `json:"price_€"`
	Part  T
}

func (a aliased[T]) MarshalJSON() ([]byte, error) {
	type plain aliased[T]
	return json.Marshal(plain(a))
}

func (a *aliased[T]) UnmarshalJSON(text []byte) error {
	type plain aliased[T]
	return json.Unmarshal(text, (*plain)(a))
}

type priced struct {
	Price int `json:"price_€"`
}

// wrapped has the JSON of its hidden field.
type wrapped[T any] struct{ value T }

func (w wrapped[T]) MarshalJSON() ([]byte, error)     { return json.Marshal(w.value) }
func (w *wrapped[T]) UnmarshalJSON(text []byte) error { return json.Unmarshal(text, &w.value) }

type enveloped priced

type envelope struct{ Data *priced }

func (e enveloped) MarshalJSON() ([]byte, error) { return json.Marshal(envelope{(*priced)(&e)}) }
func (e *enveloped) UnmarshalJSON(text []byte) error {
	return json.Unmarshal(text, &envelope{(*priced)(e)})
}

// withoutZero cannot encode its zero value.
type withoutZero struct {
	Price *int `json:"price_€"`
}

func (w withoutZero) MarshalJSON() ([]byte, error) { return json.Marshal(priced{*w.Price}) }
func (w *withoutZero) UnmarshalJSON(text []byte) error {
	type plain withoutZero
	return json.Unmarshal(text, (*plain)(w))
}

// asNumber writes no names.
type asNumber struct{ Part priced }

func (n asNumber) MarshalJSON() ([]byte, error)     { return json.Marshal(n.Part.Price) }
func (n *asNumber) UnmarshalJSON(text []byte) error { return json.Unmarshal(text, &n.Part.Price) }

// converted ignores its tag.
type converted priced

type untagged struct{ Price int }

func (c converted) MarshalJSON() ([]byte, error)     { return json.Marshal(untagged(c)) }
func (c *converted) UnmarshalJSON(text []byte) error { return json.Unmarshal(text, (*untagged)(c)) }

func TestNamesThatGo126IgnoresAreRefusedWithinOwnMethods(t *testing.T) {
	type Place struct{ City string }
	type flattened struct {
		Place `json:"→"`
	}
	type omitted struct {
		Name string `json:"नाम,omitempty"`
	}
	type quoted struct {
		Owner string `json:"owner's"` //lint:ignore SA5008 the test is about odd tags
	}
	type harmless struct {
		Size int `json:"größe,required"` //lint:ignore SA5008 the test is about odd tags
	}
	const accepted = ""
	for typ, want := range map[reflect.Type]string{
		reflect.TypeFor[aliased[int]]():                 "field Price of codec.aliased[int] has a JSON name",
		reflect.TypeFor[[]*aliased[int]]():              "field Price of codec.aliased[int] ",
		reflect.TypeFor[enveloped]():                    "field Price of codec.enveloped ",
		reflect.TypeFor[withoutZero]():                  "field Price of codec.withoutZero ",
		reflect.TypeFor[wrapped[priced]]():              "field Price of codec.priced ",
		reflect.TypeFor[wrapped[map[string][]priced]](): "field Price of codec.priced ",
		reflect.TypeFor[wrapped[omitted]]():             "field Name of codec.omitted ",
		reflect.TypeFor[wrapped[flattened]]():           "field Place of codec.flattened ",
		reflect.TypeFor[wrapped[quoted]]():              "field Owner of codec.quoted ",
		reflect.TypeFor[wrapped[checkedItem]]():         "field Price of codec.checkedItem ",
		reflect.TypeFor[wrapped[harmless]]():            accepted,
		reflect.TypeFor[asNumber]():                     accepted,
		reflect.TypeFor[*asNumber]():                    accepted,
		reflect.TypeFor[converted]():                    accepted,
		reflect.TypeFor[wrapped[[]converted]]():         accepted,
	} {
		if got := Problem(JSON, typ); !strings.Contains(got, want) || want == accepted && got != accepted {
			t.Errorf("%s: got %q, want %q", typ, got, want)
		}
	}
	if got := Problem(CBOR, reflect.TypeFor[aliased[int]]()); got != accepted {
		t.Errorf("got %q with CBOR, which each version of Go writes alike", got)
	}
}
