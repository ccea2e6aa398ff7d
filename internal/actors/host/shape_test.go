package host

import (
	"reflect"
	"testing"

	"chainmail/internal/actors/codec"
)

type encodedInt int

func (encodedInt) MarshalBinary() ([]byte, error) { return nil, nil }
func (*encodedInt) UnmarshalBinary([]byte) error  { return nil }
func (encodedInt) MarshalText() ([]byte, error)   { return nil, nil }
func (*encodedInt) UnmarshalText([]byte) error    { return nil }

// A repeat must have the same bytes if the hashes are equal, so each change of the encoding must change
// the hash.
func TestHashDeclarationChangesWithTheEncoding(t *testing.T) {
	type (
		a    struct{ A int }
		ab   struct{ A, B int }
		tree struct{ Left, Right *tree }
		list struct{ Left *list }
	)
	seen := map[uint64]any{}
	for _, v := range []any{
		0, encodedInt(0), "", a{}, ab{}, tree{}, list{}, []a{}, []ab{}, [2]a{}, [3]a{}, map[string]a{}, map[int]a{},
		map[string]ab{}, struct{ B, A int }{}, struct{ A string }{}, struct{ a }{}, struct{ X a }{}, struct{ X ab }{},
		struct {
			A int `json:",omitempty"`
		}{},
	} {
		for _, c := range []codec.Codec{codec.CBOR, codec.JSON} {
			hash := hashDeclaration(c, reflect.TypeOf(v))
			if other, ok := seen[hash]; ok {
				t.Errorf("%T has the hash of %T", v, other)
			}
			seen[hash] = v
		}
	}
	type renamed struct {
		A     int `validate:"required"`
		cache string
	}
	_ = renamed{}.cache
	if hashDeclaration(codec.CBOR, reflect.TypeFor[a]()) != hashDeclaration(codec.CBOR, reflect.TypeFor[renamed]()) {
		t.Error("the name of a type, another tag or an unexported field changes the hash")
	}
}

// The hash is sent with calls and stored with their outcomes. These values are those of 0.1.0.
func TestHashDeclarationIsStable(t *testing.T) {
	type message struct {
		Amount int `json:"amount"`
		Tags   map[string][]bool
	}
	type custom struct{ codec.Codec }
	for c, want := range map[codec.Codec]uint64{
		codec.CBOR:         0xb213eed7c8c7c7d4,
		codec.JSON:         0xfd46de5cd3a1f002,
		codec.Protobuf:     0x5120fad0580005c9,
		codec.Binary:       0xded6bb254d7ddbf7,
		custom{codec.JSON}: 0xf4b0e1639ea5c2f7,
	} {
		if got := hashDeclaration(codec.Owned(c), reflect.TypeFor[message]()); got != want {
			t.Errorf("%T: got %#x, want %#x", c, got, want)
		}
	}
}
