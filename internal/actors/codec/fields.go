package codec

import (
	"reflect"
	"slices"

	"chainmail/internal/actors/schema"
)

// Promotes reports whether an embedded type has exported fields.
func Promotes(t reflect.Type) bool {
	return anyField(schema.Deref(t), func(f reflect.StructField) bool {
		return f.IsExported() || f.Anonymous && Promotes(f.Type)
	})
}

// typesIn returns t and each type within it, once. It skips the parts of a leaf, and the fields that it does not
// follow.
func typesIn(t reflect.Type, isLeaf func(reflect.Type) bool, follows func(reflect.StructField) bool) []reflect.Type {
	all := []reflect.Type{t}
	add := func(t reflect.Type) {
		if !slices.Contains(all, t) {
			all = append(all, t)
		}
	}
	for i := 0; i < len(all); i++ {
		if isLeaf(all[i]) {
			continue
		}
		switch t := all[i]; t.Kind() {
		case reflect.Map:
			add(t.Key())
			add(t.Elem())
		case reflect.Pointer, reflect.Slice, reflect.Array:
			add(t.Elem())
		case reflect.Struct:
			for f := range t.Fields() {
				if follows(f) {
					add(f.Type)
				}
			}
		}
	}
	return all
}

// allTypesIn is typesIn for all parts, except for those of a time.
func allTypesIn(t reflect.Type) []reflect.Type {
	return typesIn(t, func(t reflect.Type) bool { return t == timeType }, func(reflect.StructField) bool { return true })
}

// encodedStructsIn is typesIn for the structs whose fields c, which is CBOR or JSON, visits.
func encodedStructsIn(c Codec, t reflect.Type) []reflect.Type {
	isLeaf := func(t reflect.Type) bool { return HasOwnEncoding(c, t) }
	all := typesIn(t, isLeaf, func(f reflect.StructField) bool { return isEncoded(c, f) })
	return slices.DeleteFunc(all, func(t reflect.Type) bool { return t.Kind() != reflect.Struct || isLeaf(t) })
}

// Contains reports whether t is, or contains, a type whose pointer implements the interface iface.
func Contains(t, iface reflect.Type) bool {
	return slices.ContainsFunc(allTypesIn(t), func(t reflect.Type) bool { return reflect.PointerTo(t).Implements(iface) })
}

// IsComparable reports whether == finds every difference between two values of a type that are
// encoded differently. It does not for types with pointers, whose targets may change, nor for
// floats, because 0 equals -0.
func IsComparable(t reflect.Type) bool {
	switch t.Kind() {
	case reflect.Bool, reflect.String, reflect.Int, reflect.Int8, reflect.Int16, reflect.Int32, reflect.Int64,
		reflect.Uint, reflect.Uint8, reflect.Uint16, reflect.Uint32, reflect.Uint64:
		return true
	case reflect.Array:
		return IsComparable(t.Elem())
	case reflect.Struct:
		return !anyField(t, func(f reflect.StructField) bool { return !IsComparable(f.Type) })
	}
	return false
}

// anyField reports whether t is a struct with a field that satisfies match.
func anyField(t reflect.Type, match func(reflect.StructField) bool) bool {
	return t.Kind() == reflect.Struct && slices.ContainsFunc(slices.Collect(t.Fields()), match)
}

// anyFieldWithin is anyField for all structs that c visits when it encodes a t.
func anyFieldWithin(c Codec, t reflect.Type, match func(reflect.StructField) bool) bool {
	return slices.ContainsFunc(encodedStructsIn(c, t), func(t reflect.Type) bool { return anyField(t, match) })
}
