package host

import (
	"bytes"
	"encoding/json"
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

// fieldMerger preserves struct fields that only a newer program knows when this one rewrites a
// value. It copies them from the old encoding of the value to the new one.
type fieldMerger struct {
	codec Codec // CBOR or JSON
	// These split an encoded struct, map or list into raw parts, and join the parts again.
	split func(b []byte, parts any) error
	join  func(parts any) ([]byte, error)
}

var (
	cborMerger = &fieldMerger{CBOR, uniqueKeysDecoder.Unmarshal, cborEncoder.Marshal}
	jsonMerger = &fieldMerger{JSON, json.Unmarshal, json.Marshal}
)

// rawKey is an undecoded field name or map key, by which the parts of two encodings are matched.
// With CBOR, it is the encoding of a key of any type.
type rawKey string

func (k rawKey) MarshalCBOR() ([]byte, error)  { return []byte(k), nil }
func (k *rawKey) UnmarshalCBOR(b []byte) error { *k = rawKey(b); return nil }

// rawValue is an encoded value, like json.RawMessage and cbor.RawMessage.
type rawValue []byte

func (v rawValue) MarshalCBOR() ([]byte, error)  { return v, nil }
func (v rawValue) MarshalJSON() ([]byte, error)  { return v, nil }
func (v *rawValue) UnmarshalCBOR(b []byte) error { *v = bytes.Clone(b); return nil }
func (v *rawValue) UnmarshalJSON(b []byte) error { *v = bytes.Clone(b); return nil }

// uniqueKeysDecoder splits CBOR values into parts for preserving unknown fields. It refuses a map
// in which a key occurs twice, as NaN may, because its entries could not be matched with those of
// another map.
var uniqueKeysDecoder = func() cbor.DecMode {
	options := cborOptions
	options.DupMapKey = cbor.DupMapKeyEnforcedAPF
	mode, _ := options.DecMode()
	return mode
}()

// fields splits an encoded struct or map into its encoded values, by field name or key. It returns
// nil if b is neither.
func (f *fieldMerger) fields(b []byte) (m map[rawKey]rawValue) {
	if f.split(b, &m) != nil {
		return nil
	}
	return m
}

// key converts the name of a struct field into the form in which the codec stores it, for looking
// the field up in a split encoding.
func (f *fieldMerger) key(name string) rawKey {
	if f.codec == JSON {
		return rawKey(name)
	}
	b, _ := cborEncoder.Marshal(name)
	return rawKey(b)
}

// rejoin encodes a struct, map or list from its encoded elements, parts, which now include the
// fields that only a newer program knows. Unless changed is set, it returns the old encoding b and false.
func (f *fieldMerger) rejoin(parts any, changed bool, b []byte) ([]byte, bool) {
	if !changed {
		return b, false
	}
	out, _ := f.join(parts) // cannot fail, because the parts were decoded before
	return out, out != nil
}

// mergerOf returns the merger that preserves unknown struct fields when a value of type t is
// rewritten, or nil if the type or the codec needs none.
func mergerOf(c Codec, t reflect.Type) *fieldMerger {
	switch in := baseCodec(c); {
	case in == nil || encodesNatively(c, t) || !hasFields(in, t, nil):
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
	case hasOwnEncoding(c, t):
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
	if again, ok := f.reencode(t, old); !ok || bytes.Equal(again, old) {
		return b // old has no unknown fields
	}
	if merged, changed := f.merge(t, old, b); changed {
		return merged
	}
	return b
}

// reencode decodes a value and encodes it again, which drops unknown fields.
func (f *fieldMerger) reencode(t reflect.Type, old []byte) ([]byte, bool) {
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
	case hasOwnEncoding(f.codec, t):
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
	again, ok := f.reencode(t, old)
	was, is, known := f.fields(old), f.fields(b), f.fields(again)
	if !ok || was == nil || is == nil || known == nil {
		return b, false
	}
	changed := false
	for name, data := range was {
		if !f.has(is, name) && !f.has(known, name) {
			is[name] = data
			changed = true
		}
	}
	inside, _ := encodedFields(f.codec, t)
	for field, t := range inside {
		name := f.key(field)
		if was[name] == nil || is[name] == nil {
			continue
		}
		if part, yes := f.merge(t, was[name], is[name]); yes {
			is[name] = part
			changed = true
		}
	}
	return f.rejoin(is, changed, b)
}

// mergeMap restores the unknown fields of a map's values, for the keys that are in both the old
// and the new encoding. Keys with a different encoding are different keys.
func (f *fieldMerger) mergeMap(elem reflect.Type, old, b []byte) ([]byte, bool) {
	was, is, changed := f.fields(old), f.fields(b), false
	for key, data := range is {
		if was[key] == nil {
			continue
		}
		if part, yes := f.merge(elem, was[key], data); yes {
			is[key] = part
			changed = true
		}
	}
	return f.rejoin(is, changed, b)
}

// mergeList restores the unknown fields of list elements. It matches old and new elements by their
// known fields. A group of elements with equal known fields is restored if it occupies the same
// positions as before. Otherwise all its old elements must have the same unknown fields, and the
// group must not have grown, because some of its elements would then be new.
func (f *fieldMerger) mergeList(elem reflect.Type, old, b []byte) ([]byte, bool) {
	var was, is []rawValue
	if f.split(old, &was) != nil || f.split(b, &is) != nil {
		return b, false
	}
	type alike struct{ was, is []int }
	looks := map[string]*alike{}
	for i, data := range was {
		again, ok := f.reencode(elem, data)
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
	return f.rejoin(is, changed, b)
}

// has reports whether the split encoding m of a struct has the named field. JSON compares the
// names of fields without regard to case.
func (f *fieldMerger) has(m map[rawKey]rawValue, name rawKey) bool {
	if _, ok := m[name]; ok || f.codec != JSON {
		return ok
	}
	for n := range m {
		if strings.EqualFold(string(n), string(name)) {
			return true
		}
	}
	return false
}
