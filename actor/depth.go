package actor

import (
	"fmt"
	"reflect"
	"slices"
	"sync"
	"time"
)

// maxDepth is how deep values may be nested. MsgPack can encode slightly deeper values but not
// decode them, and a value that contains itself has no end.
const maxDepth = 1000

// checkValue refuses values that are nested too deep for MsgPack or JSON. It also refuses values
// that cannot be encoded, if they are hidden behind an interface. MsgPack would encode them wrongly
// without an error: for example, it receives from channels.
func checkValue(c Codec, v any) error {
	p := reflect.ValueOf(v)
	if k := reflect.Indirect(p).Kind(); k <= reflect.Complex128 || k == reflect.String { // nothing is inside
		return nil
	}
	if err := checkInside(c, p, maxDepth); err != nil {
		return fmt.Errorf("%s %w", p.Type().Elem(), err)
	}
	return nil
}

// checkInside checks the values whose type does not reveal everything.
func checkInside(c Codec, v reflect.Value, left int) error {
	if !v.IsValid() || !mayBeDeep(c, v.Type()) {
		return nil
	}
	if left == 0 {
		return fmt.Errorf("is nested more than %d levels deep, or contains itself", maxDepth)
	}
	switch v.Kind() {
	case reflect.Pointer:
		if v.Type().Elem().Kind() != reflect.Pointer { // an interface adds no level of its own
			left++
		}
		return checkInside(c, v.Elem(), left-1)
	case reflect.Interface:
		if !v.IsNil() {
			if t := unwritten(c, v.Elem().Type()); t != nil {
				return fmt.Errorf("contains a %s, which cannot be encoded", t)
			}
			if key := oddKey(c, v.Elem()); key != nil {
				return fmt.Errorf("contains a %s with a key of type %s, which cannot be decoded; use strings as keys", v.Elem().Type(), key)
			}
		}
		return checkInside(c, v.Elem(), left-1)
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			if err := checkInside(c, v.Index(i), left-1); err != nil {
				return err
			}
		}
	case reflect.Map:
		for it := v.MapRange(); it.Next(); {
			if err := checkInside(c, it.Value(), left-1); err != nil {
				return err
			}
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if written(c, v.Type().Field(i)) {
				if err := checkInside(c, v.Field(i), left-1); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

// oddKey returns the type of a key that is not read as a string, if v is a map with keys of any type.
// Otherwise it returns nil.
func oddKey(c Codec, v reflect.Value) reflect.Type {
	if v.Kind() != reflect.Map || v.Type().Key().Kind() != reflect.Interface {
		return nil
	}
	for it := v.MapRange(); it.Next(); {
		if key := it.Key().Elem(); key.IsValid() && !readAsString(c, key.Type()) {
			return key.Type()
		}
	}
	return nil
}

type codecType struct {
	c Codec
	t reflect.Type
}

var deepTypes sync.Map // of codecType to bool

// mayBeDeep reports whether values of a type can contain values of the same type, or of any type.
func mayBeDeep(c Codec, t reflect.Type) bool {
	if known, ok := deepTypes.Load(codecType{c, t}); ok {
		return known.(bool)
	}
	yes := isDeep(c, t, nil)
	deepTypes.Store(codecType{c, t}, yes)
	return yes
}

func isDeep(c Codec, t reflect.Type, above []reflect.Type) bool {
	switch {
	case own(c, t):
		return false
	case t.Kind() == reflect.Interface || slices.Contains(above, t):
		return true
	}
	above = append(above, t)
	switch t.Kind() {
	case reflect.Pointer, reflect.Slice, reflect.Array, reflect.Map: // keys cannot be nested without end
		return isDeep(c, t.Elem(), above)
	case reflect.Struct:
		for i := range t.NumField() {
			if f := t.Field(i); written(c, f) && isDeep(c, f.Type, above) {
				return true
			}
		}
	}
	return false
}

var unwrittenTypes sync.Map // of codecType to struct{ t reflect.Type }, with nil for none

// unwritten returns a type inside t whose values cannot be encoded, or nil.
func unwritten(c Codec, t reflect.Type) reflect.Type {
	if known, ok := unwrittenTypes.Load(codecType{c, t}); ok {
		return known.(struct{ t reflect.Type }).t
	}
	found := findUnwritten(c, t, nil)
	unwrittenTypes.Store(codecType{c, t}, struct{ t reflect.Type }{found})
	return found
}

// readAsString reports whether MsgPack may read a key as a string. A map behind an interface is
// read as a map[string]any.
func readAsString(c Codec, key reflect.Type) bool {
	switch key.Kind() {
	case reflect.String, reflect.Interface:
		return true
	case reflect.Array:
		return key.Elem().Kind() == reflect.Uint8 || own(c, key)
	}
	return !isScalar(key) && key != reflect.TypeFor[time.Time]() && own(c, key)
}

func findUnwritten(c Codec, t reflect.Type, above []reflect.Type) reflect.Type {
	if own(c, t) || slices.Contains(above, t) {
		return nil
	}
	above = append(above, t)
	switch t.Kind() {
	case reflect.Chan, reflect.Func, reflect.UnsafePointer:
		return t
	case reflect.Pointer, reflect.Slice, reflect.Array:
		return findUnwritten(c, t.Elem(), above)
	case reflect.Map:
		if c != JSON && !readAsString(c, t.Key()) {
			return t
		}
		if found := findUnwritten(c, t.Key(), above); found != nil {
			return found
		}
		return findUnwritten(c, t.Elem(), above)
	case reflect.Struct:
		for i := range t.NumField() {
			if f := t.Field(i); written(c, f) {
				if found := findUnwritten(c, f.Type, above); found != nil {
					return found
				}
			}
		}
	}
	return nil
}
