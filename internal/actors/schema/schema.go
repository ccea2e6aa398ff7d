// Package schema describes the JSON form of Go types, as package encoding/json reads and writes it:
// as JSON Schema for programs, and on one line for people. It also parses the tags of fields, for JSON and CBOR.
package schema

import (
	"cmp"
	"encoding"
	"encoding/json"
	"encoding/json/jsontext"
	jsonv2 "encoding/json/v2"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/proto"
)

// Schema is a JSON Schema, draft 2020-12. The zero value allows everything.
type Schema struct {
	Ref         string             `json:"$ref,omitempty"`
	Type        string             `json:"type,omitempty"`
	Format      string             `json:"format,omitempty"`
	Encoding    string             `json:"contentEncoding,omitempty"`
	Description string             `json:"description,omitempty"`
	Properties  Properties         `json:"properties,omitempty"`
	Required    []string           `json:"required,omitempty"` // the properties that encoding/json always writes
	Enum        []int              `json:"enum,omitempty"`
	Others      *Schema            `json:"additionalProperties,omitempty"` // the values of a map
	Items       *Schema            `json:"items,omitempty"`
	Defs        map[string]*Schema `json:"$defs,omitempty"` // recursive types, by name

	null bool // null is allowed, too; only Components sets it
}

// MarshalJSON writes the schema. In JSON Schema, null is a type of its own.
func (s Schema) MarshalJSON() ([]byte, error) {
	type plain Schema
	switch {
	case s.null && s.Ref != "":
		return json.Marshal(map[string][]Schema{"anyOf": {{Ref: s.Ref}, {Type: "null"}}})
	case s.null && s.Type != "":
		return json.Marshal(struct {
			Type []string `json:"type"`
			plain
		}{[]string{s.Type, "null"}, plain(s)})
	}
	return json.Marshal(plain(s))
}

// Replace gives the named property, which must exist, another schema.
func (s *Schema) Replace(property string, with *Schema) {
	i := slices.IndexFunc(s.Properties, func(p Property) bool { return p.Name == property })
	s.Properties[i].Schema = with
}

// Properties are the fields of an object, in the order of the Go type.
type Properties []Property

// Property is one field of an object.
type Property struct {
	Name   string
	Schema *Schema
}

// MarshalJSONTo writes the properties as an object, in their order.
func (p Properties) MarshalJSONTo(e *jsontext.Encoder) error {
	err := e.WriteToken(jsontext.BeginObject)
	for _, x := range p {
		err = cmp.Or(err, e.WriteToken(jsontext.String(x.Name)), jsonv2.MarshalEncode(e, x.Schema))
	}
	return cmp.Or(err, e.WriteToken(jsontext.EndObject))
}

const defs = "#/$defs/"

// Of returns the JSON Schema of a Go type, as encoding/json encodes it.
func Of(t reflect.Type) *Schema {
	w := walk{inside: map[reflect.Type]bool{}, defs: map[string]*Schema{}}
	s := w.of(t)
	if len(w.defs) > 0 {
		s.Defs = w.defs
	}
	return s
}

// walk is the traversal of a Go type that builds its JSON Schema. It detects recursive types and
// collects their definitions.
type walk struct {
	inside map[reflect.Type]bool // enclosing named types; true if the type is recursive
	defs   map[string]*Schema
}

// of returns the schema of a type, or a reference to it if the type is recursive.
func (w walk) of(t reflect.Type) *Schema {
	if t.Name() == "" {
		return plain(t, w.of)
	}
	ref := &Schema{Ref: defs + t.Name()}
	if _, found := w.inside[t]; found {
		w.inside[t] = true
		return ref
	}
	w.inside[t] = false
	s := plain(t, w.of)
	recursive := w.inside[t]
	delete(w.inside, t)
	if !recursive {
		return s
	}
	w.defs[t.Name()] = s
	return ref
}

// plain returns the JSON Schema of t inline, never as a $ref. It gets the schemas of elements and
// fields from the given function.
func plain(t reflect.Type, of func(reflect.Type) *Schema) *Schema {
	if s := customSchema(t); s != nil {
		return s
	}
	switch t.Kind() {
	case reflect.Pointer:
		return of(t.Elem())
	case reflect.Bool:
		return &Schema{Type: "boolean"}
	case reflect.String:
		return &Schema{Type: "string"}
	case reflect.Float32:
		return &Schema{Type: "number", Format: "float"}
	case reflect.Float64:
		return &Schema{Type: "number", Format: "double"}
	case reflect.Int8, reflect.Int16, reflect.Int32, reflect.Uint8, reflect.Uint16:
		return &Schema{Type: "integer", Format: "int32"}
	case reflect.Interface:
		return &Schema{}
	case reflect.Slice, reflect.Array:
		if t.Kind() == reflect.Slice && t.Elem().Kind() == reflect.Uint8 {
			return &Schema{Type: "string", Encoding: "base64"}
		}
		return &Schema{Type: "array", Items: of(t.Elem())}
	case reflect.Map:
		return &Schema{Type: "object", Others: of(t.Elem())}
	case reflect.Struct:
		s := &Schema{Type: "object"}
		for _, f := range JSONEncoder.StructOf(t).Fields {
			x := of(f.Type)
			if f.isQuoted() {
				x = &Schema{Type: "string", null: x.null}
			}
			// With omitempty or omitzero, a nil value is left out and not written as null.
			x.null = x.null && !f.Tag.IsOmissible()
			s.Properties = append(s.Properties, Property{f.Name, x})
			if !f.Tag.IsOmissible() && !f.isBehindPointer {
				s.Required = append(s.Required, f.Name)
			}
		}
		return s
	}
	// This includes uint64. Many generators do not know that format, and would choose 32 bits.
	return &Schema{Type: "integer", Format: "int64"}
}

