// Package formats pins the names in formats that follow from Go types: CBOR, JSON and MessagePack.
//
// A package lists the fields that cluster version N has added in testdata/fields-N.txt, one in a
// line. The lines have encoded names, so they stay the same when a tagged field or a type is
// renamed. Never change the file of a released version. A field that no reader needs any more is
// listed again with a leading "-". Its name must not be used again.
package formats

import (
	"cmp"
	"encoding"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"chainmail/internal/upgrade"
)

// Check compares the fields of the types, at any depth, with the lists in testdata. The keys of
// types begin the lines.
func Check(t *testing.T, types map[string]reflect.Type) {
	t.Helper()
	unlisted := map[string]bool{}
	for name, typ := range types {
		addFields(unlisted, name, typ, nil)
	}
	for version := upgrade.Supported().Newest; version >= 1; version-- {
		file := fmt.Sprintf("testdata/fields-%d.txt", version)
		text, err := os.ReadFile(file)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			t.Fatal(err)
		}
		for line := range strings.Lines(string(text)) {
			field := strings.TrimSpace(line)
			if dropped, ok := strings.CutPrefix(field, "-"); ok {
				if unlisted[dropped] {
					t.Errorf("%s: stored data may have %q with its former meaning; choose another name", file, dropped)
				}
				unlisted[dropped] = true // an earlier file lists it
				continue
			}
			if !unlisted[field] {
				t.Errorf("%s: stored data or older members have %q; keep it, and add another field", file, field)
			}
			delete(unlisted, field)
		}
	}
	if len(unlisted) > 0 {
		t.Errorf("older members do not know these fields; list them for a new cluster version, "+
			"as docs/internals/formats.md says:\n%s", strings.Join(slices.Sorted(maps.Keys(unlisted)), "\n"))
	}
}

// addFields adds a line for each value in t that has no fields. enclosing has the structs around t.
func addFields(lines map[string]bool, path string, t reflect.Type, enclosing []reflect.Type) {
	switch kind := t.Kind(); {
	case kind == reflect.Pointer:
		addFields(lines, path, t.Elem(), enclosing)
	case encodesItself(t):
		lines[path+" custom "+kind.String()] = true
	case (kind == reflect.Slice || kind == reflect.Array) && t.Elem().Kind() == reflect.Uint8:
		lines[path+" bytes"] = true
	case kind == reflect.Slice || kind == reflect.Array:
		addFields(lines, path+"[]", t.Elem(), enclosing)
	case kind == reflect.Map:
		addFields(lines, path+"["+t.Key().Kind().String()+"]", t.Elem(), enclosing)
	case kind == reflect.Struct && !slices.Contains(enclosing, t) && t.NumField() > 0:
		addStruct(lines, path, t, append(enclosing, t))
	default:
		lines[path+" "+kind.String()] = true
	}
}

func addStruct(lines map[string]bool, path string, t reflect.Type, enclosing []reflect.Type) {
	for f := range t.Fields() {
		tag := cmp.Or(f.Tag.Get("page"), f.Tag.Get("cbor"), f.Tag.Get("codec"), f.Tag.Get("json"))
		name, _, _ := strings.Cut(tag, ",")
		switch {
		case name == "-":
		case f.Anonymous && name == "": // its fields are promoted
			addFields(lines, path, f.Type, enclosing)
		case f.IsExported():
			before := len(lines)
			addFields(lines, path+"."+cmp.Or(name, f.Name), f.Type, enclosing)
			if len(lines) == before { // a container, whose elements the caller lists
				lines[path+"."+cmp.Or(name, f.Name)+" container"] = true
			}
		}
	}
}

func encodesItself(t reflect.Type) bool {
	switch reflect.New(t).Interface().(type) {
	case encoding.TextMarshaler, encoding.BinaryMarshaler, json.Marshaler:
		return true
	}
	return false
}
