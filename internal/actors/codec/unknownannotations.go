package codec

import (
	"bytes"
	"reflect"
	"strconv"
	"strings"
)

// KeepUnknown returns page with the fields of its predecessor old that only a newer program knows, and with
// their annotations. m is the result of MergerOf for the type of p, or nil.
func (p *Page) KeepUnknown(m *Merger, old, page []byte) []byte {
	if m == nil {
		return page
	}
	oldAnnotation, before, err := p.split(old)
	if err != nil {
		return page
	}
	a, value, _ := p.split(page) // this program has encoded it
	after := m.KeepUnknown(p.layout.t, before, value)
	a = m.keepAnnotations(p.layout.t, annotated{oldAnnotation, before}, annotated{a, after})
	return withPrefix(p.header(a), after)
}

// annotated is an encoded value with its annotation, which may be nil.
type annotated struct {
	annotation *annotation
	value      []byte
}

// keepAnnotations returns the annotation of now, with those parts of the old one that belong to unknown
// fields. Both are values of type t, and now has those fields already.
func (f *Merger) keepAnnotations(t reflect.Type, old, now annotated) *annotation {
	a := now.annotation
	if old.annotation == nil || len(old.annotation.Parts) == 0 {
		return a
	}
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	switch kind := layoutOf(f.codec, t).kind; kind {
	case reflect.Slice, reflect.Array:
		return f.keepAnnotationsInList(t.Elem(), old, now)
	case reflect.Struct, reflect.Map:
		before, after := f.fields(old.value), f.fields(now.value)
		var known map[string]reflect.Type
		if kind == reflect.Struct {
			known, _ = EncodedFields(f.codec, t)
		}
		for name, part := range old.annotation.Parts {
			key, inner := f.key(name), known[name]
			if kind == reflect.Map {
				key, inner = rawKey(name), t.Elem()
			}
			switch {
			case after == nil || strings.HasPrefix(name, embeddedPrefix) && kind == reflect.Struct:
			case inner != nil:
				a = a.withPart(name, f.keepAnnotations(inner, annotated{part, before[key]}, annotated{a.part(name), after[key]}))
			case bytes.Equal(before[key], after[key]):
				a = a.withPart(name, part)
			}
		}
	}
	return a
}

// keepAnnotationsInList follows the elements whose unknown fields mergeList has restored. They have the
// same encoding as before, perhaps at another index.
func (f *Merger) keepAnnotationsInList(elem reflect.Type, old, now annotated) *annotation {
	a := now.annotation
	var before, after []rawValue
	if !hasFields(f.codec, elem, nil) || f.split(old.value, &before) != nil || f.split(now.value, &after) != nil {
		return a
	}
	indexes := map[string][]int{} // of the old elements, by their encoding
	for i, value := range before {
		indexes[string(value)] = append(indexes[string(value)], i)
	}
	for i, value := range after {
		same := indexes[string(value)]
		if len(same) == 0 {
			continue
		}
		indexes[string(value)] = same[1:]
		name := strconv.Itoa(i)
		was := annotated{old.annotation.part(strconv.Itoa(same[0])), value}
		a = a.withPart(name, f.keepAnnotations(elem, was, annotated{a.part(name), value}))
	}
	return a
}
