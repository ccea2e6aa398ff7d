package host

import (
	"bytes"
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/fxamacker/cbor/v2"
)

// A newer version of the application may have written pages with fields that this version does not
// know. When this version rewrites such a page, it preserves those fields: in structs, in nested
// structs, and in structs that are map values under the same key. Protobuf does this by itself.
//
// Elements of slices and arrays have no keys, so they are matched by their known fields. An
// element keeps its unknown fields, even at another position, if its known fields are unchanged
// and the match is unambiguous. A changed element loses them, because it cannot be told apart from
// a new element. To always preserve them, use a Map, a List or a map.

// fieldMerger copies unknown fields from the old encoding of a value to its new encoding. Its
// functions split and reassemble the encoded structs, maps and lists of one codec.
type fieldMerger struct {
	codec Codec
	split func(b []byte) (map[string][]byte, bool) // splits a struct or a map, by key
	join  func(map[string][]byte) []byte
	key   func(name string) string        // the key under which split returns a field
	list  func(b []byte) ([][]byte, bool) // splits a slice or an array
	chain func([][]byte) []byte
	fold  bool // field names are case-insensitive
}

var cborMerger = &fieldMerger{
	codec: CBOR,
	split: splitAs[cborKey, cbor.RawMessage](uniqueKeysDecoder.Unmarshal),
	join:  joinAs[cborKey, cbor.RawMessage](cborEncoder.Marshal),
	key:   func(name string) string { b, _ := cborEncoder.Marshal(name); return string(b) },
	list:  listAs[cbor.RawMessage](cborDecoder.Unmarshal),
	chain: chainAs[cbor.RawMessage](cborEncoder.Marshal),
}

var jsonMerger = &fieldMerger{
	codec: JSON,
	split: splitAs[string, json.RawMessage](json.Unmarshal),
	join:  joinAs[string, json.RawMessage](json.Marshal),
	key:   func(name string) string { return name },
	list:  listAs[json.RawMessage](json.Unmarshal),
	chain: chainAs[json.RawMessage](json.Marshal),
	fold:  true,
}

// cborKey is a key of any type in its encoded form.
type cborKey string

func (k cborKey) MarshalCBOR() ([]byte, error)  { return []byte(k), nil }
func (k *cborKey) UnmarshalCBOR(b []byte) error { *k = cborKey(b); return nil }

// uniqueKeysDecoder refuses a map in which a key occurs twice, as NaN may. Its entries could not be
// matched with those of another map.
var uniqueKeysDecoder = func() cbor.DecMode {
	options := cborOptions
	options.DupMapKey = cbor.DupMapKeyEnforcedAPF
	mode, _ := options.DecMode()
	return mode
}()

func splitAs[K ~string, R ~[]byte](unmarshal func([]byte, any) error) func([]byte) (map[string][]byte, bool) {
	return func(b []byte) (map[string][]byte, bool) {
		var raw map[K]R
		if err := unmarshal(b, &raw); err != nil || raw == nil {
			return nil, false
		}
		out := make(map[string][]byte, len(raw))
		for k, v := range raw {
			out[string(k)] = v
		}
		return out, true
	}
}

func joinAs[K ~string, R ~[]byte](marshal func(any) ([]byte, error)) func(map[string][]byte) []byte {
	return func(parts map[string][]byte) []byte {
		raw := make(map[K]R, len(parts))
		for k, v := range parts {
			raw[K(k)] = v
		}
		b, _ := marshal(raw) // cannot fail: its parts were decoded before
		return b
	}
}

func listAs[R ~[]byte](unmarshal func([]byte, any) error) func([]byte) ([][]byte, bool) {
	return func(b []byte) ([][]byte, bool) {
		var raw []R
		if err := unmarshal(b, &raw); err != nil || raw == nil {
			return nil, false
		}
		out := make([][]byte, len(raw))
		for i, v := range raw {
			out[i] = v
		}
		return out, true
	}
}

func chainAs[R ~[]byte](marshal func(any) ([]byte, error)) func([][]byte) []byte {
	return func(parts [][]byte) []byte {
		raw := make([]R, len(parts))
		for i, v := range parts {
			raw[i] = v
		}
		b, _ := marshal(raw) // cannot fail, like in joinAs
		return b
	}
}

// mergerOf returns the fieldMerger for values of type t, or nil if they cannot have unknown
// fields.
func mergerOf(c Codec, t reflect.Type) *fieldMerger {
	switch in := parts(c); {
	case in == nil || whole(c, t) || !hasFields(in, t, nil):
		return nil
	case in == JSON:
		return jsonMerger
	}
	return cborMerger
}

// hasFields reports whether a type is a struct, or contains structs where unknown fields can be
// kept.
func hasFields(c Codec, t reflect.Type, above []reflect.Type) bool {
	switch {
	case own(c, t):
		return false
	case slices.Contains([]reflect.Kind{reflect.Pointer, reflect.Map, reflect.Slice, reflect.Array}, t.Kind()):
		return len(above) < 8 && hasFields(c, t.Elem(), append(above, t))
	}
	return t.Kind() == reflect.Struct
}

