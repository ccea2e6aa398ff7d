package codec

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
	"testing/iotest"
)

func TestJSONReaderChangesNothing(t *testing.T) {
	type inner struct{ In any }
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

func TestCheckExactRefusesWhatJSONWouldRound(t *testing.T) {
	type message struct {
		Typed int64
		Free  any
	}
	for body, isExact := range map[string]bool{
		`{"Typed":9007199254740993,"Free":"9007199254740993"}`: true,
		`{"Free":1000000000000000000}`:                         true,
		`{"Free":9007199254740993}`:                            false,
	} {
		if err := CheckExact(JSON, []byte(body), reflect.TypeFor[message]()); (err == nil) != isExact {
			t.Errorf("%s: got %v", body, err)
		}
	}
}
