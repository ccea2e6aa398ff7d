package codec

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
// a new element. Page.DroppedField finds that out.

// Merger preserves struct fields that only a newer program knows when this one rewrites a
// value. It copies them from the old encoding of the value to the new one.
type Merger struct {
	codec Codec // CBOR or JSON
	// These split an encoded struct, map or list into raw parts, and join the parts again.
	split func(b []byte, parts any) error
	join  func(parts any) ([]byte, error)
}

var (
	cborMerger = &Merger{CBOR, uniqueKeysDecoder.Unmarshal, cborEncoder.Marshal}
	jsonMerger = &Merger{JSON, json.Unmarshal, json.Marshal}
)

// rawKey is an undecoded field name or map key, by which the parts of two encodings are matched.
// With CBOR, it is the encoding of a key of any type.
type rawKey string

func (k rawKey) MarshalCBOR() ([]byte, error) { return []byte(k), nil }
func (k *rawKey) UnmarshalCBOR(b []byte) error {
	*k = rawKey(b)
	return nil
}

// rawValue is an encoded value, like json.RawMessage and cbor.RawMessage.
type rawValue []byte

func (v rawValue) MarshalCBOR() ([]byte, error) { return v, nil }
func (v rawValue) MarshalJSON() ([]byte, error) { return v, nil }
func (v *rawValue) UnmarshalCBOR(b []byte) error {
	*v = bytes.Clone(b)
	return nil
}

func (v *rawValue) UnmarshalJSON(b []byte) error {
	*v = bytes.Clone(b)
	return nil
}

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
func (f *Merger) fields(b []byte) (m map[rawKey]rawValue) {
	if f.split(b, &m) != nil {
		return nil
	}
	return m
}

// key converts the name of a struct field into the form in which the codec stores it, for looking
// the field up in a split encoding.
func (f *Merger) key(name string) rawKey {
	if f.codec == JSON {
		return rawKey(name)
	}
	b, _ := cborEncoder.Marshal(name)
	return rawKey(b)
}

// rejoin encodes a struct, map or list from its encoded elements, parts, which now include the
// fields that only a newer program knows. Unless changed is set, it returns the old encoding b and false.
func (f *Merger) rejoin(parts any, changed bool, b []byte) ([]byte, bool) {
	if !changed {
		return b, false
	}
	out, _ := f.join(parts) // cannot fail, because the parts were decoded before
	return out, out != nil
}

// MergerOf returns the merger that preserves unknown struct fields when a value of type t is
// rewritten, or nil if the type or the codec needs none.
func MergerOf(c Codec, t reflect.Type) *Merger {
	switch in := Base(c); {
	case in == nil || EncodesNatively(c, t) || !hasFields(in, t, nil):
		return nil
	case in == JSON:
		return jsonMerger
	}
	return cborMerger
}

// hasFields reports whether a type is a struct, or contains structs where unknown fields can be
// kept.
func hasFields(c Codec, t reflect.Type, enclosing []reflect.Type) bool {
	switch {
	case HasOwnEncoding(c, t):
		return false
	case slices.Contains([]reflect.Kind{reflect.Pointer, reflect.Map, reflect.Slice, reflect.Array}, t.Kind()):
		return len(enclosing) < 8 && hasFields(c, t.Elem(), append(enclosing, t))
	}
	return t.Kind() == reflect.Struct
}

// KeepUnknown returns b, the new encoding of a value of type t, with the unknown fields of its previous
// encoding old added.
func (f *Merger) KeepUnknown(t reflect.Type, old, b []byte) []byte {
	if f == nil || old == nil {
		return b
	}
	if reencoded, ok := f.reencode(t, old); !ok || bytes.Equal(reencoded, old) {
		return b // old has no unknown fields
	}
	if merged, changed := f.merge(t, old, b); changed {
		return merged
	}
	return b
}

// reencode decodes a value and encodes it again, which drops unknown fields.
func (f *Merger) reencode(t reflect.Type, old []byte) ([]byte, bool) {
	v := reflect.New(t)
	if err := f.codec.Unmarshal(old, v.Interface()); err != nil {
		return nil, false
	}
	b, err := f.codec.Marshal(v.Interface())
	return b, err == nil
}

