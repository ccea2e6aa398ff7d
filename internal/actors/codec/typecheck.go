package codec

import (
	"cmp"
	"encoding"
	"encoding/json"
	jsonv2 "encoding/json/v2"
	"fmt"
	"math/big"
	"reflect"
	"slices"

	"github.com/fxamacker/cbor/v2"
	"google.golang.org/protobuf/proto"

	"chainmail/internal/actors/schema"
)

// implements reports whether a type, or a pointer to it, implements one of the given interfaces. The methods
// of json.Number do not count: clusters have registered it as a string, and would refuse another kind.
func implements(t reflect.Type, some ...reflect.Type) bool {
	isImplemented := func(i reflect.Type) bool { return t.Implements(i) || reflect.PointerTo(t).Implements(i) }
	return t.Kind() != reflect.Interface && schema.Deref(t) != jsonNumberType && slices.ContainsFunc(some, isImplemented)
}

var protoMessageType = reflect.TypeFor[proto.Message]()

func writesBinary(t reflect.Type) bool {
	return implements(t, reflect.TypeFor[encoding.BinaryMarshaler]())
}
func readsBinary(t reflect.Type) bool {
	return implements(t, reflect.TypeFor[encoding.BinaryUnmarshaler]())
}

// encodesItself reports whether CBOR or JSON leaves the encoding of a type to its methods.
func encodesItself(c Codec, t reflect.Type) bool {
	if c == JSON {
		return implements(t, reflect.TypeFor[json.Marshaler](), reflect.TypeFor[jsonv2.MarshalerTo](),
			reflect.TypeFor[encoding.TextMarshaler]())
	}
	return writesBinary(t) || implements(t, reflect.TypeFor[cbor.Marshaler]())
}

// decodesItself reports whether JSON leaves the decoding of a type to its methods.
func decodesItself(t reflect.Type) bool {
	return implements(t, reflect.TypeFor[json.Unmarshaler](), reflect.TypeFor[jsonv2.UnmarshalerFrom](),
		reflect.TypeFor[encoding.TextUnmarshaler]())
}

// HasOwnEncoding reports whether a type both encodes and decodes itself with CBOR or JSON.
func HasOwnEncoding(c Codec, t reflect.Type) bool {
	if c == JSON {
		return encodesItself(c, t) && decodesItself(t)
	}
	writes := implements(t, reflect.TypeFor[cbor.Marshaler]())
	reads := implements(t, reflect.TypeFor[cbor.Unmarshaler]())
	if writes || reads {
		return writes && reads // the library prefers these methods, in each direction separately
	}
	return writesBinary(t) && readsBinary(t) || t == reflect.TypeFor[big.Int]()
}

// Base returns the codec that c uses for ordinary Go values: JSON for JSON, and CBOR for CBOR and
// as the fallback of Protobuf and Binary. It returns nil for a custom codec.
func Base(c Codec) Codec {
	switch {
	case c == JSON:
		return JSON
	case c == CBOR || c == Protobuf || isBinaryCodec(c):
		return CBOR
	}
	return nil
}

// EncodesNatively reports whether c is Protobuf or Binary and encodes t natively, without falling back to
// CBOR.
func EncodesNatively(c Codec, t reflect.Type) bool {
	t = schema.Deref(t)
	if isBinaryCodec(c) {
		return writesBinary(t) && readsBinary(t)
	}
	return c == Protobuf && implements(t, protoMessageType)
}

// isBinaryCodec reports whether c is Binary, in the wrapper that Owned gives it.
func isBinaryCodec(c Codec) bool {
	wrapper, ok := c.(copying)
	return ok && wrapper.Codec == Binary
}

// embeds reports whether a struct, or a pointer to one, has an embedded field.
func embeds(t reflect.Type) bool {
	return anyField(schema.Deref(t), func(f reflect.StructField) bool { return f.Anonymous })
}

// encodingProblem returns why values of a type cannot be encoded, or would silently lose data. It returns ""
// if the type is fine. c is CBOR or JSON.
func encodingProblem(c Codec, t reflect.Type, enclosing []reflect.Type) string {
	switch {
	case slices.Contains(enclosing, t): // a recursive type, which a caller is checking already
		return ""
	case ambiguousType(c, t) != "":
		return ambiguousType(c, t)
	case HasOwnEncoding(c, t): // its methods are trusted, unless they are an embedded field's
		return cmp.Or(shadowedFields(c, t, HasOwnEncoding), ambiguousPart(c, schema.Deref(t)))
	case c == JSON && encodesItself(c, t):
		return fmt.Sprintf("%s encodes itself as JSON but cannot decode it; add UnmarshalJSON or UnmarshalText", t)
	case encodesItself(c, t):
		return fmt.Sprintf("%s encodes itself but cannot decode itself; add the matching Unmarshal method", t)
	}
	enclosing = append(enclosing, t)
	switch t.Kind() {
	case reflect.Func, reflect.Chan, reflect.UnsafePointer, reflect.Complex64, reflect.Complex128:
		return fmt.Sprintf("%s is a %s", t, t.Kind())
	case reflect.Interface:
		if t.NumMethod() > 0 { // the content of an empty interface is checked when it is encoded
			return fmt.Sprintf("%s is an interface, so its values cannot be decoded; use a concrete type", t)
		}
	case reflect.Pointer, reflect.Slice, reflect.Array:
		return encodingProblem(c, t.Elem(), enclosing)
	case reflect.Map:
		return cmp.Or(encodingProblem(c, t.Key(), enclosing), encodingProblem(c, t.Elem(), enclosing))
	case reflect.Struct:
		return structProblem(c, t, enclosing)
	}
	return ""
}

