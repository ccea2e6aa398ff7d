package codec

import (
	"bytes"
	"cmp"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
)

// A newer version of the application may have written pages with fields that this version does not
// know. When this version rewrites such a page, it preserves those fields and their annotations: in structs,
// in nested structs, and in structs that are map values under the same key. Protobuf does this by itself.
//
// Elements of slices and arrays have no keys, so they are matched by their known fields. An
// element keeps its unknown fields, even at another position, if its known fields are unchanged
// and the match is unambiguous. A changed element loses them, because it cannot be told apart from
// a new element. Page.DroppedField finds that out.

// Merger preserves struct fields that only a newer program knows when this one rewrites a
// value. It copies them from the old encoding of the value to the new one.
type Merger struct {
	codec  Codec // CBOR or JSON
	syntax syntax
	// copiesOnlyAnnotations is set for an old value without unknown fields. Those that were omitted as empty may
	// still have annotations.
	copiesOnlyAnnotations bool
}

// MergerOf returns the merger that preserves unknown struct fields when a value of type t is
// rewritten, or nil if the type or the codec needs none.
func MergerOf(c Codec, t reflect.Type) *Merger {
	base := baseFor(c, t)
	if base == nil || len(encodedStructsIn(base, t)) == 0 {
		return nil
	}
	return &Merger{codec: base, syntax: syntaxOf(base)}
}

// annotated is an encoded value with its annotation, which may be nil.
type annotated struct {
	annotation *annotation
	value      []byte
}

// part returns the named field or element of a, whose encoding is value.
func (a annotated) part(name string, value []byte) annotated {
	return annotated{a.annotation.orEmpty().Parts[name], value}
}

// KeepUnknown returns page with the fields of its predecessor old that only a newer program knows, and with
// their annotations. m is the result of MergerOf for the type of p, or nil.
func (p *Page) KeepUnknown(m *Merger, old, page []byte) []byte {
	oldAnnotation, before, err := p.split(old)
	if m == nil || err != nil {
		return page
	}
	known, ok := m.reencode(p.layout.t, before)
	if !ok {
		return page
	}
	a, value, _ := p.split(page) // this program has encoded it
	forPage := *m
	forPage.copiesOnlyAnnotations = bytes.Equal(known, before)
	merged := forPage.merge(p.layout.t, annotated{oldAnnotation, before}, annotated{a, value})
	return withPrefix(p.header(merged.annotation), merged.value)
}

// reencode decodes a value and encodes it again, which drops unknown fields.
func (m *Merger) reencode(t reflect.Type, old []byte) ([]byte, bool) {
	v := reflect.New(t)
	if err := m.codec.Unmarshal(old, v.Interface()); err != nil || !m.syntax.isValid(old) {
		return nil, false
	}
	b, err := m.codec.Marshal(v.Interface())
	return b, err == nil
}

// merge returns now with the unknown fields of old. Both are values of type t.
func (m *Merger) merge(t reflect.Type, old, now annotated) annotated {
	if m.copiesOnlyAnnotations && old.annotation == nil {
		return now
	}
	switch t = m.splitType(t); t.Kind() {
	case reflect.Struct, reflect.Map:
		return m.mergeObject(t, old, now)
	case reflect.Slice, reflect.Array:
		return m.mergeList(t.Elem(), old, now)
	}
	return now
}

// splitType returns the type whose parts the encoding of a t has. For a type that encodes itself, that is
// a string, which has none.
func (m *Merger) splitType(t reflect.Type) reflect.Type {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if l := layoutOf(m.codec, t); l.kind == kindTime || l.kind == kindOpaque && HasOwnEncoding(m.codec, t) {
		return reflect.TypeFor[string]()
	}
	return t
}

// member is a field of an encoded struct, or an entry of an encoded map.
type member struct {
	key, value []byte
	t          reflect.Type // nil for an unknown field
}

// members splits the encoding of the struct or map t, by the names that an annotation has for its parts. It returns nil
// if b is no object, or if a key occurs twice, as NaN may, because its entries could not be matched with others.
func (m *Merger) members(t reflect.Type, b []byte) map[string]member {
	class, items := split(m.syntax, b)
	all := make(map[string]member, len(items)/2)
	for i := 0; class == objectClass && i < len(items); i += 2 {
		name := string(items[i])
		if t.Kind() == reflect.Struct || m.codec == JSON {
			name = string(m.syntax.name(items[i]))
		}
		name, inner := m.partOf(t, name)
		all[name] = member{items[i], items[i+1], inner}
	}
	if class != objectClass || 2*len(all) < len(items) {
		return nil
	}
	return all
}

// partOf returns the name and the type of the part of a struct or map into which the codec decodes a name.
func (m *Merger) partOf(t reflect.Type, name string) (string, reflect.Type) {
	if t.Kind() == reflect.Map {
		return name, t.Elem()
	}
	if f := StructOf(m.codec, t).Find(name); f != nil && (f.Name == name || m.codec == JSON) { // CBOR minds the case
		return f.Name, f.Type
	}
	return name, nil
}

