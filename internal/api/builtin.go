package api

import (
	"bytes"
	"encoding/base64"
	"io"
	"net/http"
	"reflect"

	"chainmail/actor"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/transfer"
	"chainmail/rpc"
)

// The states of kv and counter in JSON.
type (
	Content = transfer.Content
	Sum     = transfer.Sum
)

// Value is the JSON body of requests and answers of the built-in type kv: the stored bytes, their
// stamp, and the stamp that a compare-and-swap expects.
type Value struct {
	Content
	Stamp  string  `json:"stamp,omitempty"`
	Expect *string `json:"expect,omitempty"` // for a compare-and-swap: the expected stamp; "": no value
}

// MakeValue wraps the bytes of a kv value for JSON: as text if they are valid UTF-8, and as base64
// otherwise.
func MakeValue(b []byte) Value { return Value{Content: transfer.MakeContent(b)} }

// MakeMessage returns the JSON request body that writes b as a kv value. Unlike MakeValue, it
// always encodes large values in base64, because JSON escaping can expand a byte of text to 6
// bytes and exceed the body size limit.
func MakeMessage(b []byte) Value {
	if len(b) <= maxBody/8 {
		return MakeValue(b)
	}
	return Value{Content: Content{Base64: new(base64.StdEncoding.EncodeToString(b))}}
}

// Deleted is the answer to a kv delete.
type Deleted struct {
	Deleted bool `json:"deleted"` // there was a value
}

// Delta is the JSON body of a request that adds an amount to a counter.
type Delta struct {
	Delta int64 `json:"delta"`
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
	return Sum{Sum: n}, err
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
		return nil, problem("bad-request", `"put" does not take an expected stamp; use "cas"`)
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
		return nil, problem("bad-request",
			`"cas" needs "expect" (a stamp, or "" for no value) and "value" or "value_base64"`)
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
