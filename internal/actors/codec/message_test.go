package codec

import (
	"bytes"
	"encoding/hex"
	"reflect"
	"slices"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/types/descriptorpb"
	"google.golang.org/protobuf/types/known/structpb"
)

type (
	oldLine  struct{ Price int }
	oldOrder struct {
		Amount int
		Lines  []oldLine
		ByName map[string]*oldLine
		Next   *oldOrder
	}
	newLine struct {
		IsFree bool
		Price  int
	}
	newOptions struct {
		Retries *int
		ID      [2]byte
	}
	newOrder struct {
		DryRun  bool
		Amount  int
		Lines   []newLine
		ByName  map[string]*newLine
		Next    *newOrder
		Note    string `json:"a"`
		Fee     float64
		Count   int `json:",string"`
		Notify  *bool
		Tags    []string
		Data    []byte
		Flags   map[string]bool
		Extra   any
		At      time.Time
		ID      [4]byte
		Options newOptions
		Chosen  *newOptions
	}
)

func messageFor[T any](c Codec) *Message { return NewMessage(c, reflect.TypeFor[T]()) }

func encodeMessage[T any](t testing.TB, c Codec, v T) []byte {
	t.Helper()
	body, err := c.Marshal(&v)
	if err != nil {
		t.Fatal(err)
	}
	return messageFor[T](c).Mark(body)
}

// newOrders has messages that differ from each other, by the path of their new field.
var newOrders = map[string]newOrder{
	"DryRun":              {DryRun: true},
	"Lines[].IsFree":      {Lines: []newLine{{Price: 1}, {IsFree: true}}},
	"ByName[].IsFree":     {ByName: map[string]*newLine{"a": nil, "b,:": {IsFree: true}}},
	"Next.Lines[].IsFree": {Next: &newOrder{Lines: []newLine{{IsFree: true}}}},
	"Next.Notify":         {Next: &newOrder{Notify: new(false)}},
	"a":                   {Note: `"}`},
	"Fee":                 {Fee: 0.5},
	"Count":               {Count: 1},
	"Notify":              {Notify: new(false)},
	"Tags":                {Tags: []string{}},
	"Data":                {Data: []byte{}},
	"Flags":               {Flags: map[string]bool{"x": false}},
	"Extra":               {Extra: false},
	"At":                  {At: time.Unix(1, 0).UTC()},
	"ID":                  {ID: [4]byte{3: 1}},
	"Options":             {Options: newOptions{Retries: new(0)}},
	"Chosen":              {Chosen: &newOptions{}},
}

func TestDroppedFindsExactlyTheSetFields(t *testing.T) {
	for _, c := range []Codec{CBOR, JSON} {
		check := func(sent newOrder, want string) {
			body := encodeMessage(t, c, sent)
			var old oldOrder
			if err := c.Unmarshal(body, &old); err != nil {
				t.Fatal(err)
			}
			if got := messageFor[oldOrder](c).Dropped(body, &old, nil); got != want {
				t.Errorf("%T, %q: got the field %q, want %q", c, body, got, want)
			}
			var got newOrder
			err := c.Unmarshal(body, &got)
			if err != nil || !reflect.DeepEqual(got, sent) || messageFor[newOrder](c).Dropped(body, &got, nil) != "" {
				t.Errorf("%T: got %+v, %v, want %+v", c, got, err, sent)
			}
		}
		check(newOrder{Amount: 1, Lines: []newLine{{Price: 2}}, ByName: map[string]*newLine{"a": {}}, Next: &newOrder{}}, "")
		for path, sent := range newOrders {
			check(sent, path)
		}
	}
}

