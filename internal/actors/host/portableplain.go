package host

import (
	"bytes"
	"encoding/json"
	"reflect"
	"strconv"
	"unicode/utf8"

	"chainmail/internal/actors/codec"
)

// Most fields have the predeclared type string, bool or that of an integer. JSON keeps all their values except invalid
// UTF-8, so an export need not import them again to find out. That saves more than a tenth of the row bulk/export.

// isPlain reports whether f is such a field.
func (f *ShownField) isPlain() bool {
	t := f.field.typ
	isInteger := t.Kind() >= reflect.Int && t.Kind() <= reflect.Uint64
	isScalar := isInteger || t.Kind() == reflect.String || t.Kind() == reflect.Bool
	return isScalar && t.PkgPath() == "" && codec.Base(f.d.Codec) != nil
}

// plainJSON returns what json.Marshal does for the value of a plain field.
func plainJSON(v reflect.Value) json.RawMessage {
	switch {
	case v.CanInt():
		return strconv.AppendInt(nil, v.Int(), 10)
	case v.CanUint():
		return strconv.AppendUint(nil, v.Uint(), 10)
	case v.Kind() == reflect.Bool:
		return strconv.AppendBool(nil, v.Bool())
	}
	return appendQuoted(make([]byte, 0, v.Len()+len(`""`)), v.String())
}

// appendQuoted appends what json.Marshal returns for a string.
func appendQuoted(dst []byte, text string) []byte {
	for _, c := range []byte(text) {
		if c < ' ' || c > '~' || c == '"' || c == '\\' || c == '<' || c == '>' || c == '&' {
			quoted, _ := json.Marshal(text) // cannot fail
			return append(dst, quoted...)
		}
	}
	return append(append(append(dst, '"'), text...), '"')
}

// surelySurvives is like survives, but may report false for a text that does.
func (f *ShownField) surelySurvives(text json.RawMessage) bool {
	if text == nil || !f.isPlain() {
		return false
	}
	_, isStored := f.pages[f.field.name]
	isZero := string(text) == `""` || string(text) == "0" || string(text) == "false" // an import stores no page for it
	isReplaced := bytes.Contains(text, []byte(`\ufffd`)) || bytes.ContainsRune(text, utf8.RuneError)
	return isStored != isZero && !isReplaced
}