// merge returns b with the unknown fields of old, and reports whether it has added any. Both encode
// a value of type t.
func (f *Merger) merge(t reflect.Type, old, b []byte) ([]byte, bool) {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	switch {
	case HasOwnEncoding(f.codec, t):
	case t.Kind() == reflect.Struct:
		return f.mergeStruct(t, old, b)
	case t.Kind() == reflect.Map:
		return f.mergeMap(t.Elem(), old, b)
	case t.Kind() == reflect.Slice, t.Kind() == reflect.Array:
		return f.mergeList(t.Elem(), old, b)
	}
	return b, false
}

// mergeStruct restores the unknown fields of a struct, and those inside its known fields.
func (f *Merger) mergeStruct(t reflect.Type, old, b []byte) ([]byte, bool) {
	reencoded, ok := f.reencode(t, old)
	before := f.fields(old)
	after := f.fields(b)
	known := f.fields(reencoded)
	if !ok || before == nil || after == nil || known == nil { // null, or not encoded by field name
		return b, false
	}
	changed := false
	for name, data := range before {
		// A known field that b lacks was cleared by the handler, and must not come back.
		if !f.has(after, name) && !f.has(known, name) {
			after[name] = data
			changed = true
		}
	}
	inside, _ := EncodedFields(f.codec, t)
	for field, t := range inside {
		name := f.key(field)
		if before[name] == nil || after[name] == nil { // nothing to take from, or to add to
			continue
		}
		if part, hasAdded := f.merge(t, before[name], after[name]); hasAdded {
			after[name] = part
			changed = true
		}
	}
	return f.rejoin(after, changed, b)
}

// mergeMap restores the unknown fields of a map's values, for the keys that are in both the old
// and the new encoding. Keys with a different encoding are different keys.
func (f *Merger) mergeMap(elem reflect.Type, old, b []byte) ([]byte, bool) {
	before := f.fields(old)
	after := f.fields(b)
	changed := false
	for key, data := range after {
		if before[key] == nil {
			continue
		}
		if part, hasAdded := f.merge(elem, before[key], data); hasAdded {
			after[key] = part
			changed = true
		}
	}
	return f.rejoin(after, changed, b)
}

// mergeList restores the unknown fields of list elements. It matches old and new elements by their
// known fields. A group of elements with equal known fields is restored if it occupies the same
// positions as before. Otherwise all its old elements must have the same unknown fields, and the
// group must not have grown, because some of its elements would then be new.
func (f *Merger) mergeList(elem reflect.Type, old, b []byte) ([]byte, bool) {
	var before, after []rawValue
	if f.split(old, &before) != nil || f.split(b, &after) != nil {
		return b, false
	}
	type group struct{ before, after []int } // positions of the elements with the same known fields
	groups := map[string]*group{}
	for i, data := range before {
		reencoded, ok := f.reencode(elem, data)
		if !ok {
			return b, false
		}
		if groups[string(reencoded)] == nil {
			groups[string(reencoded)] = &group{}
		}
		g := groups[string(reencoded)]
		g.before = append(g.before, i)
	}
	for i, data := range after {
		// This program has encoded the new elements, so they have only known fields.
		if g := groups[string(data)]; g != nil {
			g.after = append(g.after, i)
		}
	}
	changed := false
	for _, g := range groups {
		differsFromFirst := func(i int) bool { return !bytes.Equal(before[i], before[g.before[0]]) }
		isInPlace := slices.Equal(g.before, g.after)
		isAmbiguous := slices.ContainsFunc(g.before, differsFromFirst) || len(g.after) > len(g.before)
		if !isInPlace && isAmbiguous { // an element could get the fields of another one
			continue
		}
		for k, i := range g.after {
			from := before[g.before[k]]
			changed = changed || !bytes.Equal(after[i], from)
			after[i] = from
		}
	}
	return f.rejoin(after, changed, b)
}

// has reports whether the split encoding m of a struct has the named field. JSON compares the
// names of fields without regard to case.
func (f *Merger) has(m map[rawKey]rawValue, name rawKey) bool {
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