func TestDroppedFindsTheSetElementsOfALongerArray(t *testing.T) {
	type short struct {
		Lines  [1]oldLine
		Counts [][1]int
		Limits [1]*int
		ID     [1]byte
	}
	type long struct {
		Lines  [2]newLine
		Counts [][3]int
		Limits [2]*int
		ID     [3]byte
	}
	for want, sent := range map[string]long{
		"":            {[2]newLine{{Price: 1}}, [][3]int{{1}}, [2]*int{new(0)}, [3]byte{1}},
		"Lines[1]":    {Lines: [2]newLine{1: {IsFree: true}}},
		"Counts[][2]": {Counts: [][3]int{{}, {2: 1}}},
		"Limits[1]":   {Limits: [2]*int{1: new(0)}},
		"ID[2]":       {ID: [3]byte{2: 1}},
	} {
		for _, c := range []Codec{CBOR, JSON} {
			body := encodeMessage(t, c, sent)
			if got := messageFor[short](c).Dropped(body, nil, nil); got != want {
				t.Errorf("%T: got the element %q, want %q", c, got, want)
			}
			if got := messageFor[long](c).Dropped(body, nil, nil); got != "" {
				t.Errorf("%T: got the element %q with the same type, want none", c, got)
			}
		}
	}
}

func TestDroppedFindsUnknownFieldsOfProtobuf(t *testing.T) {
	inner := structpb.NewBoolValue(true)
	list := &structpb.ListValue{Values: []*structpb.Value{structpb.NewNullValue(), inner}}
	sent := &structpb.Struct{Fields: map[string]*structpb.Value{"a": structpb.NewListValue(list)}}
	for _, want := range []string{"", "fields.list_value.values.99"} {
		body := encodeMessage(t, Protobuf, sent)
		var got *structpb.Struct
		if err := Protobuf.Unmarshal(body, &got); err != nil {
			t.Fatal(err)
		}
		if path := messageFor[*structpb.Struct](Protobuf).Dropped(body, &got, nil); path != want {
			t.Errorf("got the field %q, want %q", path, want)
		}
		inner.ProtoReflect().SetUnknown(append(protowire.AppendTag(nil, 99, protowire.VarintType), 1))
	}
}

func TestDroppedIgnoresRetiredFieldsOfStoredMessage(t *testing.T) {
	isRetired := func(path string) bool { return path == "Lines[].IsFree" }
	for want, sent := range map[string]newOrder{
		"":     {Lines: []newLine{{IsFree: true}}},
		"Tags": {Lines: []newLine{{IsFree: true}}, Tags: []string{"a"}},
	} {
		if got := messageFor[oldOrder](JSON).Dropped(encodeMessage(t, JSON, sent), nil, isRetired); got != want {
			t.Errorf("got the field %q, want %q", got, want)
		}
	}
	const reserved, unknown = 4, 99 // in FieldOptions
	var body []byte
	for _, x := range []struct {
		number protowire.Number
		want   string
	}{{reserved, ""}, {unknown, "99"}} {
		body = append(protowire.AppendTag(body, x.number, protowire.VarintType), 1)
		var got *descriptorpb.FieldOptions
		if err := Protobuf.Unmarshal(body, &got); err != nil {
			t.Fatal(err)
		}
		m := messageFor[*descriptorpb.FieldOptions](Protobuf)
		if stored, called := m.Dropped(body, &got, isRetired), m.Dropped(body, &got, nil); stored != x.want || called != "4" {
			t.Errorf("got the field %q if it is stored and %q if not, want %q and 4", stored, called, x.want)
		}
	}
}

func TestSetFieldsDependOnlyOnTheMessage(t *testing.T) {
	for _, c := range []Codec{CBOR, JSON} {
		fromOld := encodeMessage(t, c, oldOrder{Amount: 1, Lines: []oldLine{{}, {2}}, Next: &oldOrder{}})
		fromNew := encodeMessage(t, c, newOrder{Amount: 1, Lines: []newLine{{}, {Price: 2}}, Next: &newOrder{}})
		want := messageFor[oldOrder](c).SetFields(fromOld)
		for _, owner := range []*Message{messageFor[oldOrder](c), messageFor[newOrder](c)} {
			for _, body := range [][]byte{fromOld, fromNew} {
				if got := owner.SetFields(body); !bytes.Equal(got, want) {
					t.Errorf("%T, %s: got %q, want %q", c, owner.t, got, want)
				}
			}
			seen := map[string]string{string(owner.SetFields(encodeMessage(t, c, newOrder{}))): "nothing"}
			for path, sent := range newOrders {
				fields := string(owner.SetFields(encodeMessage(t, c, sent)))
				if seen[fields] != "" {
					t.Errorf("%T, %s: got the same fields if %s is set and if %s is", c, owner.t, path, seen[fields])
				}
				seen[fields] = path
			}
		}
	}
}

