package codec

import (
	"bytes"
	"encoding"
	"encoding/json"
	"fmt"
	"reflect"
	"slices"
	"strings"

	"chainmail/internal/actors/schema"
)

// Go 1.27 has changed the JSON of some types. Pages and messages of either version are read where their bytes
// tell which one has written them. The other types are refused, here and in schema.TagProblem.

var textAppenderType = reflect.TypeFor[encoding.TextAppender]()

// ambiguousType returns why the JSON of t depends on the version of Go, or "".
func ambiguousType(c Codec, t reflect.Type) string {
	if c == JSON && implements(t, textAppenderType) && !encodesItself(c, t) {
		return fmt.Sprintf("%s has AppendText, which Go 1.26 ignores, and Go 1.27 calls; "+
			"add MarshalText if your stored data has its text, and otherwise remove it", t)
	}
	if t.Kind() != reflect.Struct {
		return ""
	}
	if f, ok := t.FieldByName("Number"); ok && f.Anonymous && schema.Deref(f.Type) == jsonNumberType {
		return fmt.Sprintf("json.Number is embedded in %s, so since Go 1.27 it replaces the JSON of the whole struct; "+
			"declare the field as \"Number json.Number\"", t)
	}
	s := schema.JSONEncoder.StructOf(t)
	for _, f := range s.Fields {
		if c != JSON || f.Tag.FormerName == "" || HasOwnEncoding(c, t) {
			continue
		}
		wasFlattened := f.IsEmbedded && schema.Deref(f.Type).Kind() == reflect.Struct
		isRival := func(o schema.Field) bool {
			return o.Name != f.Name && (strings.EqualFold(o.Name, f.GoName) || o.Tag.FormerName == f.GoName)
		}
		if wasFlattened || slices.ContainsFunc(s.Fields, isRival) {
			return fmt.Sprintf("Go 1.26 ignores the tag of field %s of %s, "+
				"so its data cannot be distinguished from that of other fields; if the stored name is %q, "+
				"give the field another Go name", f.GoName, t, f.Name)
		}
	}
	return ""
}

// ambiguousPart is ambiguousType for the parts of a type that encodes itself. Its methods may put a field
// anywhere, so withCurrentNames cannot rename it.
func ambiguousPart(c Codec, t reflect.Type) string {
	return fieldProblem(c, allTypesIn(t), func(c Codec, in reflect.Type, f reflect.StructField) string {
		hasTwoNames := c == JSON && isEncoded(c, f) && tagOf(c, f).FormerName != ""
		if !hasTwoNames || ignoresTag(t, in, f) || ignoresTag(in, in, f) {
			return ""
		}
		return fmt.Sprintf("has a JSON name that Go 1.26 ignores, and the methods of %s may use it; if your stored "+
			"data has %q, remove the name, and otherwise move the tag to a struct that they declare", t, f.Name)
	})
}

// ignoresTag reports whether the JSON of a zero t shows that its methods do not use the tag of the field f of in.
func ignoresTag(t, in reflect.Type, f reflect.StructField) bool {
	zero, tag := marshalZero(JSON, t), tagOf(JSON, f)
	name, _ := json.Marshal(tag.Name)
	isScalar := !bytes.ContainsAny(zero, "{[")
	wouldShowName := in == t && !tag.IsOmissible() && schema.TagProblem(f) == ""
	return string(zero) != "null" && (isScalar || wouldShowName && !bytes.Contains(zero, name))
}

var outlinesWithFormerNames schema.Memo[reflect.Type, *outline] // nil for a type without one

// withCurrentNames returns the JSON of a t with the fields that have their FormerName renamed.
func withCurrentNames(t reflect.Type, b []byte) []byte {
	o := outlinesWithFormerNames.Get(t, func() (o *outline) {
		if anyFieldWithin(JSON, t, func(f reflect.StructField) bool { return tagOf(JSON, f).FormerName != "" }) {
			o, _ = outlineOf(JSON, t)
		}
		return o
	})
	if o == nil || !json.Valid(b) {
		return b
	}
	return o.rewrite(b, (*outline).rename)
}

// rename is the editFunc of withCurrentNames.
func (o *outline) rename(all []entry) []entry {
	isNamed := func(name string) func(entry) bool {
		return func(e entry) bool { return string(o.syntax.name(e.key)) == name }
	}
	for former, name := range o.renamed {
		if slices.ContainsFunc(all, isNamed(name)) { // Go 1.27 has written it last, and kept the other as an unknown field
			all = slices.DeleteFunc(all, isNamed(former))
		} else if i := slices.IndexFunc(all, isNamed(former)); i >= 0 {
			all[i].key, _ = json.Marshal(name)
		}
	}
	return all
}
