package codec

import (
	"encoding/json"
	"fmt"
	"reflect"
	"strconv"
	"strings"
	"testing"
)

type taggedItem struct {
	Plain  int                      `json:"plain"`
	Price  int                      `json:"price_€,omitempty"`
	Area   float64                  `json:"m²"`
	Name   string                   `json:"नाम"`
	Size   int                      `json:"größe"`
	Letter int                      `json:"\u1c89"` // since Unicode 16
	Signs  int                      `json:"a $%&/~ b,string"`
	Parts  map[string][]*taggedItem `json:"→,omitempty"`
}

// encoding/json of Go 1.26.3 and of Go 1.27.5 has written these. Never write them again.
const (
	itemOfGo126 = `{"plain":1,"Price":250,"Area":80.5,"Name":"Ada","größe":2,"Letter":3,"a $%\u0026/~ b":"4","Parts":` +
		`{"Price":[null,{"plain":0,"Price":5,"Area":0,"Name":"","größe":0,"Letter":0,"a $%\u0026/~ b":"0"}]}}`
	itemOfGo127 = `{"plain":1,"price_€":250,"m²":80.5,"नाम":"Ada","größe":2,"Ᲊ":3,"a $%\u0026/~ b":"4","→":` +
		`{"Price":[null,{"plain":0,"price_€":5,"m²":0,"नाम":"","größe":0,"Ᲊ":0,"a $%\u0026/~ b":"0"}]}}`
)

func TestPagesOfEachGoVersionKeepTheirValues(t *testing.T) {
	typ := reflect.TypeFor[taggedItem]()
	if why := Problem(JSON, typ); why != "" {
		t.Fatal(why)
	}
	p := PageOf(JSON, typ)
	for name, stored := range map[string]string{
		"1.26": itemOfGo126,
		"1.27": itemOfGo127,
		"both": `{"Price":1,"Name":"Bob",` + itemOfGo127[1:], // Chainmail 0.6 has kept the old names as unknown fields
	} {
		want := taggedItem{1, 250, 80.5, "Ada", 2, 3, 4, map[string][]*taggedItem{"Price": {nil, {Price: 5}}}}
		var got taggedItem
		if err := p.Decode([]byte(stored), &got); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, %v, want %+v", name, got, err, want)
		}
		if page, _ := p.Encode(&got); string(page) != itemOfGo127 {
			t.Errorf("%s: got the page %s, want %s", name, page, itemOfGo127)
		}
		// A field that is cleared must not come back from its other name.
		want.Price = 0
		page, _ := p.Encode(&want)
		got = taggedItem{}
		if err := p.Decode(p.KeepUnknown(MergerOf(JSON, typ), []byte(stored), page), &got); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, %v after a write, want %+v", name, got, err, want)
		}
	}
}

// Reminders, durable messages and outcomes are stored too.
func TestMessagesOfGo126KeepTheirValues(t *testing.T) {
	var got, want taggedItem
	if err := json.Unmarshal([]byte(itemOfGo127), &want); err != nil {
		t.Fatal(err)
	}
	if err := UnmarshalMessage(JSON, []byte(itemOfGo126), &got); err != nil || !reflect.DeepEqual(got, want) {
		t.Errorf("got %+v, %v, want %+v", got, err, want)
	}
	m := messageFor[taggedItem](JSON)
	for body, want := range map[string]string{
		itemOfGo126:                   "",
		`{"Parts":{"a":[{"Tax":1}]}}`: "Parts[][].Tax",
		`{"Size":1}`:                  "Size",
	} {
		if path := m.Dropped([]byte(body), &got, nil); path != want {
			t.Errorf("%s: got the dropped field %q, want %q", body, path, want)
		}
	}
}

// checkedItem decodes itself, as a type does that validates its fields. The encoder writes those by their tags.
type checkedItem struct {
	Price int `json:"price_€"`
}

func (c *checkedItem) UnmarshalJSON(text []byte) error {
	type plain checkedItem
	return json.Unmarshal(text, (*plain)(c))
}

func TestTypeThatDecodesItselfKeepsValueOfGo126(t *testing.T) {
	var got checkedItem
	if err := PageOf(JSON, reflect.TypeOf(got)).Decode([]byte(`{"Price":250}`), &got); err != nil || got.Price != 250 {
		t.Errorf("got %+v, %v, want the price 250", got, err)
	}
}

type appended int

func (a appended) AppendText(b []byte) ([]byte, error) {
	return strconv.AppendInt(b, int64(a), 16), nil
}

func TestTypesThatDependOnGoVersionAreRefused(t *testing.T) {
	type Place struct{ City string }
	tagged := func(tag string, isEmbedded bool) reflect.Type {
		return reflect.StructOf([]reflect.StructField{
			{Name: "Place", Type: reflect.TypeFor[Place](), Tag: reflect.StructTag(tag), Anonymous: isEmbedded},
			{Name: "Other", Type: reflect.TypeFor[int](), Tag: `json:"place" cbor:"other"`}})
	}
	const accepted = `""`
	for _, c := range []struct {
		t          reflect.Type
		json, cbor string
	}{
		{tagged(`json:",embed"`, false), "embed", "embed"},
		{tagged(`json:",embed" cbor:"p"`, false), "embed", "embed"},
		{tagged(`json:"p,format:units"`, false), "format:units", "format:units"},
		{tagged(`json:"p,case:strict"`, false), "case:strict", "case:strict"},
		{tagged(`json:"p,omitEmpty"`, false), "omitEmpty", "omitEmpty"},
		{tagged(`json:",inline"`, false), "inline", "inline"},
		{tagged(`json:",inline"`, true), accepted, accepted},
		{tagged(`json:"it's"`, false), "has a quote", "has a quote"},
		{tagged(`json:"→"`, false), "cannot be distinguished from", accepted},
		{tagged(`json:"→"`, true), "cannot be distinguished from", accepted},
		{tagged(`json:"場所"`, false), accepted, accepted}, // each version of Go obeys a name of letters
		{tagged(`json:"größe"`, true), accepted, accepted},
		{reflect.TypeFor[struct {
			taggedItem
			Price int `json:"price_£"`
		}](), "cannot be distinguished from", accepted},
		{reflect.TypeFor[map[appended]int](), "has AppendText", accepted},
		{reflect.TypeFor[struct{ json.Number }](), "json.Number is embedded", "json.Number is embedded"},
	} {
		for codec, want := range map[Codec]string{JSON: c.json, CBOR: c.cbor} {
			if got := fmt.Sprintf("%q", Problem(codec, reflect.SliceOf(c.t))); !strings.Contains(got, want) || want == accepted && got != want {
				t.Errorf("%s in %s: got %s, want %s", c.t, Name(codec), got, want)
			}
		}
	}
}
