package codec

import (
	"bytes"
	"encoding/json"
	"reflect"
	"slices"
	"strings"

	"github.com/fxamacker/cbor/v2"
)

// An outline tells where the encoding of a type has fields of structs. It is nil for a type without any,
// and for one that encodes itself. It is immutable.
type outline struct {
	syntax syntax
	elem   *outline                 // of a list or a map
	fields map[string]*fieldOutline // of a struct, by their encoded names
	// folded has the fields by their names in lower case. It lacks some if two differ only in case.
	folded map[string]*fieldOutline
}

// fieldOutline is one field of a struct's outline.
type fieldOutline struct {
	outline    *outline
	isStruct   bool   // and no pointer, so it is set if one of its own fields is
	isNillable bool   // its zero value is nil
	zero       []byte // the encoding of its zero value; nil if it is not known
}

// outlineBuilder makes the outlines of a type, which may contain itself.
type outlineBuilder struct {
	codec    Codec // CBOR or JSON
	outlines map[reflect.Type]*outline
	// isAmbiguous is set if looksUnset may be wrong about the value of some field.
	isAmbiguous bool
}

// outlineOf returns the outline of t in CBOR or JSON, and outlineBuilder.isAmbiguous.
func outlineOf(c Codec, t reflect.Type) (_ *outline, isAmbiguous bool) {
	b := outlineBuilder{codec: c, outlines: map[reflect.Type]*outline{}}
	o := b.build(t)
	return o, b.isAmbiguous
}

func (b *outlineBuilder) build(t reflect.Type) *outline {
	for i := 0; t.Kind() == reflect.Pointer && i < maxDepth; i++ { // a pointer is encoded as its target
		t = t.Elem()
	}
	if o, isKnown := b.outlines[t]; isKnown || HasOwnEncoding(b.codec, t) {
		return o
	}
	o := &outline{syntax: syntaxOf(b.codec)}
	b.outlines[t] = o
	switch t.Kind() {
	case reflect.Struct:
		b.addFields(o, t)
	case reflect.Slice, reflect.Array, reflect.Map:
		o.elem = b.build(t.Elem())
	}
	if o.fields == nil && o.elem == nil {
		b.outlines[t] = nil
	}
	return b.outlines[t]
}

func (b *outlineBuilder) addFields(o *outline, t reflect.Type) {
	form, zero := split(o.syntax, b.encodeZero(t))
	if form == listForm { // with the option toarray, a decoder refuses another number of fields
		return
	}
	o.fields = map[string]*fieldOutline{}
	o.folded = map[string]*fieldOutline{}
	types, _ := EncodedFields(b.codec, t)
	for name, t := range types {
		f := &fieldOutline{outline: b.build(t)}
		f.isStruct = t.Kind() == reflect.Struct && f.outline != nil
		f.isNillable = isNillable(t.Kind())
		for entry := range slices.Chunk(zero, 2) {
			if string(o.syntax.name(entry[0])) == name {
				f.zero = entry[1]
			}
		}
		o.fields[name] = f
		o.folded[strings.ToLower(name)] = f
		looksSet := f.zero != nil && !looksUnset(o.syntax, f.zero, maxUnsetDepth)
		b.isAmbiguous = b.isAmbiguous || !f.isStruct && (looksSet || b.mayLookUnset(t))
	}
}

// encodeZero returns the encoding of the zero value of a struct. It returns null if that fails, and
// if the struct decodes itself, because it may then give a field that is left out a default.
func (b *outlineBuilder) encodeZero(t reflect.Type) (zero []byte) {
	zero = []byte(syntaxOf(b.codec).null())
	if implements(t, reflect.TypeFor[json.Unmarshaler](), reflect.TypeFor[cbor.Unmarshaler]()) {
		return zero
	}
	defer func() { _ = recover() }() // the application may never send a zero value
	if encoded, err := b.codec.Marshal(reflect.New(t).Interface()); err == nil {
		return encoded
	}
	return zero
}

// mayLookUnset reports whether looksUnset may be true for a value of t that is not the zero value.
func (b *outlineBuilder) mayLookUnset(t reflect.Type) bool {
	switch t.Kind() {
	case reflect.Pointer, reflect.Interface, reflect.Map:
		return true
	case reflect.Slice:
		return t.Elem().Kind() == reflect.Uint8 || HasOwnEncoding(b.codec, t)
	}
	return HasOwnEncoding(b.codec, t) && t != timeType
}

