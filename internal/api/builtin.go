package api

import (
	"bytes"
	"encoding/base64"
	"errors"
	"io"
	"net/http"
	"reflect"
	"unicode/utf8"

	"chainmail/actor"
	"chainmail/internal/actors/kinds"
	"chainmail/rpc"
)

// Content carries the bytes that the built-in type kv stores under a key, in JSON: as text if they
// are valid UTF-8, and as base64 otherwise.
type Content struct {
	Text   *string `json:"value,omitempty"`
	Base64 *string `json:"value_base64,omitempty"`
}

// Value is the JSON body of requests and answers of the built-in type kv: the stored bytes, their
// stamp, and the stamp that a compare-and-swap expects.
type Value struct {
	Content
	Stamp  string  `json:"stamp,omitempty"`
	Expect *string `json:"expect,omitempty"` // for a compare-and-swap: the expected stamp; "": no value
}

// MakeValue wraps the bytes of a kv value for JSON: as text if they are valid UTF-8, and as base64
// otherwise.
func MakeValue(b []byte) Value {
	if utf8.Valid(b) {
		s := string(b)
		return Value{Content: Content{Text: &s}}
	}
	return base64Value(b)
}

// MakeMessage returns the JSON request body that writes b as a kv value. Unlike MakeValue, it
// always encodes large values in base64, because JSON escaping can expand a byte of text to 6
// bytes and exceed the body size limit.
func MakeMessage(b []byte) Value {
	if len(b) <= maxBody/8 {
		return MakeValue(b)
	}
	return base64Value(b)
}

func base64Value(b []byte) Value {
	s := base64.StdEncoding.EncodeToString(b)
	return Value{Content: Content{Base64: &s}}
}

// Bytes decodes the bytes of the kv value. It fails unless exactly one of Text and Base64 is set.
func (v Content) Bytes() ([]byte, error) {
	switch {
	case v.Text != nil && v.Base64 == nil:
		return []byte(*v.Text), nil
	case v.Base64 != nil && v.Text == nil:
		return base64.StdEncoding.DecodeString(*v.Base64)
	}
	return nil, errors.New("either value or value_base64 is needed")
}

// Deleted is the answer to a kv delete.
type Deleted struct {
	Deleted bool `json:"deleted"` // there was a value
}

// Delta is the JSON body of a request that adds an amount to a counter.
type Delta struct {
	Delta int64 `json:"delta"`
}

// Sum is a counter's current value, as the JSON answer of its methods "add" and "get".
type Sum struct {
	Sum int64 `json:"sum"`
}

// method adapts a method of the built-in actor types kv and counter to HTTP. Its functions convert
// the JSON request body to the handler's binary message, and the answer back to JSON. Read-only
// methods can be called with GET.
type method struct {
	reads           bool
	message, answer reflect.Type // JSON shapes for schemas, with only the fields that the method uses
	in              func(r *http.Request) ([]byte, error)
	out             func(a rpc.Result) (any, error)
}

// These types give the exact JSON schemas of the kv requests and answers that use only some fields
// of Value.
type (
	writeResult struct {
		Stamp string `json:"stamp"`
	}
	stampedValue struct {
		Content
		writeResult
	}
	expectedValue struct {
		Content
		Expect string `json:"expect"`
	}
)

func none(r *http.Request) ([]byte, error) { return nil, readBody(r, &struct{}{}) }

func stamped(a rpc.Result) (any, error) { return Value{Stamp: a.Stamp}, nil }

func sum(a rpc.Result) (any, error) {
	n, err := kinds.ParseInt(a.Body)
	return Sum{n}, err
}

func put(r *http.Request) ([]byte, error) {
	var v Value
	if err := readBodyAs(r, &v, reflect.TypeFor[Content]()); err != nil {
		return nil, err
	}
	b, err := v.Bytes()
	if err != nil {
		return nil, problem("bad-request", "%v", err)
	}
	if v.Expect != nil || v.Stamp != "" {
		return nil, problem("bad-request", "put does not take an expected stamp; use cas")
	}
	return b, nil
}

func cas(r *http.Request) ([]byte, error) {
	var v Value
	if err := readBodyAs(r, &v, reflect.TypeFor[expectedValue]()); err != nil {
		return nil, err
	}
	b, err := v.Bytes()
	if err != nil || v.Expect == nil {
		return nil, problem("bad-request", "cas needs expect (a stamp, or \"\" for no value) and value or value_base64")
	}
	return kinds.AppendCAS(nil, *v.Expect, b), nil
}

// methods holds the HTTP adapters of the methods of the built-in actor types kv and counter, by
// type and method name.
var methods = map[string]map[string]method{
	kinds.KV: {
		kinds.Get: {true, reflect.TypeFor[actor.None](), reflect.TypeFor[stampedValue](), none, func(a rpc.Result) (any, error) {
			stamp, b, err := kinds.ParseValue(a.Body)
			v := MakeValue(b)
			v.Stamp = stamp
			return v, err
		}},
		kinds.Put: {false, reflect.TypeFor[Content](), reflect.TypeFor[writeResult](), put, stamped},
		kinds.CAS: {false, reflect.TypeFor[expectedValue](), reflect.TypeFor[writeResult](), cas, stamped},
		kinds.Delete: {false, reflect.TypeFor[actor.None](), reflect.TypeFor[Deleted](), none, func(a rpc.Result) (any, error) {
			existed, err := kinds.ParseBool(a.Body)
			return Deleted{existed}, err
		}},
	},
	kinds.Counter: {
		kinds.Get: {true, reflect.TypeFor[actor.None](), reflect.TypeFor[Sum](), none, sum},
		kinds.Add: {false, reflect.TypeFor[Delta](), reflect.TypeFor[Sum](), func(r *http.Request) ([]byte, error) {
			d := Delta{Delta: 1}
			err := readBody(r, &d)
			return kinds.AppendInt(nil, d.Delta), err
		}, sum},
	},
}

// CheckBuiltIn returns an error if message is not a valid JSON message for the named method of kv
// or counter. The method must exist.
func CheckBuiltIn(typ, name string, message []byte) error {
	_, err := methods[typ][name].in(&http.Request{Body: io.NopCloser(bytes.NewReader(message))})
	return err
}
