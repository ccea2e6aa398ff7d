package codec

import (
	"bytes"
	"cmp"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/fxamacker/cbor/v2"
)

// An outline tells where the encoding of a type has fields of structs. It is nil for a type without any
// struct or array, and for one that encodes itself. It is immutable.
type outline struct {
	syntax syntax
	elem   *outline // of a list or a map
	array  *arrayOutline
	fields map[string]*fieldOutline // of a struct, by their encoded names
	// folded has the fields by their names in lower case. It lacks some if two differ only in case.
	folded  map[string]*fieldOutline
	renamed map[string]string // the names of fields by their schema.Tag.FormerName
}

// fieldOutline is one field of a struct's outline.
type fieldOutline struct {
	outline    *outline
	isStruct   bool   // and no pointer, so it is set if one of its own fields is
	isNillable bool   // its zero value is nil
	zero       []byte // the encoding of its zero value; nil if it is not known
}

// arrayOutline describes a Go array. Decoders drop the elements beyond its length.
type arrayOutline struct {
	length int
	zero   []byte // the encoding of a zero element; nil if it is not known
}

// isSet reports whether b encodes an element other than the zero value.
func (a *arrayOutline) isSet(s syntax, b []byte) bool {
	if string(a.zero) == s.null() { // a pointer to 0 would look unset
		return string(b) != s.null()
	}
	return !bytes.Equal(b, a.zero) && !looksUnset(s, b)
}

// droppedByte returns the index of a byte that is not 0 and that a decoder drops from the scalar b, or -1.
func (a *arrayOutline) droppedByte(s syntax, b []byte) int {
	if a == nil || s != (cborSyntax{}) {
		return -1
	}
	b = unmarked(s, b)
	if major, n, size := cborHead(b); major == cborBytes && b[0]&0x1f != cborIndefinite {
		for i := a.length; i < int(n); i++ {
			if b[size+i] != 0 {
				return i
			}
		}
	}
	return -1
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
	case reflect.Array:
		o.array = &arrayOutline{length: t.Len()}
		if _, items := split(o.syntax, b.encodeZero(t)); len(items) > 0 {
			o.array.zero = items[0]
		}
		fallthrough
	case reflect.Slice, reflect.Map:
		o.elem = b.build(t.Elem())
	}
	if o.fields == nil && o.elem == nil && o.array == nil {
		b.outlines[t] = nil
	}
	return b.outlines[t]
}

func (b *outlineBuilder) addFields(o *outline, t reflect.Type) {
	class, zero := split(o.syntax, b.encodeZero(t))
	if class == listClass { // with the option toarray, a decoder refuses another number of fields
		return
	}
	o.fields = map[string]*fieldOutline{}
	o.folded = map[string]*fieldOutline{}
	o.renamed = map[string]string{}
	for _, field := range StructOf(b.codec, t).Fields {
		name, t := field.Name, field.Type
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
		if field.Tag.FormerName != "" {
			o.renamed[field.Tag.FormerName] = name
		}
		looksSet := f.zero != nil && !looksUnset(o.syntax, f.zero)
		b.isAmbiguous = b.isAmbiguous || !f.isStruct && (looksSet || b.mayLookUnset(t))
	}
}

// encodeZero returns the encoding of the zero value of a struct or an array. It returns null if that fails,
// and if the struct decodes itself, because it may then give a field that is left out a default.
func (b *outlineBuilder) encodeZero(t reflect.Type) []byte {
	if implements(t, reflect.TypeFor[json.Unmarshaler](), reflect.TypeFor[jsonv2.UnmarshalerFrom](), reflect.TypeFor[cbor.Unmarshaler]()) {
		return []byte(syntaxOf(b.codec).null())
	}
	return marshalZero(b.codec, t)
}

