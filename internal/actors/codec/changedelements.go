package codec

import (
	"bytes"
	"cmp"
	"reflect"
)

// DroppedField returns the path of a set field that only a newer program knows, and that page has lost
// together with a changed element of a list. It returns "" if there is none. page is the result of
// KeepUnknown for old and m, which must not be nil.
func (p *Page) DroppedField(m *Merger, old, page []byte) string {
	_, before, err := p.split(old)
	if err != nil {
		return ""
	}
	_, after, _ := p.split(page) // this program has encoded it
	return m.dropped(p.layout.t, before, after)
}

// dropped is DroppedField for two encodings of a value of type t.
func (f *Merger) dropped(t reflect.Type, old, b []byte) (path string) {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	switch {
	case old == nil || b == nil || bytes.Equal(old, b) || HasOwnEncoding(f.codec, t):
	case t.Kind() == reflect.Struct:
		before, after := f.fields(old), f.fields(b)
		inside, _ := EncodedFields(f.codec, t)
		for field, t := range inside {
			path = cmp.Or(path, f.dropped(t, before[f.key(field)], after[f.key(field)]))
		}
	case t.Kind() == reflect.Map:
		before := f.fields(old)
		for key, data := range f.fields(b) {
			path = cmp.Or(path, f.dropped(t.Elem(), before[key], data))
		}
	case t.Kind() == reflect.Slice, t.Kind() == reflect.Array:
		return f.droppedInList(t.Elem(), old, b)
	}
	return path
}

// droppedInList looks at the elements that are gone. If no other element has appeared, they were removed.
// Otherwise any of them may have been changed.
func (f *Merger) droppedInList(elem reflect.Type, old, b []byte) (path string) {
	var before, after []rawValue
	if f.split(old, &before) != nil || f.split(b, &after) != nil {
		return ""
	}
	gone := map[string]int{} // how many elements with this encoding
	for _, data := range before {
		gone[string(data)]++
	}
	hasNew := false
	for _, data := range after {
		gone[string(data)]--
		hasNew = hasNew || gone[string(data)] < 0
	}
	if !hasNew {
		return ""
	}
	fields := NewMessage(f.codec, elem)
	for _, data := range before {
		if gone[string(data)] > 0 {
			path = cmp.Or(path, fields.Dropped(data, nil, nil))
		}
	}
	return path
}
