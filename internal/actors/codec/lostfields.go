package codec

import (
	"fmt"
	"reflect"
	"sync"

	"chainmail/internal/actors/schema"
)

var lostFields schema.Memo[codecType, string]

// lostField describes a field, at any depth of t, that c leaves out although no tag asks for that.
// It returns "" if there is none. c is CBOR or JSON.
func lostField(c Codec, t reflect.Type) string {
	return lostFields.Get(codecType{c, t}, func() string { return fieldProblem(c, encodedStructsIn(c, t), whyLost) })
}

// A fieldCheck returns what is wrong with the field f of the struct in, or "".
type fieldCheck func(c Codec, in reflect.Type, f reflect.StructField) string

// fieldProblem applies check to the fields of the structs among types, and returns the first problem.
func fieldProblem(c Codec, types []reflect.Type, check fieldCheck) string {
	for _, in := range types {
		if in.Kind() != reflect.Struct {
			continue
		}
		for f := range in.Fields() {
			if why := check(c, in, f); why != "" {
				return fmt.Sprintf("field %s of %s %s", f.Name, in, why)
			}
		}
	}
	return ""
}

// whyLost is the fieldCheck of lostField. The tag json:"-" is no consent to losing a field, because
// programs use it to keep a field out of their HTTP answers.
func whyLost(c Codec, in reflect.Type, f reflect.StructField) string {
	isDeclared := f.Tag.Get("page") == "-" || c == CBOR && f.Tag.Get("cbor") == "-"
	isGenerated := implements(in, protoMessageType) && !embeds(in) // protoc adds caches, and nobody can tag them
	isEmbeddedStruct := f.Anonymous && schema.Deref(f.Type).Kind() == reflect.Struct
	switch {
	case isDeclared || isGenerated || !HoldsData(f):
	case !f.IsExported() && !isEmbeddedStruct:
		return "is not exported, so it would become zero; export it, or tag it `page:\"-\"` if that is intended"
	case tagOf(c, f).IsIgnored && c == JSON:
		return "has the tag `json:\"-\"`, so it would become zero; " +
			"remove the tag, or add `page:\"-\"` if that is intended"
	case tagOf(c, f).IsIgnored:
		return fmt.Sprintf("has the tag `json:\"-\"`, so it would become zero; "+
			"add `cbor:%q` to keep it, or `page:\"-\"` if that is intended", f.Name)
	}
	return ""
}

// HoldsData reports whether a program could expect the value of a field to be stored. That is not
// so for padding, functions, channels and locks.
func HoldsData(f reflect.StructField) bool {
	switch schema.Deref(f.Type) {
	case reflect.TypeFor[sync.Mutex](), reflect.TypeFor[sync.RWMutex]():
		return false
	}
	return f.Name != "_" && f.Type.Size() > 0 && f.Type.Kind() != reflect.Func && f.Type.Kind() != reflect.Chan
}

// IgnoredPageTag describes a field inside a page of type t that would be stored in spite of its tag
// page:"-", which codecs do not know. It returns "" if there is none.
func IgnoredPageTag(codec Codec, t reflect.Type) string {
	c := Base(codec)
	if c == nil || EncodesNatively(codec, t) {
		return ""
	}
	return fieldProblem(c, encodedStructsIn(c, t), func(c Codec, _ reflect.Type, f reflect.StructField) string {
		if f.Tag.Get("page") == "-" && f.IsExported() && isEncoded(c, f) {
			return "is inside a page, so it would be stored in spite of `page:\"-\"`; " +
				"add `json:\"-\"`, and no cbor tag"
		}
		return ""
	})
}
