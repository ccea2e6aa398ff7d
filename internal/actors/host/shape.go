package host

import (
	"fmt"
	"hash/fnv"
	"reflect"
	"slices"
	"strings"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/internal/actors/codec"
)

// maxShapeDepth is the depth to which the fields of nested structs are registered. It bounds the size of
// the placement, which would grow exponentially with the depth of types that share others.
const maxShapeDepth = 6

// shape collects the fields of one stored value. See membership.Field.
type shape struct {
	codec codec.Codec
	of    string
	// library is the package of a workflow or a topic, or "". Its types have no fields of the application,
	// unless they are generic. The package lists their fields by cluster version; see package formats.
	library string
	fields  []membership.Field
}

// storedFields returns the fields of the type's state, messages and answers, for the cluster to compare
// with those of other programs.
func (d *Type) storedFields() []membership.Field {
	name := map[codec.Codec]string{codec.CBOR: "CBOR", codec.JSON: "JSON", nil: "custom"}[codec.Base(d.Codec)]
	all := append(d.stateFields(), membership.Field{Of: membership.OfCodec, Kind: name})
	switch { // an erasure must find the feeds that its owner lacks
	case d.Feed != nil:
		all = append(all, membership.Field{Of: membership.OfSource, Kind: d.Feed.Source})
	case d.Topic != nil:
		all = append(all, membership.Field{Of: membership.OfSource, Kind: membership.KindNoSource})
	}
	for _, f := range d.plan {
		if f.isLog { // Migrate does not convert its entries
			all = append(all, d.fieldsOf(membership.OfEntries+f.name, f.elem)...)
		}
	}
	for _, m := range d.Methods() {
		if m.IsGetter { // its answer changes with the schema version; see Method.do
			continue
		}
		for of, t := range map[string]reflect.Type{membership.OfMessage: m.Message, membership.OfAnswer: m.Answer} {
			all = append(all, d.fieldsOf(of+m.Name, t)...)
		}
	}
	slices.SortFunc(all, membership.CompareFields)
	return all
}

// fieldsOf returns the fields of a message or an answer of type t. of is their membership.Field.Of.
func (d *Type) fieldsOf(of string, t reflect.Type) []membership.Field {
	s := shape{codec: d.Codec, of: of, library: d.library()}
	s.addEncoded("", t)
	return s.fields
}

// stateFields returns the fields of the state, by the names of their pages.
func (d *Type) stateFields() []membership.Field {
	if d.library() != "" {
		return nil
	}
	s := shape{codec: d.Codec, of: membership.OfState}
	for _, name := range d.groups {
		s.add(name, membership.KindGroup)
	}
	for _, f := range d.plan {
		t := f.typ
		if !f.isContainer {
			s.addEncoded(f.name, t)
			continue
		}
		s.add(f.name, fmt.Sprintf(membership.KindContainer, layoutOf(reflect.New(t).Interface().(anyContainer))))
		if f.elem != nil && !f.isLog {
			s.addEncoded(f.name+"[]", f.elem)
		}
	}
	return s.fields
}

// library returns the package that has defined the state of a workflow or a topic, or "" for other types.
func (d *Type) library() string {
	if d.IsWorkflow() || d.Topic != nil {
		return d.State.PkgPath()
	}
	return ""
}

func (s *shape) add(path, kind string) {
	path = strings.Map(func(r rune) rune { return max(r, ' ') }, path) // a tag may have control characters
	s.fields = append(s.fields, membership.Field{Of: s.of, Path: path, Kind: kind})
}

// addEncoded adds a value that is passed to the codec. Only the rules of CBOR and JSON are known, and
// Protobuf has its own for changes.
func (s *shape) addEncoded(path string, t reflect.Type) {
	if codec.Base(s.codec) == nil || codec.EncodesNatively(s.codec, t) {
		s.add(path, membership.KindOpaque)
		return
	}
	s.addValue(path, t, nil)
}

