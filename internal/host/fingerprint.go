package host

import (
	"cmp"
	"crypto/sha256"
	"encoding"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/fxamacker/cbor/v2"

	"chainmail/engine/messages"
)

// JSONFingerprint returns the fingerprint of a message that has arrived as JSON text. decodeErr is
// the error with which this program has refused the text, or nil. Method.Ask adds the fields.
func JSONFingerprint(text []byte, decodeErr error) *messages.Fingerprint {
	return &messages.Fingerprint{JSON: sum64(text), IsRepeatOnly: decodeErr != nil}
}

func sum64(data []byte) uint64 {
	sum := sha256.Sum256(data)
	return binary.BigEndian.Uint64(sum[:])
}

// fingerprint returns a copy of base, which may be nil, with the fields of an encoded message of
// m. If they cannot be hashed, it adds none, and only the same bytes count as a repeat.
func (m *Method) fingerprint(body []byte, base *messages.Fingerprint) *messages.Fingerprint {
	var f messages.Fingerprint
	if base != nil {
		f = *base
	}
	// Unlike the caller's value, the decoded one has only what the handler will see.
	message := reflect.New(m.Message)
	if f.IsRepeatOnly { // this program has refused the JSON, so there is no body
		return &f
	}
	if err := m.d.Decode(body, message.Interface()); err != nil {
		return &f
	}
	h := fieldHasher{isJSON: m.d.Codec == JSON, fields: map[string]*fieldHash{},
		structs: map[reflect.Type][]reflect.StructField{}, enclosing: map[reflect.Type]string{}}
	h.addField("", "", message.Elem(), 0)
	if h.hasFailed { // with only some of the fields, different messages could seem the same
		return &f
	}
	f.Type = sum64(h.declarations)
	for _, path := range slices.Sorted(maps.Keys(h.fields)) {
		field := h.fields[path]
		value := binary.BigEndian.Uint64(field.Sum(nil))
		f.Fields = append(f.Fields, messages.Field{Path: sum64([]byte(path)), Value: value,
			Shape: sum64([]byte(field.shape)), IsSet: field.isSet})
	}
	return &f
}

// fieldHasher hashes each field of a message separately. The elements of a slice or a map share
// their paths, so the number of hashes depends on the message's type and not on its size.
type fieldHasher struct {
	isJSON       bool                                   // the codec ignores the tag cbor
	fields       map[string]*fieldHash                  // by path
	structs      map[reflect.Type][]reflect.StructField // caches fieldsOf
	enclosing    map[reflect.Type]string                // paths of the structs that are being hashed
	declarations []byte                                 // see messages.Fingerprint.Type
	hasFailed    bool
}

// fieldHash hashes the values at one path.
type fieldHash struct {
	hash.Hash
	path  string
	shape string // see messages.Field
	isSet bool
}

func (h *fieldHasher) addField(path, shape string, v reflect.Value, depth int) {
	f := h.fields[path]
	if f == nil {
		f = &fieldHash{Hash: sha256.New(), path: path, shape: shape}
		h.fields[path] = f
	}
	isContainer := path == "" || v.Kind() == reflect.Struct && !isOpaque(v.Type())
	if !isContainer && !v.IsZero() {
		f.isSet = true
	}
	h.addValue(f, v, depth)
}

// addValue hashes v into f, except for the fields of structs, which have their own hashes.
func (h *fieldHasher) addValue(f *fieldHash, v reflect.Value, depth int) {
	depth++
	switch kind := v.Kind(); {
	case h.hasFailed || depth > maxDepth || len(h.fields) > messages.MaxFields:
		// The fingerprint is stored with the call, so its size must be bounded.
		h.hasFailed = true
	case (kind == reflect.Pointer || kind == reflect.Interface) && v.IsNil():
		fmt.Fprint(f, "nil;")
	case kind == reflect.Pointer:
		h.addValue(f, v.Elem(), depth)
	case kind == reflect.Interface: // only the type tells the cases of a protobuf oneof apart
		fmt.Fprintf(f, "%s;", v.Elem().Type())
		h.addValue(f, v.Elem(), depth)
	case kind == reflect.Struct && !isOpaque(v.Type()):
		fmt.Fprint(f, "struct;")
		h.addStruct(f.path, v, depth)
	case kind == reflect.Map: // sorted, so that equal maps have equal hashes
		fmt.Fprintf(f, "map %d;", v.Len())
		values := map[string]reflect.Value{}
		for key, value := range v.Seq2() {
			values[string(h.encode(key))] = value
		}
		for _, key := range slices.Sorted(maps.Keys(values)) {
			fmt.Fprint(f, key)
			h.addValue(f, values[key], depth)
		}
	case (kind == reflect.Slice || kind == reflect.Array) && v.Type().Elem().Kind() != reflect.Uint8:
		fmt.Fprintf(f, "list %d;", v.Len())
		for i := range v.Len() {
			h.addValue(f, v.Index(i), depth)
		}
	default: // a scalar, bytes, or a struct that only its marshaler can read
		f.Write(h.encode(v))
	}
}

