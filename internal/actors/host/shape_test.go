package host

import (
	"reflect"
	"testing"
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
		for _, codec := range []Codec{CBOR, JSON} {
			hash := hashDeclaration(codec, reflect.TypeOf(v))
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
	if hashDeclaration(CBOR, reflect.TypeFor[a]()) != hashDeclaration(CBOR, reflect.TypeFor[renamed]()) {
		t.Error("the name of a type, another tag or an unexported field changes the hash")
	}
}
