package codec

import (
	"encoding/json"
	"fmt"
	"net/netip"
	"reflect"
	"strings"
	"testing"
	"testing/iotest"
	"time"
)

func TestJSONReaderChangesNothing(t *testing.T) {
	type named any
	type inner struct{ In named }
	type message struct {
		inner
		Map  map[string]inner
		List []*inner
	}
	for text, want := range map[string]string{
		`3`:                        "float64 3",
		`9007199254740991`:         "float64 9.007199254740991e+15",
		`1e18`:                     "float64 1e+18",
		`-9007199254740993`:        "int64 -9007199254740993",
		`18446744073709551617`:     "*big.Int 18446744073709551617",
		`[{"a":9007199254740993}]`: "[]interface {} [map[a:9007199254740993]]",
		`"\ud83d\uDE00\\ud800"`:    `string 😀\ud800`,
		`1e999`:                    "is too large",
		`"\ud83d"`:                 "half of a surrogate pair",
		`"\ud83d\n\ude00"`:         "half of a surrogate pair",
		`"a\ude00"`:                "half of a surrogate pair",
	} {
		var m message
		body := strings.ReplaceAll(`{"In":X,"Map":{"k":{"In":X}},"List":[null,{"In":X}]}`, "X", text)
		if err := NewJSONReader(iotest.OneByteReader(strings.NewReader(body))).Decode(&m); err != nil {
			if !strings.Contains(err.Error(), want) {
				t.Errorf("%s: got %v, want %s", text, err, want)
			}
			continue
		}
		for _, v := range []any{m.In, m.Map["k"].In, m.List[1].In} {
			if got := fmt.Sprintf("%T %[1]v", v); got != want {
				t.Errorf("%s: got %s, want %s", text, got, want)
			}
		}
		if _, err := CBOR.Marshal(&m); err != nil {
			t.Errorf("%s: %v", text, err)
		}
	}
}

func TestJSONReaderDropsNothing(t *testing.T) {
	type message struct {
		ID     int
		Pairs  []*[2]int
		ByName map[string]message
		ByRank map[int]int
		Free   any
		Raw    json.RawMessage
	}
	for text, want := range map[string]string{
		`{"id":1, "Pairs":[[1,2] , null], "ByName":{"a":{"ID":1},"A":{}}, "Free":[{"a":1},{"a":2}]}`: "<nil>",

		`{"ID":1,"ID":1}`:                            `"ID" occurs twice`,
		`{"ByName":{"a":{"ID":1, "id" :2}}}`:         `"id" occurs twice in "ByName.a"; keep one`,
		`{"ByName":{"a":{},"\u0061":{}}}`:            `"a" occurs twice`,
		`{"ByRank":{"1":1,"01":2}}`:                  `"01" occurs twice in "ByRank"`,
		`{"Free":[{"a":1,"a":2}]}`:                   `"a" occurs twice`,
		`{"Raw":{"a":1,"a":2}}`:                      `"a" occurs twice`,
		`{"Pairs":[[1],[]]}`:                         "<nil>",
		`{"Pairs":[[1],[1,2,0]]}`:                    "more than the 2 elements",
		`{"Pairs":[[1]],"ByName":{"a":{"Other":1}}}`: `unknown field "Other" in "ByName.a"; write`,
		`{"Pairs":[[1,"2"]]}`:                        `a string does not fit "Pairs.0.1"; write`,
		`{"Raw":["\ud83d"]}`:                         `surrogate pair (\ud800 to \udfff) in "Raw.0"`,
		`{"ID":1} 2`:                                 "more text",
		" ":                                          "no JSON value",
		"{\"Free\":\"B\xe4r\"}":                      "not valid UTF-8",
		`{"Pairs":[[1,2],[1,2,3]]}`:                  "more than the 2 elements",
	} {
		if err := ReadJSON([]byte(text), new(message)); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %s", text, err, want)
		}
	}
}

func TestJSONErrorNamesTheField(t *testing.T) {
	type stay struct {
		From  *time.Time
		Guest netip.Addr
	}
	type message struct {
		At     time.Time
		Stays  []stay
		ByTime map[time.Time]int
		Photo  []byte
		Free   any
	}
	const noTime = `"noon" is not a time such as "2024-12-31T23:59:00Z"`
	for text, want := range map[string]string{
		`{"At":"noon"}`:                  noTime + ` in "At"`,
		`{"Stays":[{},{"From":"noon"}]}`: noTime + ` in "Stays.1.From"`,
		`{"ByTime":{"noon":1}}`:          noTime + ` in "ByTime.noon"`,
		`{"At":"2027-02-30T00:00:00Z"}`:  `"2027-02-30T00:00:00Z" is not a time such as "2024-12-31T23:59:00Z" in "At"`,
		`{"At":1}`:                       `a number does not fit "At"`,
		`{"Stays":[{"Guest":"ada"}]}`:    `ParseAddr("ada"): unable to parse IP in "Stays.0.Guest"`,
		`{"Photo":"?"}`:                  `a string does not fit "Photo"`,
		`{"Free":[1e999]}`:               `the number 1e999 is too large; send it as a string in "Free.0"`,
	} {
		if err := ReadJSON([]byte(text), new(message)); !strings.HasPrefix(fmt.Sprint(err), want) {
			t.Errorf("%s: got %v, want %s", text, err, want)
		}
	}
	if err := ReadJSON([]byte(`"noon"`), new(time.Time)); fmt.Sprint(err) != noTime {
		t.Errorf("got %v, want %s", err, noTime)
	}
}

func TestMessageKeepsLargeIntegerInInterface(t *testing.T) {
	want := map[string]any{"id": int64(1<<53 + 1), "half": 0.5}
	for _, c := range []Codec{CBOR, JSON} {
		var got map[string]any
		body, _ := c.Marshal(&want)
		if err := UnmarshalMessage(c, body, &got); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %v, %v, want %v", Name(c), got, err, want)
		}
	}
}

func FuzzReadJSON(f *testing.F) {
	f.Add([]byte(` {"a":[ 1,{"\ud83d\ude00":"\\"} ],"b":{}} `))
	f.Fuzz(func(t *testing.T, text []byte) {
		var v any
		if ReadJSON(text, &v) == nil && !json.Valid(text) {
			t.Errorf("%q is accepted", text)
		}
	})
}

func BenchmarkReadJSON(b *testing.B) {
	type line struct {
		Item  string
		Count int
		Price float64
		At    time.Time
	}
	type order struct {
		ID    string
		Lines []line
	}
	sent := order{ID: "order-1"}
	for i := range 20 {
		sent.Lines = append(sent.Lines, line{"apples", i, 2.5, time.Unix(int64(i), 0).UTC()})
	}
	text, _ := json.Marshal(sent)
	b.ReportAllocs()
	for b.Loop() {
		if err := ReadJSON(text, new(order)); err != nil {
			b.Fatal(err)
		}
	}
}
