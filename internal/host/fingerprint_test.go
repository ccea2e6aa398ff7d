package host

import (
	"math/big"
	"reflect"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/structpb"

	"chainmail/engine/messages"
)

// Each value is a field of a message, to which a later program has added another field.
func TestFingerprintComparesSharedFields(t *testing.T) {
	type (
		a     struct{ A int }
		ab    struct{ A, B int }
		ba    struct{ B, A int32 }
		ac    struct{ A, C int }
		acd   struct{ A, C, D int }
		text  struct{ Text string }
		aText struct {
			A    int
			Text string
		}
		from      struct{ From ab }
		source    struct{ Source ab }
		embedding struct{ a }
		Base      struct{ A int }
		optional  struct{ *Base }
		tagged    struct {
			Renamed int `json:"A,omitempty"`
		}
		tree      struct{ Left, Right *tree }
		laterTree struct {
			Right, Left *laterTree
			Name        string
		}
	)
	for _, x := range []struct {
		what          string
		first, repeat any
		want          bool
	}{
		{"an added field", a{1}, ab{1, 0}, true},
		{"an added field with a value", a{1}, ab{1, 2}, true},
		{"reordered fields", ab{1, 2}, ba{2, 1}, true},
		{"a field that keeps its tag", a{1}, tagged{1}, true},
		{"a promoted field", a{1}, embedding{a{1}}, true},
		{"fields in a slice", []a{{1}, {2}}, []*ab{{1, 3}, {2, 4}}, true},
		{"fields in a map", map[string]a{"x": {1}, "y": {2}}, map[string]ab{"x": {1, 3}, "y": {2, 4}}, true},
		{"fields in a tree", tree{Left: &tree{}}, laterTree{Left: &laterTree{Name: "x"}}, true},
		{"a long slice", make([]a, 2*messages.MaxFields), make([]ab, 2*messages.MaxFields), true},
		{"the same time", time.Unix(1, 0), time.Unix(1, 0), true},
		{"the first field", struct{}{}, a{1}, true},
		{"a renamed field", ab{1, 2}, ac{1, 2}, true},
		{"a renamed and an added field", ab{1, 2}, acd{1, 3, 2}, true},
		{"a renamed struct", from{ab{1, 2}}, source{ab{1, 2}}, true},
		{"a removed and an added field", ab{1, 2}, aText{1, "x"}, true},
		{"another value in a renamed field", ab{1, 2}, ac{1, 3}, false},
		{"another value in a renamed struct", from{ab{1, 2}}, source{ab{1, 3}}, false},
		{"no shared field", a{1}, text{"x"}, false},
		{"no shared value", ab{0, 2}, aText{0, "x"}, false},
		{"another value", a{1}, ab{2, 0}, false},
		{"swapped values", ab{1, 2}, ba{1, 2}, false},
		{"an omitted value", a{1}, tagged{}, false},
		{"another promoted value", a{1}, embedding{a{2}}, false},
		{"an omitted embedded struct", optional{&Base{1}}, optional{}, false},
		{"swapped elements", []a{{1}, {2}}, []a{{2}, {1}}, false},
		{"one more element", []a{}, []a{{}}, false},
		{"another nil element", []*a{nil, {}}, []*a{{}, nil}, false},
		{"another map key", map[string]int{"x": 0}, map[string]int{"y": 0}, false},
		{"another dynamic value", []any{"1"}, []any{1}, false},
		{"another tree", tree{Left: &tree{}}, laterTree{Right: &laterTree{}}, false},
		{"another time", time.Unix(1, 0), time.Unix(2, 0), false},
		{"another big number", big.NewInt(1), big.NewInt(2), false},
		{"other bytes", []byte{1}, []byte{2}, false},
	} {
		for _, codec := range []Codec{CBOR, JSON} {
			first := fingerprintOf(t, codec, inStruct(x.first))
			repeat := fingerprintOf(t, codec,
				inStruct(x.repeat, reflect.StructField{Name: "Z", Type: reflect.TypeFor[int]()}))
			if forth, back := repeat.Matches(first), first.Matches(repeat); forth != x.want || back != x.want {
				t.Errorf("%s in %T: got %t, and %t after a rollback, want %t", x.what, codec, forth, back, x.want)
			}
		}
	}
}

func TestFingerprintTellsCasesOfOneofApart(t *testing.T) {
	number := fingerprintOf(t, Protobuf, structpb.NewNumberValue(1))
	if number.Matches(fingerprintOf(t, Protobuf, structpb.NewStringValue("a"))) {
		t.Error("a number matches a string")
	}
}

// inStruct returns a pointer to a struct whose first field is v.
func inStruct(v any, more ...reflect.StructField) any {
	p := reflect.New(reflect.StructOf(append([]reflect.StructField{{Name: "V", Type: reflect.TypeOf(v)}}, more...)))
	p.Elem().Field(0).Set(reflect.ValueOf(v))
	return p.Interface()
}

func fingerprintOf(t *testing.T, codec Codec, message any) *messages.Fingerprint {
	t.Helper()
	m := &Method{Message: reflect.TypeOf(message), d: new(Type)}
	m.d.Codec = codec
	body, err := codec.Marshal(message)
	f := m.fingerprint(body, nil)
	if err != nil || len(f.Fields) == 0 {
		t.Fatalf("%T: got %d fields, %v, want a fingerprint", message, len(f.Fields), err)
	}
	return f
}