// Outcomes store a hash of these bytes.
func TestSetFieldsKeepTheirFormat(t *testing.T) {
	sent := newOrder{Amount: 1, Notify: new(false), Lines: []newLine{{}}}
	for c, want := range map[Codec]string{
		CBOR: "a322616d6f756e742201226c696e65732281a0226e6f7469667922f4",
		JSON: hex.EncodeToString([]byte(`{"amount":1,"lines":[{}],"notify":false}`)),
	} {
		if got := hex.EncodeToString(messageFor[newOrder](c).SetFields(encodeMessage(t, c, sent))); got != want {
			t.Errorf("%T: got %s, want %s", c, got, want)
		}
	}
}

func TestEncodingsIncludeThoseOfOtherPrograms(t *testing.T) {
	type later struct {
		Note   string
		Amount int
		Lines  []newLine
		ByName map[string]*newLine
		Next   *oldOrder
		ID     [4]byte
	}
	for _, c := range []Codec{CBOR, JSON} {
		fromOld := encodeMessage(t, c, oldOrder{Amount: 1, Lines: []oldLine{{2}}})
		fromNew := encodeMessage(t, c, later{Amount: 1, Lines: []newLine{{Price: 2}}})
		for _, x := range []struct {
			name         string
			owner        *Message
			repeat, want []byte
			isFound      bool
		}{
			{"an old owner", messageFor[oldOrder](c), fromNew, fromOld, true},
			{"a new owner", messageFor[later](c), fromNew, fromOld, true},
			{"an old repeat", messageFor[later](c), fromOld, messageFor[later](c).Unmark(fromNew), true},
			{"a set field", messageFor[oldOrder](c), encodeMessage(t, c, later{Note: "x", Amount: 1, Lines: []newLine{{Price: 2}}}), fromOld, false},
		} {
			all := slices.Collect(x.owner.Encodings(x.repeat))
			if got := slices.ContainsFunc(all, func(b []byte) bool { return bytes.Equal(b, x.want) }); got != x.isFound {
				t.Errorf("%T, %s: got the first encoding: %t, want %t", c, x.name, got, x.isFound)
			}
		}
	}
}

func TestFromOtherJSONKeepsUnknownFields(t *testing.T) {
	for _, c := range []Codec{CBOR, JSON} {
		const text = `{"amount": 1, "lines": [{"price": 2, "isFree": true}], "DryRun": false, "Tags": ["a"], "Fee": 0.5}`
		sent := newOrder{Amount: 1, Lines: []newLine{{true, 2}}, Tags: []string{"a"}, Fee: 0.5}
		owner := messageFor[oldOrder](c)
		got, want := owner.SetFields(owner.FromOtherJSON([]byte(text))), owner.SetFields(encodeMessage(t, c, sent))
		if !bytes.Equal(got, want) {
			t.Errorf("%T: got %q, want %q", c, got, want)
		}
		if got := owner.FromOtherJSON([]byte(`{"Amount": "1"}`)); got != nil {
			t.Errorf("%T: got %q for a field of another type, want nil", c, got)
		}
	}
}

// No bytes cause a panic, or a result that is not valid.
func FuzzMessage(f *testing.F) {
	for _, sent := range newOrders {
		f.Add(encodeMessage(f, CBOR, sent))
		f.Add(encodeMessage(f, JSON, sent))
	}
	f.Add([]byte("\xbf\x7f\x61a\xff\x9f\xc1\x00\xff\xff"))
	f.Add([]byte(` { "Lines" : [ ] , "\u0041mount" : 0 } `))
	all := []*Message{messageFor[oldOrder](CBOR), messageFor[oldOrder](JSON), messageFor[[]oldLine](CBOR)}
	f.Fuzz(func(t *testing.T, body []byte) {
		for _, m := range all {
			m.FromOtherJSON(body)
			m.DroppedInList(body, 0, nil)
			want := m.SetFields(body)
			if again := m.Reencode(body); again != nil && want == nil {
				t.Errorf("%q can be decoded, but has no fields", body)
			}
			for b := range m.Encodings(body) {
				if m.SetFields(b) == nil {
					t.Errorf("got the invalid encoding %q of %q", b, body)
				}
				break
			}
		}
	})
}
