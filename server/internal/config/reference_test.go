package config

import (
	"fmt"
	"reflect"
	"regexp"
	"strings"
	"testing"

	"chainmail/internal/test/testenv"
)

// The page has each field of File, with its default and its line of keys.txt. No promised
// setting is missing.
func TestReferenceOfSettings(t *testing.T) {
	var page testenv.Reference
	var promises testenv.Promises
	file := Default()
	var addTable func(v reflect.Value, prefix string)
	addTable = func(v reflect.Value, prefix string) {
		page.Table("setting", "type", "default", "meaning")
		for _, f := range reflect.VisibleFields(v.Type()) {
			name, isBlock := key(f)
			value, doc := v.FieldByIndex(f.Index), markdown(docOf(prefix+name))
			if isBlock { // File declares its blocks last
				page.Paragraph("## %s", name)
				if doc != "" {
					page.Paragraph("%s.", strings.ToUpper(doc[:1])+doc[1:])
				}
				addTable(value.Elem(), name+".")
				continue
			}
			if doc == "" {
				t.Errorf("%s has no description; add a line to keys.txt", prefix+name)
			}
			kind := typeOfSetting(file, value)
			page.Row("`"+prefix+name+"`", kind, "`"+literal(value)+"`", doc)
			promises.Add(prefix+name, kind)
		}
	}
	page.Paragraph("## Top level")
	addTable(reflect.ValueOf(file).Elem(), "")
	promises.Check(t, "../../../docs/reference/promised/settings.txt", *update)
	page.Check(t, "../../../docs/reference/settings.md", *update)
}

// markdown turns the paths of documents in a line of keys.txt into links.
func markdown(doc string) string {
	return regexp.MustCompile(`docs/((?:\w+/)?([\w-]+\.md))`).ReplaceAllString(doc, "[$2](../$1)")
}

// typeOfSetting returns the type of v, which is a field of file. Durations and sizes are strings in
// File, so it recognizes them by the error for an invalid value.
func typeOfSetting(file *File, v reflect.Value) string {
	switch v.Kind() {
	case reflect.Slice:
		return "list of " + typeOfSetting(file, reflect.New(v.Type().Elem()).Elem()) + "s"
	case reflect.Bool:
		return "boolean"
	case reflect.Int, reflect.Uint64:
		return "integer"
	case reflect.Float64:
		return "number"
	}
	defer v.SetString(v.String())
	v.SetString("?")
	_, err := file.Agent()
	for _, name := range []string{"duration", "size"} {
		if strings.Contains(fmt.Sprint(err), " a "+name) {
			return name
		}
	}
	return "string"
}
