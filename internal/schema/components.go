package schema

import (
	"fmt"
	"reflect"
	"regexp"
)

// Components collects the schemas of named types, so that the schemas of one OpenAPI document can
// share them by reference.
type Components struct {
	Schemas map[string]*Schema // by name
	path    string
	names   map[reflect.Type]string
}

// NewComponents returns an empty set of shared schemas for an OpenAPI document. path is the prefix
// of references to them, for example #/components/schemas/.
func NewComponents(path string) *Components {
	return &Components{map[string]*Schema{}, path, map[reflect.Type]string{}}
}

// Of returns the schema of a type. A named struct, slice, array or map type without a custom JSON
// encoding becomes a component, and Of returns a reference to it.
func (c *Components) Of(t reflect.Type) *Schema {
	if t.Kind() == reflect.Pointer {
		s := c.Of(t.Elem())
		s.null = true
		return s
	}
	composite := false
	switch t.Kind() {
	case reflect.Struct, reflect.Slice, reflect.Array, reflect.Map:
		composite = customSchema(t) == nil
	}
	if !composite || t.Name() == "" {
		s := plain(t, c.Of)
		s.null = composite && (t.Kind() == reflect.Slice || t.Kind() == reflect.Map)
		return s
	}
	name, found := c.names[t]
	if !found {
		name = c.unusedName(t)
		c.names[t] = name
		c.Schemas[name] = &Schema{} // reserve the name before recursing
		c.Schemas[name] = plain(t, c.Of)
		c.Schemas[name].null = t.Kind() == reflect.Slice || t.Kind() == reflect.Map
	}
	return &Schema{Ref: c.path + name}
}

// invalidNameChars matches the characters that are not allowed in the name of an OpenAPI component.
// They occur in the names of generic types.
var invalidNameChars = regexp.MustCompile(`[^A-Za-z0-9._-]+`)

// unusedName returns an unused component name for t. It appends a number if necessary, because types
// from different packages may have the same name.
func (c *Components) unusedName(t reflect.Type) string {
	base := invalidNameChars.ReplaceAllString(t.Name(), "_")
	name := base
	for n := 2; c.Schemas[name] != nil; n++ {
		name = fmt.Sprint(base, n)
	}
	return name
}
