package schema

import (
	"cmp"
	"reflect"
	"slices"
	"strings"
	"sync"
)

// Struct describes how an encoder lays out a struct type. It is immutable.
type Struct struct {
	Fields        []Field // including those of embedded structs, in the order of their declarations
	Duplicate     string  // a name that two fields have, or "". The encoder drops one of them, or both.
	EmbeddedBytes int     // of the structs that it embeds by pointers
}

// Field is a field that an encoder writes.
type Field struct {
	Name, GoName    string
	Type            reflect.Type
	Tag             Tag
	IsEmbedded      bool
	depth           int
	isBehindPointer bool // it is promoted through a pointer, which may be nil
}

type structKey struct {
	encoder Encoder
	t       reflect.Type
}

var structs Memo[structKey, *Struct]

// StructOf returns the fields that e writes for the struct t.
func (e Encoder) StructOf(t reflect.Type) *Struct {
	return structs.Get(structKey{e, t}, func() *Struct { return newStruct(e, t) })
}

func newStruct(e Encoder, t reflect.Type) *Struct {
	s := new(Struct)
	s.addFields(e, Field{Type: t}, []reflect.Type{t})
	all := s.Fields
	s.Fields = nil
	for i, f := range all {
		rivals := slices.DeleteFunc(slices.Concat(all[:i], all[i+1:]), func(o Field) bool { return o.Name != f.Name })
		if len(rivals) > 0 {
			s.Duplicate = cmp.Or(s.Duplicate, f.Name)
		}
		if !slices.ContainsFunc(rivals, f.isHiddenBy) {
			s.Fields = append(s.Fields, f)
		}
	}
	return s
}

// Find returns the field into which encoding/json decodes a name, or nil.
func (s *Struct) Find(name string) *Field {
	i := slices.IndexFunc(s.Fields, func(f Field) bool { return f.Name == name })
	if i < 0 {
		i = slices.IndexFunc(s.Fields, func(f Field) bool { return strings.EqualFold(f.Name, name) })
	}
	if i < 0 {
		return nil
	}
	return &s.Fields[i]
}

// addFields adds the fields of the struct parent, whether or not others hide them.
func (s *Struct) addFields(e Encoder, parent Field, enclosing []reflect.Type) {
	for sf := range parent.Type.Fields() {
		tag := e.TagOf(sf)
		f := Field{Name: cmp.Or(tag.Name, sf.Name), GoName: sf.Name, Type: sf.Type, Tag: tag,
			IsEmbedded: sf.Anonymous, depth: len(enclosing), isBehindPointer: parent.isBehindPointer}
		target := Deref(sf.Type)
		isEmbeddedStruct := sf.Anonymous && target.Kind() == reflect.Struct
		switch {
		case tag.IsIgnored || !sf.IsExported() && !isEmbeddedStruct:
		case tag.Name != "" || !isEmbeddedStruct:
			s.Fields = append(s.Fields, f)
		case !slices.Contains(enclosing, target): // a struct may embed a pointer to itself
			if target != sf.Type {
				f.Type = target
				f.isBehindPointer = true
				s.EmbeddedBytes += int(target.Size())
			}
			s.addFields(e, f, append(enclosing, target))
		}
	}
}

// isHiddenBy applies the rule of Go's embedding to a field of the same name. At one depth, a tag wins.
func (f Field) isHiddenBy(o Field) bool {
	return o.depth < f.depth || o.depth == f.depth && (o.Tag.Name != "" || f.Tag.Name == "")
}

// Deref returns the type that t points to, or t if it is not a pointer.
func Deref(t reflect.Type) reflect.Type {
	if t.Kind() == reflect.Pointer {
		return t.Elem()
	}
	return t
}

// A Memo caches the answers to one question about types. It is safe for concurrent use.
type Memo[K comparable, V any] struct{ answers sync.Map }

// Get returns the answer for key. It calls compute if there is none yet.
func (m *Memo[K, V]) Get(key K, compute func() V) V {
	v, ok := m.answers.Load(key)
	if !ok {
		v, _ = m.answers.LoadOrStore(key, compute())
	}
	return v.(V)
}