// mergeObject restores the unknown fields of a struct, and those inside the fields or entries that both values have.
func (m *Merger) mergeObject(t reflect.Type, old, now annotated) annotated {
	before, after := m.members(t, old.value), m.members(t, now.value)
	if before == nil || after == nil {
		return now
	}
	isChanged := false
	for name, was := range before {
		is, isKept := after[name]
		switch {
		case was.t == nil:
			after[name] = was
			isChanged = true
		case isKept: // otherwise the handler has cleared it, and it must not come back
			part := m.merge(was.t, old.part(name, was.value), now.part(name, is.value))
			now.annotation = now.annotation.withPart(name, part.annotation)
			after[name] = member{is.key, part.value, is.t}
			isChanged = isChanged || !bytes.Equal(part.value, is.value)
		}
	}
	for name, part := range old.annotation.orEmpty().Parts {
		// The parts of an opaque type have Go names, so they would look unknown.
		if _, inner := m.partOf(t, name); inner == nil && !strings.HasPrefix(name, embeddedPrefix) && !isOpaque(m.codec, t) {
			now.annotation = now.annotation.withPart(name, part)
		}
	}
	if isChanged {
		var items [][]byte
		for _, x := range slices.SortedFunc(maps.Values(after), func(a, b member) int { return bytes.Compare(a.key, b.key) }) {
			items = append(items, x.key, x.value)
		}
		now.value = m.syntax.join(objectClass, items)
	}
	return now
}

// mergeList restores the unknown fields of list elements. It matches old and new elements by their
// known fields. A group of elements with equal known fields is restored if it occupies the same
// positions as before. Otherwise all its old elements must have the same unknown fields, and the
// group must not have grown, because some of its elements would then be new.
func (m *Merger) mergeList(elem reflect.Type, old, now annotated) annotated {
	oldClass, before := split(m.syntax, old.value)
	class, after := split(m.syntax, now.value)
	if oldClass != listClass || class != listClass {
		return now
	}
	oldPositions, positions := map[string][]int{}, map[string][]int{} // by the known fields of the elements
	for i, known := range before {
		if !m.copiesOnlyAnnotations {
			known, _ = m.reencode(elem, known) // nil matches no element
		}
		oldPositions[string(known)] = append(oldPositions[string(known)], i)
	}
	for i, known := range after { // this program has encoded them
		positions[string(known)] = append(positions[string(known)], i)
	}
	for known, to := range positions {
		from := oldPositions[known]
		differsFromFirst := func(i int) bool { return !bytes.Equal(before[i], before[from[0]]) }
		isAmbiguous := len(to) > len(from) || slices.ContainsFunc(from, differsFromFirst)
		if isAmbiguous && !slices.Equal(from, to) { // an element could get the fields of another one
			continue
		}
		for k, i := range to {
			name := strconv.Itoa(i)
			was := old.part(strconv.Itoa(from[k]), before[from[k]])
			now.annotation = now.annotation.withPart(name, m.merge(elem, was, now.part(name, after[i])).annotation)
			after[i] = was.value
		}
	}
	now.value = m.syntax.join(listClass, after)
	return now
}

// DroppedField returns the path of a set field that only a newer program knows, and that page has lost
// together with a changed element of a list. It returns "" if there is none. page is the result of
// KeepUnknown for old and m, which must not be nil.
func (p *Page) DroppedField(m *Merger, old, page []byte) string {
	_, before, err := p.split(old)
	if err != nil || !m.syntax.isValid(before) {
		return ""
	}
	_, after, _ := p.split(page) // this program has encoded it
	return m.dropped(p.layout.t, before, after)
}

// dropped is DroppedField for two encodings of a value of type t.
func (m *Merger) dropped(t reflect.Type, old, b []byte) (path string) {
	if t == nil || old == nil || bytes.Equal(old, b) {
		return ""
	}
	switch t = m.splitType(t); t.Kind() {
	case reflect.Struct, reflect.Map:
		before := m.members(t, old)
		for name, is := range m.members(t, b) {
			path = cmp.Or(path, m.dropped(is.t, before[name].value, is.value))
		}
	case reflect.Slice, reflect.Array:
		return m.droppedInList(t.Elem(), old, b)
	}
	return path
}

// droppedInList looks at the elements that are gone. If no other element has appeared, they were removed.
// Otherwise any of them may have been changed.
func (m *Merger) droppedInList(elem reflect.Type, old, b []byte) (path string) {
	_, before := split(m.syntax, old)
	_, after := split(m.syntax, b)
	gone := map[string]int{} // how many elements with this encoding
	for _, data := range before {
		gone[string(data)]++
	}
	hasNew := false
	for _, data := range after {
		gone[string(data)]--
		hasNew = hasNew || gone[string(data)] < 0
	}
	for _, data := range before {
		if hasNew && gone[string(data)] > 0 {
			path = cmp.Or(path, MessageOf(m.codec, elem).Dropped(data, nil, nil))
		}
	}
	return path
}
