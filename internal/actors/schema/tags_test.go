package schema

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/fxamacker/cbor/v2"

	"chainmail/internal/test/testenv"
)

var (
	drawnNames = []string{"", "", "", "A", "a", "B", "-", "x y", "a.b", "größe", "名前", "price_€", "m²", "नाम", "\u1c89", "\t",
		"it's", "'a,b'", `a\b`}
	drawnOptions = []string{"", "", "", "", "", ",", ",omitempty", ",omitzero", ",string", ",omitempty,string", ",embed", ",inline",
		",format:units", ",case:strict"}
)

func draw[T any](r *rand.Rand, from []T) T { return from[r.IntN(len(from))] }

// drawStruct returns a struct type whose tags TagProblem accepts. Its integers are all different in the value.
func drawStruct(r *rand.Rand, depth int, next *int) reflect.Value {
	var fields []reflect.StructField
	var values []reflect.Value
	for _, name := range []string{"A", "B", "C"}[r.IntN(3):] {
		*next++
		v := reflect.ValueOf(*next)
		if depth > 0 && r.IntN(2) == 0 {
			v = drawStruct(r, depth-1, next)
		}
		f := reflect.StructField{Name: name, Anonymous: v.Kind() == reflect.Struct && r.IntN(4) > 0}
		if r.IntN(3) == 0 {
			ptr := reflect.New(v.Type())
			ptr.Elem().Set(v)
			v = ptr
		}
		f.Type = v.Type()
		for _, key := range []string{"json", "cbor"}[:r.IntN(3)] {
			f.Tag += reflect.StructTag(fmt.Sprintf("%s:%q ", key, draw(r, drawnNames)+draw(r, drawnOptions)))
		}
		if TagProblem(f) != "" {
			f.Tag = ""
		}
		fields = append(fields, f)
		values = append(values, v)
	}
	s := reflect.New(reflect.StructOf(fields)).Elem()
	for i, v := range values {
		s.Field(i).Set(v)
	}
	return s
}

func TestNamesOfDrawnStructsAreThoseOfTheEncoders(t *testing.T) {
	r := rand.New(rand.NewPCG(testenv.Seed(t), 0))
	withDuplicates := 0
	for range 1000 {
		v := drawStruct(r, 2, new(int))
		names := func(e Encoder) (all []string) {
			for _, f := range e.StructOf(v.Type()).Fields {
				all = append(all, f.Name)
			}
			slices.Sort(all)
			return all
		}
		var fromJSON, fromCBOR map[string]any
		text, err := json.Marshal(v.Interface())
		if err != nil || json.Unmarshal(text, &fromJSON) != nil {
			t.Fatalf("%s: got %s, %v", v.Type(), text, err)
		}
		if got, want := names(JSONEncoder), slices.Sorted(maps.Keys(fromJSON)); !slices.Equal(got, want) {
			t.Fatalf("%s: got the names %q, want those of %s", v.Type(), got, text)
		}
		for _, p := range Of(v.Type()).Properties {
			kinds := map[string]reflect.Kind{"integer": reflect.Float64, "string": reflect.String, "object": reflect.Map}
			if kinds[p.Schema.Type] != reflect.TypeOf(fromJSON[p.Name]).Kind() {
				t.Fatalf("%s: got the type %s for %q of %s", v.Type(), p.Schema.Type, p.Name, text)
			}
		}
		if CBOREncoder.StructOf(v.Type()).Duplicate != "" { // no member accepts such a type
			withDuplicates++
			continue
		}
		if hasEmptyStruct(v.Type()) { // nor this one, in which omitempty drops that field
			continue
		}
		b, err := cbor.Marshal(v.Interface())
		if err != nil || cbor.Unmarshal(b, &fromCBOR) != nil {
			t.Fatalf("%s: got %x, %v", v.Type(), b, err)
		}
		if got, want := names(CBOREncoder), slices.Sorted(maps.Keys(fromCBOR)); !slices.Equal(got, want) {
			t.Fatalf("%s: got the names %q in CBOR, want %q", v.Type(), got, want)
		}
	}
	if withDuplicates < 50 || withDuplicates > 500 {
		t.Errorf("got %d types with a duplicate name, want 50 to 500", withDuplicates)
	}
}

// hasEmptyStruct reports whether CBOR encodes nothing of some struct in t.
func hasEmptyStruct(t reflect.Type) bool {
	if t = Deref(t); t.Kind() != reflect.Struct {
		return false
	}
	fields := CBOREncoder.StructOf(t).Fields
	return len(fields) == 0 || slices.ContainsFunc(fields, func(f Field) bool { return hasEmptyStruct(f.Type) })
}

func TestQuotedPointerMayBeNull(t *testing.T) {
	s := NewComponents("#/").Inline(reflect.TypeFor[struct {
		N *int `json:"n,string"`
	}]())
	if got, _ := json.Marshal(s.Properties); string(got) != `{"n":{"type":["string","null"]}}` {
		t.Errorf("got %s, want a string or null", got)
	}
}
