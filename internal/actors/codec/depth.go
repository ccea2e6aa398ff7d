package codec

import (
	"cmp"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"

	"chainmail/internal/actors/schema"
)

// maxDepth is how deep values may be nested. Encoding a value that contains itself would overflow
// the stack.
const maxDepth = 1000

// marshalChecked encodes v and ensures that c can decode the result, because a state that cannot
// be decoded could never be loaded again. For most types, Problem has already verified this
// statically. Values with interfaces or recursive types get a depth check and a trial decode.
func marshalChecked(c Codec, v any) ([]byte, error) {
	t := reflect.TypeOf(v)
	b, err := marshalWithoutTrial(c, v)
	if err != nil || t == nil || !mayBeDeep(c, t) {
		return b, err
	}
	if err := c.Unmarshal(b, reflect.New(t).Interface()); err != nil {
		return nil, fmt.Errorf("%s %w: %w", t, errUndecodable, err)
	}
	return b, nil
}

// marshalWithoutTrial is marshalChecked without the trial decode. c is CBOR or JSON.
func marshalWithoutTrial(c Codec, v any) ([]byte, error) {
	if err := checkValue(c, reflect.ValueOf(v), maxDepth); err != nil {
		return nil, fmt.Errorf("%T %w", v, err)
	}
	if c == JSON {
		return json.Marshal(v)
	}
	return cborEncoder.Marshal(v)
}

// checkValue returns an error if v is nested too deeply to encode, or if a value in an interface
// would lose a field. left is the number of levels that are still allowed.
func checkValue(c Codec, v reflect.Value, left int) error {
	if !v.IsValid() || !mayBeDeep(c, v.Type()) { // nil, or its type alone shows that it is safe
		return nil
	}
	if left == 0 {
		return fmt.Errorf("is nested more than %d levels deep, or contains itself", maxDepth)
	}
	switch v.Kind() {
	case reflect.Pointer:
		// Codecs add no level for a pointer. But a cycle of nothing but pointers must end too.
		if v.Type().Elem().Kind() != reflect.Pointer { // a pointer counts as a level only if it points to a pointer
			left++
		}
		return checkValue(c, v.Elem(), left-1)
	case reflect.Interface:
		if v.IsNil() {
			return nil
		}
		if why := lostField(c, v.Elem().Type()); why != "" { // this type was not known at the start
			return fmt.Errorf("cannot be encoded: %s", why)
		}
		return checkValue(c, v.Elem(), left-1)
	case reflect.Slice, reflect.Array:
		for i := range v.Len() {
			if err := checkValue(c, v.Index(i), left-1); err != nil {
				return err
			}
		}
	case reflect.Map:
		for it := v.MapRange(); it.Next(); {
			if err := cmp.Or(checkValue(c, it.Key(), left-1), checkValue(c, it.Value(), left-1)); err != nil {
				return err
			}
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if isEncoded(c, v.Type().Field(i)) {
				if err := checkValue(c, v.Field(i), left-1); err != nil {
					return err
				}
			}
		}
	}
	return nil
}

type codecType struct {
	c Codec
	t reflect.Type
}

var deepTypes schema.Memo[codecType, bool]

// mayBeDeep reports whether values of t can be nested without bound, because t contains a
// recursive type or an interface. The result is cached.
func mayBeDeep(c Codec, t reflect.Type) bool {
	return deepTypes.Get(codecType{c, t}, func() bool { return isDeep(c, t, nil) })
}

func isDeep(c Codec, t reflect.Type, enclosing []reflect.Type) bool {
	switch {
	case HasOwnEncoding(c, t):
		return false
	case t.Kind() == reflect.Interface || slices.Contains(enclosing, t):
		return true
	}
	enclosing = append(enclosing, t)
	switch t.Kind() {
	case reflect.Map:
		return isDeep(c, t.Key(), enclosing) || isDeep(c, t.Elem(), enclosing)
	case reflect.Pointer, reflect.Slice, reflect.Array:
		return isDeep(c, t.Elem(), enclosing)
	}
	return anyField(t, func(f reflect.StructField) bool { return isEncoded(c, f) && isDeep(c, f.Type, enclosing) })
}