// structProblem is encodingProblem for a struct that has no encoding of its own.
func structProblem(c Codec, t reflect.Type, enclosing []reflect.Type) string {
	hasEncodedField := false
	for f := range t.Fields() {
		if !isEncoded(c, f) {
			continue
		}
		if f.Anonymous && !f.IsExported() && f.Type.Kind() == reflect.Pointer {
			return fmt.Sprintf("%s is embedded in %s as a pointer and not exported, so it cannot be decoded",
				f.Type, t)
		}
		if f.Anonymous && (f.Type == reflect.TypeFor[big.Int]() || f.Type == reflect.TypeFor[*big.Int]()) {
			return fmt.Sprintf("big.Int is embedded in %s, so it would not be encoded; give the field a name", t)
		}
		hasEncodedField = true
		if why := encodingProblem(c, f.Type, enclosing); why != "" {
			return fmt.Sprintf("field %s of %s: %s", f.Name, t, why)
		}
	}
	// A struct without any fields, such as actor.None, has nothing to lose.
	if !hasEncodedField && t.NumField() > 0 {
		hint := ""
		if c != JSON && encodesItself(JSON, t) {
			hint = "; use the codec JSON, or add MarshalBinary and UnmarshalBinary"
		}
		return fmt.Sprintf("%s has no exported fields, so nothing of it would be encoded%s", t, hint)
	}
	if duplicate := StructOf(c, t).Duplicate; duplicate != "" {
		return fmt.Sprintf("two fields of %s are encoded as %q, so one would be lost; give one another name",
			t, duplicate)
	}
	return ""
}

// encoderOf returns the rules for the tags of c, which is CBOR or JSON.
func encoderOf(c Codec) schema.Encoder {
	if c == JSON {
		return schema.JSONEncoder
	}
	return schema.CBOREncoder
}

// StructOf returns the fields that c, which is CBOR or JSON, encodes of the struct t.
func StructOf(c Codec, t reflect.Type) *schema.Struct { return encoderOf(c).StructOf(t) }

func tagOf(c Codec, f reflect.StructField) schema.Tag { return encoderOf(c).TagOf(f) }

// shadowedFields returns an error text if the struct t gets its marshaling methods from an embedded
// field and has other exported fields, which would be lost. Otherwise it returns "".
func shadowedFields(c Codec, t reflect.Type, hasMethods func(Codec, reflect.Type) bool) string {
	if t.Kind() != reflect.Struct {
		return ""
	}
	for f := range t.Fields() {
		isOther := func(o reflect.StructField) bool { return o.Name != f.Name && o.IsExported() }
		if f.Anonymous && hasMethods(c, f.Type) && anyField(t, isOther) {
			return fmt.Sprintf("%s is embedded in %s, and its encoding would replace that of the other fields; "+
				"give the field a name", f.Type, t)
		}
	}
	return ""
}

// isEncoded reports whether the codec c includes a struct field when it encodes the struct.
func isEncoded(c Codec, f reflect.StructField) bool {
	return (f.IsExported() || f.Anonymous) && !tagOf(c, f).IsIgnored
}

// Problem returns why t cannot be encoded with codec, or "" if it can. Types are not checked
// for a custom codec, whose rules this package does not know.
func Problem(codec Codec, t reflect.Type) string {
	c := Base(codec)
	target := schema.Deref(t)
	switch {
	case c == nil:
		return ""
	case EncodesNatively(codec, t):
		return shadowedFields(codec, target, EncodesNatively)
	case isBinaryCodec(codec) && writesBinary(target) != readsBinary(target):
		return fmt.Sprintf("%s has only one of MarshalBinary and UnmarshalBinary; both are needed", target)
	}
	tagProblem := func(_ Codec, _ reflect.Type, f reflect.StructField) string { return schema.TagProblem(f) }
	return cmp.Or(fieldProblem(c, encodedStructsIn(c, t), tagProblem), encodingProblem(c, t, nil), lostField(c, t))
}