// keep returns b, the new encoding of a value of type t, with the unknown fields of its previous
// encoding old added.
func (f *fieldMerger) keep(t reflect.Type, old, b []byte) []byte {
	if f == nil || old == nil {
		return b
	}
	if again, ok := f.again(t, old); !ok || bytes.Equal(again, old) {
		return b // old has no unknown fields
	}
	if merged, changed := f.merge(t, old, b); changed {
		return merged
	}
	return b
}

// again decodes a value and encodes it again, which drops unknown fields.
func (f *fieldMerger) again(t reflect.Type, old []byte) ([]byte, bool) {
	v := reflect.New(t)
	if err := f.codec.Unmarshal(old, v.Interface()); err != nil {
		return nil, false
	}
	b, err := f.codec.Marshal(v.Interface())
	return b, err == nil
}

func (f *fieldMerger) merge(t reflect.Type, old, b []byte) ([]byte, bool) {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	switch {
	case own(f.codec, t):
	case t.Kind() == reflect.Struct:
		return f.mergeStruct(t, old, b)
	case t.Kind() == reflect.Map:
		return f.mergeMap(t.Elem(), old, b)
	case t.Kind() == reflect.Slice, t.Kind() == reflect.Array:
		return f.mergeList(t.Elem(), old, b)
	}
	return b, false
}

func (f *fieldMerger) mergeStruct(t reflect.Type, old, b []byte) ([]byte, bool) {
	was, ok1 := f.split(old)
	is, ok2 := f.split(b)
	if !ok1 || !ok2 {
		return b, false
	}
	again, ok1 := f.again(t, old)
	known, ok2 := f.split(again)
	if !ok1 || !ok2 {
		return b, false
	}
	changed := false
	for name, data := range was {
		if !f.has(is, name) && !f.has(known, name) {
			is[name], changed = data, true
		}
	}
	inside, _ := encodedFields(f.codec, t)
	for name, t := range inside {
		name = f.key(name)
		if was[name] == nil || is[name] == nil {
			continue
		}
		if part, yes := f.merge(t, was[name], is[name]); yes {
			is[name], changed = part, true
		}
	}
	if !changed {
		return b, false
	}
	out := f.join(is)
	return out, out != nil
}

// mergeMap merges the values of keys that are in both maps. Keys with a different encoding are
// different keys.
func (f *fieldMerger) mergeMap(elem reflect.Type, old, b []byte) ([]byte, bool) {
	was, ok1 := f.split(old)
	is, ok2 := f.split(b)
	if !ok1 || !ok2 {
		return b, false
	}
	changed := false
	for key, data := range is {
		if was[key] == nil {
			continue
		}
		if part, yes := f.merge(elem, was[key], data); yes {
			is[key], changed = part, true
		}
	}
	if !changed {
		return b, false
	}
	out := f.join(is)
	return out, out != nil
}

// mergeList restores the unknown fields of list elements. It matches old and new elements by their
// known fields. A group of elements with equal known fields is restored if it occupies the same
// positions as before. Otherwise all its old elements must have the same unknown fields, and the
// group must not have grown, because some of its elements would then be new.
func (f *fieldMerger) mergeList(elem reflect.Type, old, b []byte) ([]byte, bool) {
	was, ok1 := f.list(old)
	is, ok2 := f.list(b)
	if !ok1 || !ok2 {
		return b, false
	}
	type alike struct{ was, is []int }
	looks := map[string]*alike{}
	for i, data := range was {
		again, ok := f.again(elem, data)
		if !ok {
			return b, false
		}
		if looks[string(again)] == nil {
			looks[string(again)] = &alike{}
		}
		a := looks[string(again)]
		a.was = append(a.was, i)
	}
	for i, data := range is {
		if a := looks[string(data)]; a != nil {
			a.is = append(a.is, i)
		}
	}
	changed := false
	for _, a := range looks {
		one := !slices.ContainsFunc(a.was, func(i int) bool { return !bytes.Equal(was[i], was[a.was[0]]) })
		if !slices.Equal(a.was, a.is) && (!one || len(a.is) > len(a.was)) {
			continue
		}
		for k, i := range a.is {
			from := was[a.was[k]]
			changed = changed || !bytes.Equal(is[i], from)
			is[i] = from
		}
	}
	if !changed {
		return b, false
	}
	out := f.chain(is)
	return out, out != nil
}

func (f *fieldMerger) has(m map[string][]byte, name string) bool {
	if _, ok := m[name]; ok || !f.fold {
		return ok
	}
	for n := range maps.Keys(m) {
		if strings.EqualFold(n, name) {
			return true
		}
	}
	return false
}