// maxUnsetDepth bounds the work of looksUnset, which reads a value once for each level.
const maxUnsetDepth = 32

// looksUnset guesses without the type of a field whether b encodes its zero value. Message.Mark makes
// the guess right.
func looksUnset(s syntax, b []byte, depth int) bool {
	if depth == 0 || len(unmarked(s, b)) < len(b) {
		return false
	}
	form, items := s.open(b)
	if form != objectForm {
		return form == scalarForm && s.isZero(b) // a nil slice is null
	}
	for key, rest := s.next(items); key != nil; key, rest = s.next(rest) {
		var value []byte
		if value, rest = s.next(rest); !looksUnset(s, value, depth-1) {
			return false
		}
	}
	return true
}

// isUnset reports whether b encodes the zero value of f. f is nil for a field that the type lacks.
func (f *fieldOutline) isUnset(s syntax, b []byte) bool {
	switch {
	case f != nil && f.isStruct:
		form, items := split(s, b)
		if form != objectForm {
			return string(b) == s.null()
		}
		for entry := range slices.Chunk(items, 2) {
			if !f.outline.field(entry[0]).isUnset(s, entry[1]) {
				return false
			}
		}
		return true
	case f != nil && f.zero != nil:
		return bytes.Equal(unmarked(s, b), f.zero)
	case f != nil && f.isNillable:
		return string(b) == s.null()
	}
	return looksUnset(s, b, maxUnsetDepth)
}

// field returns the field with an encoded key, as the decoder finds it, or nil.
func (o *outline) field(key []byte) *fieldOutline {
	name := o.syntax.name(key)
	if f := o.fields[string(name)]; f != nil || o.syntax != (jsonSyntax{}) {
		return f
	}
	return o.folded[strings.ToLower(string(name))]
}

// dropped returns the path of a set field in b that the type lacks, such as ".Items[].Price", or "".
// It allocates nothing if there is none, because each message passes here.
func (o *outline) dropped(b []byte) string {
	if o == nil {
		return ""
	}
	s := o.syntax
	form, items := s.open(b)
	for item, rest := s.next(items); item != nil; item, rest = s.next(rest) {
		key := item
		if form == objectForm {
			item, rest = s.next(rest)
		}
		var path string
		if o.fields != nil && form == objectForm {
			path = o.droppedInField(key, item)
		} else if path = o.elem.dropped(item); path != "" {
			path = "[]" + path
		}
		if path != "" {
			return path
		}
	}
	return ""
}

func (o *outline) droppedInField(key, value []byte) string {
	var inner string
	f := o.field(key)
	if f != nil {
		inner = f.outline.dropped(value)
	}
	if inner == "" && (f != nil || f.isUnset(o.syntax, value)) {
		return ""
	}
	return "." + string(o.syntax.name(key)) + inner
}

// entry is a field in an encoded struct.
type entry struct {
	field      *fieldOutline // nil if the type lacks it
	key, value []byte
	isUnset    bool
}

// rewrite returns b with the entries of each struct replaced by the result of edit. Inner structs come
// first. It does not modify b.
func (o *outline) rewrite(b []byte, edit func(*outline, []entry) []entry) []byte {
	if o == nil {
		return b
	}
	s := o.syntax
	form, items := split(s, b)
	if form == scalarForm {
		return b
	}
	mark := b[:len(b)-len(unmarked(s, b))]
	if o.fields == nil || form != objectForm {
		for i, item := range items {
			if isKey := form == objectForm && i%2 == 0; !isKey {
				items[i] = o.elem.rewrite(item, edit)
			}
		}
		return withPrefix(mark, s.join(form, items))
	}
	entries := make([]entry, 0, len(items)/2)
	for pair := range slices.Chunk(items, 2) {
		e := entry{field: o.field(pair[0]), key: pair[0], value: pair[1]}
		e.isUnset = e.field.isUnset(s, e.value)
		if e.field != nil {
			e.value = e.field.outline.rewrite(e.value, edit)
		}
		entries = append(entries, e)
	}
	items = items[:0]
	for _, e := range edit(o, entries) {
		items = append(items, e.key, e.value)
	}
	return withPrefix(mark, s.join(form, items))
}

func withPrefix(prefix, b []byte) []byte {
	if len(prefix) == 0 {
		return b
	}
	return slices.Concat(prefix, b)
}
