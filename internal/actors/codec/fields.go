package codec

import (
	"reflect"
	"slices"
)

// Promotes reports whether an embedded type has exported fields.
func Promotes(t reflect.Type) bool {
	return anyField(deref(t), func(f reflect.StructField) bool {
		return f.IsExported() || f.Anonymous && Promotes(f.Type)
	})
}

// Contains reports whether t is, or contains, a type whose pointer implements the interface iface.
func Contains(t, iface reflect.Type) bool { return contains(t, iface, nil) }

func contains(t, iface reflect.Type, enclosing []reflect.Type) bool {
	if slices.Contains(enclosing, t) {
		return false
	}
	if reflect.PointerTo(t).Implements(iface) {
		return true
	}
	enclosing = append(enclosing, t)
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array:
		return contains(t.Elem(), iface, enclosing)
	case reflect.Map:
		return contains(t.Elem(), iface, enclosing) || contains(t.Key(), iface, enclosing)
	}
	return anyField(t, func(f reflect.StructField) bool { return contains(f.Type, iface, enclosing) })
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

// deref returns the type that t points to, or t if it is not a pointer.
func deref(t reflect.Type) reflect.Type {
	if t.Kind() == reflect.Pointer {
		return t.Elem()
	}
	return t
}
