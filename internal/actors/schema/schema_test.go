package schema

import (
	"encoding/json"
	"maps"
	"math/big"
	"net/netip"
	"reflect"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
)

type Inner struct {
	Deep   int `json:"deep"`
	Hidden int
}

type Named struct{ Field string }

type tree struct {
	Name     string           `json:"name"`
	Children []tree           `json:"children,omitempty"`
	ByName   map[string]*tree `json:"by_name"`
}

type loop []loop

type all struct {
	Inner
	Named   `json:"named"`
	Hidden  string
	Count   uint8 `json:"count,omitempty"`
	Price   float64
	Quoted  int64 `json:",string"`
	Left    int   `json:"-"`
	private int
	Data    []byte
	Pair    [2]bool
	Notes   map[int][]string
	At      *time.Time
	Any     any
	Raw     json.RawMessage
	Address netip.Addr
	Big     *big.Int
	Wait    time.Duration
}

func TestSchemas(t *testing.T) {
	for _, x := range []struct {
		of         any
		line, json string
	}{
		{0, "integer", `{"type":"integer","format":"int64"}`},
		{struct{}{}, "-", `{"type":"object"}`},
		{[]Inner{}, `[{"deep": integer, "Hidden": integer}]`,
			`{"type":"array","items":{"type":"object","properties":{"deep":{"type":"integer","format":"int64"},` +
				`"Hidden":{"type":"integer","format":"int64"}},"required":["deep","Hidden"]}}`},
		{tree{}, `tree; tree: {"name": string, "children": [tree], "by_name": {string: tree}}`,
			`{"$ref":"#/$defs/tree","$defs":{"tree":{"type":"object","properties":{"name":{"type":"string"},` +
				`"children":{"type":"array","items":{"$ref":"#/$defs/tree"}},` +
				`"by_name":{"type":"object","additionalProperties":{"$ref":"#/$defs/tree"}}},"required":["name","by_name"]}}}`},
		{loop{}, "loop; loop: [loop]", `{"$ref":"#/$defs/loop","$defs":{"loop":{"type":"array","items":{"$ref":"#/$defs/loop"}}}}`},
		{&durationpb.Duration{}, "protobuf message durationpb.Duration",
			`{"type":"object","description":"protobuf message durationpb.Duration"}`},
		{all{}, `{"deep": integer, "named": {"Field": string}, "Hidden": string, "count": integer, "Price": number, ` +
			`"Quoted": string, "Data": base64, "Pair": [boolean], ` +
			`"Notes": {string: [string]}, "At": date-time, "Any": any, "Raw": any, ` +
			`"Address": string, "Big": JSON of big.Int, "Wait": integer}`, ""},
	} {
		s := Of(reflect.TypeOf(x.of))
		if s.String() != x.line {
			t.Errorf("%T is\n%s\nnot\n%s", x.of, s, x.line)
		}
		if b, err := json.Marshal(s); err != nil || x.json != "" && string(b) != x.json {
			t.Errorf("%T is\n%s\nnot\n%s\n%v", x.of, b, x.json, err)
		}
	}
}

// Package encoding/json writes exactly the fields of the schema.
func TestFieldsAreThoseOfJSON(t *testing.T) {
	b, err := json.Marshal(all{Count: 1, private: 1})
	if err != nil {
		t.Fatal(err)
	}
	var written map[string]any
	if err := json.Unmarshal(b, &written); err != nil {
		t.Fatal(err)
	}
	var have []string
	for _, p := range Of(reflect.TypeFor[all]()).Properties {
		have = append(have, p.Name)
	}
	if want := slices.Sorted(maps.Keys(written)); !slices.Equal(slices.Sorted(slices.Values(have)), want) {
		t.Errorf("the schema has %q, but JSON has %q", have, want)
	}
}

// Types with names are shared. What can be null in JSON is marked.
func TestComponents(t *testing.T) {
	type Inner struct{ Other string }
	c := NewComponents("#/x/", reflect.TypeFor[Inner]().PkgPath())
	for _, x := range []struct {
		of   any
		json string
	}{
		{0, `{"type":"integer","format":"int64"}`},
		{[]Inner{}, `{"type":["array","null"],"items":{"$ref":"#/x/Inner"}}`},
		{tree{}, `{"$ref":"#/x/Tree"}`},
		{&tree{}, `{"anyOf":[{"$ref":"#/x/Tree"},{"type":"null"}]}`},
		{all{}.Inner, `{"$ref":"#/x/SchemaInner"}`}, // another type with the name
	} {
		if b, err := json.Marshal(c.Of(reflect.TypeOf(x.of))); err != nil || string(b) != x.json {
			t.Errorf("%T is\n%s\nnot\n%s\n%v", x.of, b, x.json, err)
		}
	}
	const want = `{"Inner":{"type":"object","properties":{"Other":{"type":"string"}},"required":["Other"]},` +
		`"SchemaInner":{"type":"object","properties":{"deep":{"type":"integer","format":"int64"},` +
		`"Hidden":{"type":"integer","format":"int64"}},"required":["deep","Hidden"]},` +
		`"Tree":{"type":"object","properties":{"name":{"type":"string"},"children":{"type":"array","items":{"$ref":"#/x/Tree"}},` +
		`"by_name":{"type":["object","null"],"additionalProperties":{"anyOf":[{"$ref":"#/x/Tree"},{"type":"null"}]}}},` +
		`"required":["name","by_name"]}}`
	if b, err := json.Marshal(c.Schemas); err != nil || string(b) != want {
		t.Errorf("the components are\n%s\nnot\n%s\n%v", b, want, err)
	}
}

type pair[A, B any] struct{}

func TestNamesOfGenericTypes(t *testing.T) {
	got := NewComponents("").Of(reflect.TypeFor[pair[[]*big.Int, tree]]()).Ref
	if want := "SchemaPairOfListOfIntAndTree"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// The required fields are those that even a zero value has.
func TestRequiredFields(t *testing.T) {
	type optional struct {
		*Inner
		Empty  []int     `json:",omitempty"`
		Zero   time.Time `json:",omitzero"`
		Always *int
	}
	if got, want := Of(reflect.TypeFor[optional]()).Required, []string{"Always"}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}

type level uint8

func (level) MarshalText() ([]byte, error) { return []byte("low"), nil }

func TestColumnsOf(t *testing.T) {
	type Optional struct{ Maybe *int }
	type more struct {
		*Optional
		Omitted *bool `json:",omitempty"`
		Twice   **int
		Levels  []level
	}
	for typ, want := range map[reflect.Type]string{
		reflect.TypeFor[all](): "deep:integer named:json Hidden:text count:integer Price:number Quoted:text Data:text? " +
			"Pair:json Notes:json At:time? Any:json Raw:json Address:text Big:json Wait:integer ",
		reflect.TypeFor[more]():           "Maybe:json Omitted:boolean Twice:json Levels:json ",
		reflect.TypeFor[time.Time]():      "",
		reflect.TypeFor[map[string]int](): "",
	} {
		got := ""
		for _, c := range ColumnsOf(typ) {
			got += c.Name + ":" + string(c.Kind) + map[bool]string{true: "? ", false: " "}[c.IsNullable]
		}
		if got != want {
			t.Errorf("%s: got %s, want %s", typ, got, want)
		}
	}
}
