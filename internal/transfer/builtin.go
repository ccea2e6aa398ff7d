package transfer

import (
	"cmp"
	"encoding/base64"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"unicode/utf8"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/host"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/schema"
)

// Content carries the bytes that the built-in type kv stores under a key, in JSON: as text if they
// are valid UTF-8, and as base64 otherwise.
type Content struct {
	Text   *string `json:"value,omitempty"`
	Base64 *string `json:"value_base64,omitempty"`
}

// MakeContent returns the JSON form of a value of kv.
func MakeContent(value []byte) Content {
	if utf8.Valid(value) {
		return Content{Text: new(string(value))}
	}
	return Content{Base64: new(base64.StdEncoding.EncodeToString(value))}
}

// Bytes decodes the bytes of the kv value. It fails unless exactly one of Text and Base64 is set.
func (v Content) Bytes() ([]byte, error) {
	switch {
	case v.Text != nil && v.Base64 == nil:
		return []byte(*v.Text), nil
	case v.Base64 != nil && v.Text == nil:
		return base64.StdEncoding.DecodeString(*v.Base64)
	}
	return nil, errors.New(`either "value" or "value_base64" is required`)
}

// Sum is a counter's current value, as the JSON answer of its methods "add" and "get".
type Sum struct {
	Sum int64 `json:"sum"`
}

// builtinStates has the type of Row.State for kv and counter.
var builtinStates = map[string]reflect.Type{kinds.KV: reflect.TypeFor[Content](), kinds.Counter: reflect.TypeFor[Sum]()}

// BuiltinState returns the state of a key of kv or counter as JSON.
func BuiltinState(typ string, pages map[string][]byte) (json.RawMessage, error) {
	for name, data := range pages {
		if protocol.IsInternal(name) { // internal to the engine
			continue
		}
		if typ == kinds.Counter {
			n, err := kinds.ParseInt(data)
			if err != nil {
				return nil, err
			}
			return json.Marshal(Sum{n})
		}
		return json.Marshal(MakeContent(data))
	}
	return json.RawMessage("null"), nil
}

// exportBuiltin is host.Type.Export for kv and counter.
func exportBuiltin(typ string, pages map[string][]byte) (p host.Portable, err error) {
	p.State, err = BuiltinState(typ, pages)
	err = cmp.Or(err, p.SetExpiry(pages))
	p.Renews = false // these types do not tell the two kinds of expiry apart
	return p, err
}

// builtinPages is the inverse of exportBuiltin.
func builtinPages(typ string, row *ImportRow) (map[string][]byte, error) {
	hasOtherSchema := row.Schema != nil && *row.Schema != 0
	if hasOtherSchema || row.Token != 0 || row.First != nil || row.Logs != nil || row.Raw != nil {
		return nil, fmt.Errorf(`a row of type %s takes only "key", "expires", "state" and a "schema" of 0`, typ)
	}
	method, body, err := builtinWrite(typ, row)
	if err != nil {
		return nil, err
	}
	_, changes, err := kinds.Builtin()[typ](protocol.Pages{}, method, body)
	pages := kinds.PagesAfter(protocol.Pages{}.Each(), changes)
	row.AddExpiry(pages)
	return pages, err
}

// builtinWrite returns the call that gives a new key of kv or counter the state in a row.
func builtinWrite(typ string, row *ImportRow) (method string, body []byte, err error) {
	if typ == kinds.KV && row.State == nil {
		return kinds.Put, row.Value, nil
	}
	if row.Value != nil {
		return "", nil, errValueOutsideKV
	}
	if err := schema.CheckPresent(row.State, builtinStates[typ]); err != nil {
		return "", nil, fmt.Errorf("state: %w", err)
	}
	if typ == kinds.Counter {
		var s Sum
		err = codec.ReadJSON(row.State, &s)
		return kinds.Add, kinds.AppendInt(nil, s.Sum), err
	}
	var c Content
	if err := codec.ReadJSON(row.State, &c); err != nil {
		return "", nil, err
	}
	body, err = c.Bytes()
	return kinds.Put, body, err
}

var errValueOutsideKV = errors.New(`"value_base64" is only for a row of type kv without "state"`)