func (h *fieldHasher) addStruct(path string, v reflect.Value, depth int) {
	if outer, isRecursive := h.enclosing[v.Type()]; isRecursive {
		path = outer // otherwise each node of a tree would have paths of its own
	} else {
		h.enclosing[v.Type()] = path
		defer delete(h.enclosing, v.Type())
	}
	for _, field := range h.fieldsOf(v.Type()) {
		value := v.FieldByIndex(field.Index)
		if !field.Anonymous {
			h.addField(path+"/"+field.Name, h.fields[path].shape+"/"+value.Kind().String(), value, depth)
		} else if embedded := reflect.Indirect(value); embedded.IsValid() {
			h.addStruct(path, embedded, depth)
		} else { // otherwise its fields would seem to be unknown to this program
			fmt.Fprintf(h.fields[path], "no %s;", field.Name)
		}
	}
}

// fieldsOf returns the fields of a struct that the codec encodes, sorted by Name. Name is the
// encoded name, and Anonymous means that the codec flattens the field into t.
func (h *fieldHasher) fieldsOf(t reflect.Type) []reflect.StructField {
	if all, ok := h.structs[t]; ok {
		return all
	}
	var all []reflect.StructField
	for field := range t.Fields() {
		h.declarations = fmt.Appendln(h.declarations, field.Name, field.Type, field.Tag)
		tag := field.Tag.Get("json")
		if !h.isJSON { // CBOR prefers its own tag
			tag = cmp.Or(field.Tag.Get("cbor"), tag)
		}
		name, _, _ := strings.Cut(tag, ",")
		target := deref(field.Type)
		field.Anonymous = field.Anonymous && name == "" && target.Kind() == reflect.Struct && !isOpaque(target)
		if (field.IsExported() || field.Anonymous) && tag != "-" {
			field.Name = cmp.Or(name, field.Name)
			all = append(all, field)
		}
	}
	slices.SortStableFunc(all, func(a, b reflect.StructField) int { return cmp.Compare(a.Name, b.Name) })
	h.structs[t] = all
	return all
}

// encode returns a value that is hashed as a whole, in a form that shows where it ends.
func (h *fieldHasher) encode(v reflect.Value) []byte {
	p := reflect.New(v.Type()) // a marshaler may need a pointer
	p.Elem().Set(v)
	marshal := cborEncoder.Marshal
	switch p.Interface().(type) {
	case cbor.Marshaler, encoding.BinaryMarshaler:
	case json.Marshaler, encoding.TextMarshaler:
		if v.Kind() == reflect.Struct { // CBOR would omit its unexported fields
			marshal = json.Marshal
		}
	}
	data, err := marshal(p.Interface())
	h.hasFailed = h.hasFailed || err != nil
	return append(data, ';')
}

// isOpaque reports whether a struct has content that only its marshaler can see, as time.Time
// does.
func isOpaque(t reflect.Type) bool {
	switch reflect.Zero(reflect.PointerTo(t)).Interface().(type) {
	case cbor.Marshaler, encoding.BinaryMarshaler, json.Marshaler, encoding.TextMarshaler:
		isUnexported := func(f reflect.StructField) bool { return !f.IsExported() }
		return slices.ContainsFunc(reflect.VisibleFields(t), isUnexported)
	}
	return false
}
