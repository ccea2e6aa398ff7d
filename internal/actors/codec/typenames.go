package codec

import (
	"encoding/json"
	"math/big"
	"reflect"
	"strconv"
	"strings"
	"time"
)

// namedTypes lists the types that every program knows by the same name. An interface in a state may hold
// these, and the pointers, slices, arrays and maps made of them. The names are stored.
var namedTypes = map[string]reflect.Type{
	"any": reflect.TypeFor[any](), "bool": reflect.TypeFor[bool](), "string": reflect.TypeFor[string](),
	"int": reflect.TypeFor[int](), "int8": reflect.TypeFor[int8](), "int16": reflect.TypeFor[int16](),
	"int32": reflect.TypeFor[int32](), "int64": reflect.TypeFor[int64](),
	"uint": reflect.TypeFor[uint](), "uint8": reflect.TypeFor[uint8](), "uint16": reflect.TypeFor[uint16](),
	"uint32": reflect.TypeFor[uint32](), "uint64": reflect.TypeFor[uint64](),
	"float32": reflect.TypeFor[float32](), "float64": reflect.TypeFor[float64](),
	"struct{}": reflect.TypeFor[struct{}](), "big.Int": reflect.TypeFor[big.Int](),
	"time.Time": timeType, "time.Duration": reflect.TypeFor[time.Duration](),
	"time.Month": reflect.TypeFor[time.Month](), "time.Weekday": reflect.TypeFor[time.Weekday](),
	"json.Number": jsonNumberType, "json.RawMessage": jsonRawType,
}

var (
	jsonNumberType = reflect.TypeFor[json.Number]()
	jsonRawType    = reflect.TypeFor[json.RawMessage]()
)

var namesOfTypes = func() map[reflect.Type]string {
	names := map[reflect.Type]string{}
	for name, t := range namedTypes {
		names[t] = name
	}
	return names
}()

// maxArrayBytes bounds what the name of an array in a damaged page can allocate.
const maxArrayBytes = 1 << 20

// typeName returns the name from which parseType makes t again, and reports whether there is one.
func typeName(t reflect.Type) (string, bool) {
	if name, ok := namesOfTypes[t]; ok || t.Name() != "" {
		return name, ok
	}
	prefix := ""
	switch kind := t.Kind(); {
	case kind == reflect.Pointer && t.Elem().Kind() != reflect.Interface: // an annotation has only one type
		prefix = "*"
	case kind == reflect.Slice:
		prefix = "[]"
	case kind == reflect.Array && t.Len() <= maxArrayBytes && t.Size() <= maxArrayBytes:
		prefix = "[" + strconv.Itoa(t.Len()) + "]"
	case kind == reflect.Map && namesOfTypes[t.Key()] != "":
		prefix = "map[" + namesOfTypes[t.Key()] + "]"
	default:
		return "", false
	}
	elem, ok := typeName(t.Elem())
	return prefix + elem, ok
}

// parseType is the inverse of typeName. It returns nil for any other text.
func parseType(name string) reflect.Type {
	if t := namedTypes[name]; t != nil {
		return t
	}
	prefix, rest, ok := strings.Cut(name, "]")
	if strings.HasPrefix(name, "*") {
		prefix, rest = name[:1], name[1:]
	} else if !ok {
		return nil
	}
	elem := parseType(rest)
	keyName, isMap := strings.CutPrefix(prefix, "map[")
	key := namedTypes[keyName]
	length, err := strconv.ParseUint(strings.TrimPrefix(prefix, "["), 10, 32)
	switch {
	case elem == nil:
	case prefix == "*":
		return reflect.PointerTo(elem)
	case prefix == "[":
		return reflect.SliceOf(elem)
	case isMap && key != nil && key.Comparable():
		return reflect.MapOf(key, elem)
	case err == nil && length*max(1, uint64(elem.Size())) <= maxArrayBytes:
		return reflect.ArrayOf(int(length), elem)
	}
	return nil
}
