package codec

import (
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"

	"chainmail/internal/actors/schema"
)

// Go 1.27 has changed the JSON of some types. Pages of either version are read where their bytes tell which
// one has written them. The other types are refused, here and in schema.TagProblem.

var textAppenderType = reflect.TypeFor[encoding.TextAppender]()

// tagProblem is the fieldCheck for schema.TagProblem.
func tagProblem(_ Codec, _ reflect.Type, f reflect.StructField) string { return schema.TagProblem(f) }

// formerName is the fieldCheck that finds the types for which withCurrentNames is needed.
func formerName(_ Codec, _ reflect.Type, f reflect.StructField) string {
	return schema.JSONEncoder.TagOf(f).FormerName
}

// ambiguousType returns why the JSON of t depends on the version of Go, or "".
func ambiguousType(c Codec, t reflect.Type) string {
	if c == JSON && implements(t, textAppenderType) && !encodesItself(c, t) {
		return fmt.Sprintf("%s has AppendText, which Go 1.26 ignores, and Go 1.27 calls; "+
			"add MarshalText if your stored data has its text, and otherwise remove it", t)
	}
	if t.Kind() != reflect.Struct {
		return ""
	}
	if f, ok := t.FieldByName("Number"); ok && f.Anonymous && deref(f.Type) == jsonNumberType {
		return fmt.Sprintf("json.Number is embedded in %s, so since Go 1.27 it replaces the JSON of the whole struct; "+
			"declare the field as \"Number json.Number\"", t)
	}
	s := schema.JSONEncoder.StructOf(t)
	for _, f := range s.Fields {
		if c != JSON || f.Tag.FormerName == "" || decodesItself(t) {
			continue
		}
		wasFlattened := f.IsEmbedded && deref(f.Type).Kind() == reflect.Struct
		if other := s.Find(f.GoName); wasFlattened || other != nil && other.Name != f.Name {
			return fmt.Sprintf("Go 1.26 may have ignored the tag of field %s of %s, so its data cannot be told from that of "+
				"other fields; if the stored name is %q, give the field another Go name", f.GoName, t, f.Name)
		}
	}
	return ""
}

// withCurrentNames returns the valid JSON of a t with the fields that have their FormerName renamed. If a struct has
// both names of a field, Go 1.27 has written it last, and has kept the other one as an unknown field.
func withCurrentNames(t reflect.Type, b []byte) []byte {
	var s jsonSyntax
	for t != nil && t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	class, items := split(s, b)
	if class == scalarClass || t == nil || decodesItself(t) {
		return b
	}
	if t.Kind() != reflect.Struct || class == listClass {
		for i := range items { // keys are scalars
			items[i] = withCurrentNames(elemTypeOf(t), items[i])
		}
		return s.join(class, items)
	}
	indexOf := func(name string) int {
		return slices.IndexFunc(slices.Collect(slices.Chunk(items, 2)), func(e [][]byte) bool { return string(s.name(e[0])) == name })
	}
	for _, f := range schema.JSONEncoder.StructOf(t).Fields {
		if i := 2 * indexOf(f.Tag.FormerName); f.Tag.FormerName != "" && i >= 0 {
			if indexOf(f.Name) >= 0 {
				items = slices.Delete(items, i, i+2)
			} else {
				items[i], _ = json.Marshal(f.Name)
			}
		}
		if i := 2 * indexOf(f.Name); i >= 0 {
			items[i+1] = withCurrentNames(f.Type, items[i+1])
		}
	}
	return s.join(class, items)
}