// customSchema returns the schema of a type that has a custom JSON encoding, or nil for other types.
func customSchema(t reflect.Type) *Schema {
	is := func(i reflect.Type) bool {
		return t.Kind() != reflect.Pointer && (t.Implements(i) || reflect.PointerTo(t).Implements(i))
	}
	switch {
	case t == reflect.TypeFor[time.Time]():
		return &Schema{Type: "string", Format: "date-time"}
	case t == reflect.TypeFor[json.RawMessage]():
		return &Schema{}
	case t == reflect.TypeFor[json.Number]():
		return &Schema{Type: "number"}
	case is(reflect.TypeFor[proto.Message]()):
		return &Schema{Type: "object", Description: "protobuf message " + t.String()}
	case is(reflect.TypeFor[json.Marshaler]()), is(reflect.TypeFor[jsonv2.MarshalerTo]()):
		return &Schema{Description: "JSON of " + t.String()}
	case is(reflect.TypeFor[encoding.TextMarshaler]()), is(reflect.TypeFor[encoding.TextAppender]()):
		return &Schema{Type: "string"}
	}
	return nil
}

// isQuoted reports whether the option string has an effect on f. It has none on objects, lists, and custom encodings.
func (f Field) isQuoted() bool {
	t := Deref(f.Type)
	isScalar := t.Kind() <= reflect.Float64 || t.Kind() == reflect.String
	return f.Tag.Has("string") && (isScalar && customSchema(t) == nil || t == reflect.TypeFor[json.Number]())
}

// Explain rewrites an error of encoding/json about a type mismatch, a time or an unknown field without
// Go terms. The result says what is wrong, and what the JSON for type t should look like. Other errors
// are returned unchanged.
func Explain(err error, t reflect.Type) error {
	write := Of(t).String()
	if write == "-" {
		write = "{}"
	}
	return Suggest(err, write)
}

// Suggest is like Explain, but takes the text that shows what to write.
func Suggest(err error, write string) error {
	if notTime, ok := errors.AsType[*time.ParseError](err); ok {
		what := fmt.Sprintf(`%.40q is not a time such as "2024-12-31T23:59:00Z"`, notTime.Value)
		return errors.New(strings.Replace(err.Error(), notTime.Error(), what, 1))
	}
	var mismatch *json.UnmarshalTypeError
	what, unknown := strings.CutPrefix(err.Error(), "json: ")
	switch {
	case errors.As(err, &mismatch):
		what = "a " + mismatch.Value + " does not fit"
		if strings.ContainsAny(what[2:3], "ao") {
			what = "an" + what[1:]
		}
		if mismatch.Field != "" {
			what += fmt.Sprintf(" %q", mismatch.Field)
		}
	case !unknown || !strings.HasPrefix(what, "unknown field"):
		return err
	}
	return fmt.Errorf("%s; write %s", what, write)
}

// String returns the schema on one line, for example {"pieces": integer, "notes": [string]}. An
// object without fields is "-".
func (s *Schema) String() string {
	text := s.text()
	for _, name := range slices.Sorted(maps.Keys(s.Defs)) {
		text += fmt.Sprintf("; %s: %s", name, s.Defs[name].text())
	}
	return text
}

func (s *Schema) text() string {
	switch {
	case s.Ref != "":
		return strings.TrimPrefix(s.Ref, defs)
	case s.Description != "":
		return s.Description
	case s.Others != nil:
		return "{string: " + s.Others.text() + "}"
	case s.Items != nil:
		return "[" + s.Items.text() + "]"
	case s.Type == "object" && len(s.Properties) > 0:
		var parts []string
		for _, p := range s.Properties {
			parts = append(parts, fmt.Sprintf("%q: %s", p.Name, p.Schema.text()))
		}
		return "{" + strings.Join(parts, ", ") + "}"
	case s.Type == "object":
		return "-"
	case s.Type == "":
		return "any"
	case s.Type == "string" && s.Format+s.Encoding != "":
		return s.Format + s.Encoding
	}
	return s.Type
}