func marshalZero(c Codec, t reflect.Type) (zero []byte) {
	zero = []byte(syntaxOf(c).null())
	defer func() { _ = recover() }() // the application may never send a zero value
	if encoded, err := c.Marshal(reflect.New(t).Interface()); err == nil {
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

// maxUnsetDepth bounds the work of Message.Mark, which calls looksUnset for each level of a value.
const maxUnsetDepth = 32

// looksUnset guesses without the type of a field whether b begins with its zero value. Message.Mark
// makes the guess right.
func looksUnset(s syntax, b []byte) bool {
	_, ok := skipUnset(s, b, maxUnsetDepth)
	return ok
}

// skipUnset returns the bytes after the first value in b, if that value looks unset.
func skipUnset(s syntax, b []byte, depth int) (rest []byte, ok bool) {
	class, c := s.enter(b)
	if depth == 0 || len(unmarked(s, b)) < len(b) || class == listClass { // a nil slice is null
		return nil, false
	}
	if class == scalarClass {
		value, rest := cut(s, b)
		return rest, s.isZero(value)
	}
	for {
		if c, ok = s.step(c); !ok {
			return c.rest, true
		}
		_, c = cutKey(s, c)
		c.rest, ok = skipUnset(s, c.rest, depth-1)
		if !ok {
			return nil, false
		}
	}
}

// cutKey returns the object key at c, and a cursor at its value.
func cutKey(s syntax, c cursor) (key []byte, _ cursor) {
	key, c.rest = cut(s, c.rest)
	c, _ = s.step(c)
	return key, c
}

// isUnset reports whether b encodes the zero value of f. f is nil for a field that the type lacks.
// For a struct with fields, rewriteFirst decides that.
func (f *fieldOutline) isUnset(s syntax, b []byte) bool {
	switch {
	case f != nil && f.isStruct:
		return string(b) == s.null()
	case f != nil && f.zero != nil:
		return bytes.Equal(unmarked(s, b), f.zero)
	case f != nil && f.isNillable:
		return string(b) == s.null()
	}
	return looksUnset(s, b)
}

// field returns the field with an encoded key, as the decoder finds it, or nil.
func (o *outline) field(key []byte) *fieldOutline {
	name := o.syntax.name(key)
	if f := o.fields[string(name)]; f != nil || o.syntax != (jsonSyntax{}) {
		return f
	}
	return cmp.Or(o.folded[strings.ToLower(string(name))], o.fields[o.renamed[string(name)]])
}

// dropped returns the path of a set field in b that the type lacks, such as "Items[].Price", or "". It
// ignores those for which isRetired, unless nil, returns true. For an element beyond the length of an
// array, the path ends with its index.
func (o *outline) dropped(b []byte, isRetired func(path string) bool) string {
	if o == nil {
		return ""
	}
	var buffer [128]byte // each message passes here, so a short path is not allocated
	path, _ := o.droppedInFirst(b, buffer[:0], isRetired)
	return path
}

// droppedInFirst is like dropped for the first value in b, whose path is at. If it finds no field, it
// returns the bytes after the value.
func (o *outline) droppedInFirst(b, at []byte, isRetired func(string) bool) (path string, rest []byte) {
	s := o.syntax
	class, c := s.enter(b)
	if class == scalarClass {
		if i := o.array.droppedByte(s, b); i >= 0 {
			return indexPath(at, i), nil
		}
		return "", b[s.size(b):]
	}
	for isItem := false; path == ""; {
		if c, isItem = s.step(c); !isItem {
			break
		}
		if index := c.index - 1; o.array != nil && index >= o.array.length {
			var value []byte
			value, c.rest = cut(s, c.rest)
			if o.array.isSet(s, value) {
				path = indexPath(at, index)
			}
			continue
		}
		var key []byte
		if class == objectClass {
			key, c = cutKey(s, c)
		}
		inner, isField := o.elem, o.fields != nil && class == objectClass
		var f *fieldOutline
		if isField {
			f = o.field(key)
		}
		if f != nil {
			inner = f.outline
		}
		switch {
		case inner != nil && isField:
			path, c.rest = inner.droppedInFirst(c.rest, appendName(at, s.name(key)), isRetired)
		case inner != nil:
			path, c.rest = inner.droppedInFirst(c.rest, append(at, "[]"...), isRetired)
		case isField && f == nil && !looksUnset(s, c.rest):
			path = cmp.Or(string(appendName(at, s.name(key))), `""`)
			if isRetired != nil && isRetired(path) {
				path = ""
			}
			fallthrough
		default:
			c.rest = c.rest[s.size(c.rest):]
		}
	}
	return path, c.rest
}

func indexPath(at []byte, index int) string { return string(at) + "[" + strconv.Itoa(index) + "]" }

func appendName(path, name []byte) []byte {
	if len(path) > 0 {
		path = append(path, '.')
	}
	return append(path, name...)
}

// entry is a field in an encoded struct.
type entry struct {
	field      *fieldOutline // nil if the type lacks it
	key, value []byte
	isUnset    bool
}

// An editFunc returns the entries that replace those of a struct.
type editFunc func(*outline, []entry) []entry

// rewrite returns b with the entries of each struct replaced by the result of edit. Inner structs come
// first. It does not modify b.
func (o *outline) rewrite(b []byte, edit editFunc) []byte {
	out, _, _ := o.rewriteFirst(o.syntax, b, edit)
	return out
}

// rewriteFirst is like rewrite for the first value in b. It also returns the bytes after the value, and
// whether it is a struct without a set field. o may be nil.
func (o *outline) rewriteFirst(s syntax, b []byte, edit editFunc) (out, rest []byte, isEmpty bool) {
	class, c := s.enter(b)
	if o == nil || class == scalarClass {
		out, rest = cut(s, b)
		return out, rest, false
	}
	isStruct := o.fields != nil && class == objectClass
	var items [][]byte
	var entries []entry
	for isItem := false; ; {
		if c, isItem = s.step(c); !isItem {
			break
		}
		var e entry
		if class == objectClass {
			e.key, c = cutKey(s, c)
		}
		if isStruct {
			e, c.rest = o.rewriteField(s, e.key, c.rest, edit)
			entries = append(entries, e)
			continue
		}
		e.value, c.rest, _ = o.elem.rewriteFirst(s, c.rest, edit)
		if class == objectClass {
			items = append(items, e.key)
		}
		items = append(items, e.value)
	}
	if isStruct {
		isEmpty = !slices.ContainsFunc(entries, func(e entry) bool { return !e.isUnset })
		for _, e := range edit(o, entries) {
			items = append(items, e.key, e.value)
		}
	}
	mark := b[:len(b)-len(unmarked(s, b))]
	return withPrefix(mark, s.join(class, items)), c.rest, isEmpty
}

// rewriteField returns the entry for a key of the struct o and the first value in b. It also returns
// the bytes after that value.
func (o *outline) rewriteField(s syntax, key, b []byte, edit editFunc) (e entry, rest []byte) {
	e = entry{field: o.field(key), key: key}
	var inner *outline
	if e.field != nil {
		inner = e.field.outline
	}
	var isEmpty bool
	e.value, rest, isEmpty = inner.rewriteFirst(s, b, edit)
	e.isUnset = isEmpty && e.field.isStruct || e.field.isUnset(s, b[:len(b)-len(rest)])
	return e, rest
}

// withPrefix returns prefix followed by b. It modifies neither.
func withPrefix(prefix, b []byte) []byte {
	if len(prefix) == 0 {
		return b
	}
	return slices.Concat(prefix, b)
}