// addValue adds a value and all that it contains. enclosing has the types around it.
func (s *shape) addValue(path string, t reflect.Type, enclosing []reflect.Type) {
	base := codec.Base(s.codec)
	if t.Kind() == reflect.Pointer && !slices.Contains(enclosing, t) { // it is encoded as its target
		s.addValue(path, t.Elem(), append(enclosing, t))
		return
	}
	kind := kindOf(base, t)
	s.add(path, kind)
	// The types of the library only grow, with the cluster version. Its generic types may contain those
	// of the application, so they are still visited.
	isOfLibrary := s.library != "" && t.PkgPath() == s.library && !strings.Contains(t.Name(), "[")
	// The fields are stored in the placement, whose size the limit on the depth bounds.
	if isOfLibrary || slices.Contains(enclosing, t) || countStructs(enclosing) >= maxShapeDepth {
		return
	}
	enclosing = append(enclosing, t)
	switch {
	case kind == membership.KindStruct:
		if path != "" {
			path += "."
		}
		for _, f := range codec.StructOf(base, t).Fields {
			s.addValue(path+f.Name, f.Type, enclosing)
		}
	case kind == membership.KindList || t.Kind() == reflect.Map && !codec.HasOwnEncoding(base, t):
		s.addValue(path+"[]", t.Elem(), enclosing)
	}
}

// kindOf returns the membership.Field.Kind of a type. The width of a number counts, because the former
// program could not decode a larger value after a rollback.
func kindOf(c codec.Codec, t reflect.Type) string {
	switch kind := t.Kind(); {
	case t == reflect.TypeFor[time.Time]():
		return membership.KindTime
	case codec.HasOwnEncoding(c, t):
		return membership.KindOpaque
	case kind == reflect.Slice && t.Elem().Kind() == reflect.Uint8:
		return membership.KindBytes
	case kind == reflect.Slice || kind == reflect.Array:
		return membership.KindList
	case kind == reflect.Map:
		return membership.KindMap + kindOf(c, t.Key())
	case kind == reflect.Int || kind == reflect.Uint:
		return kind.String() + "64"
	}
	return t.Kind().String()
}

func countStructs(types []reflect.Type) (n int) {
	for _, t := range types {
		if t.Kind() == reflect.Struct {
			n++
		}
	}
	return n
}

// hashDeclaration returns a hash of the codec, and of the order, names, tags and types of a type's fields at
// any depth. It changes with the encoding, unless only the code of a marshaler does. With CBOR and JSON, it
// ignores the fields and the tags that they ignore.
func hashDeclaration(c codec.Codec, t reflect.Type) uint64 {
	hash := fnv.New64a()
	fmt.Fprint(hash, codec.Name(c))
	numbers := map[reflect.Type]int{} // a type may contain itself
	var add func(reflect.Type)
	add = func(t reflect.Type) {
		if n, isKnown := numbers[t]; isKnown {
			fmt.Fprintln(hash, n)
			return
		}
		numbers[t] = len(numbers)
		// The rules of such an encoding are not known, so any field and any tag may affect it.
		isOpaque := codec.HasOwnEncoding(codec.Base(c), t) || codec.Base(c) == nil || codec.EncodesNatively(c, t)
		fmt.Fprintln(hash, t.Kind(), isOpaque)
		switch t.Kind() {
		case reflect.Struct:
			for f := range t.Fields() {
				tags := f.Tag.Get("json") + " " + f.Tag.Get("cbor")
				if isOpaque {
					tags = string(f.Tag)
				}
				if isOpaque || f.IsExported() || f.Anonymous || f.Name == "_" { // the tag of _ has options of the struct
					fmt.Fprintln(hash, f.Name, tags, f.Anonymous)
					add(f.Type)
				}
			}
			// Otherwise moving a field out of the end of a nested struct would keep the hash.
			fmt.Fprintln(hash, "end")
		case reflect.Map:
			add(t.Key())
			add(t.Elem())
		case reflect.Array:
			fmt.Fprintln(hash, t.Len())
			add(t.Elem())
		case reflect.Pointer, reflect.Slice:
			add(t.Elem())
		}
	}
	add(t)
	return hash.Sum64()
}
