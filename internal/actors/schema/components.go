package schema

import (
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
)

// Components collects the schemas of named types, so that the schemas of one OpenAPI document can
// share them by reference.
type Components struct {
	Schemas     map[string]*Schema // by name
	path        string
	unqualified []string
	names       map[reflect.Type]string
}

// NewComponents returns an empty set of shared schemas for an OpenAPI document. path is the prefix
// of references to them, for example #/components/schemas/. Names begin with that of their Go package,
// except for package main and the packages with the import paths in unqualified.
func NewComponents(path string, unqualified ...string) *Components {
	return &Components{map[string]*Schema{}, path, append(unqualified, "main"), map[reflect.Type]string{}}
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
		// encoding/json writes a nil slice or map as null.
		s.null = composite && (t.Kind() == reflect.Slice || t.Kind() == reflect.Map)
		return s
	}
	name, found := c.names[t]
	if !found {
		name = c.unusedName(c.nameOf(t))
		c.names[t] = name
		c.Schemas[name] = &Schema{} // reserve the name before recursing
		c.Schemas[name] = plain(t, c.Of)
		c.Schemas[name].null = t.Kind() == reflect.Slice || t.Kind() == reflect.Map
	}
	return &Schema{Ref: c.path + name}
}

// Inline returns a new schema of t that is not a reference, so that the caller may change it.
func (c *Components) Inline(t reflect.Type) *Schema { return plain(t, c.Of) }

// Add makes s a component whose name is made of the given words, and returns a reference to it.
// Adding the same schema again returns the same reference.
func (c *Components) Add(words string, s *Schema) *Schema {
	name := pascalCase(words)
	if !reflect.DeepEqual(c.Schemas[name], s) {
		name = c.unusedName(name)
		c.Schemas[name] = s
	}
	return &Schema{Ref: c.path + name}
}

var (
	// qualifier matches the import path and the dot before the name of a type argument.
	qualifier = regexp.MustCompile(`[\w.~%/-]+\.`)
	// typeOperators spells out the punctuation in the name of a generic type.
	typeOperators = strings.NewReplacer("[]", " list of ", "[", " of ", ",", " and ")
	word          = regexp.MustCompile(`[A-Za-z0-9]+`)
)

// nameOf returns the preferred name of t, such as WorkflowOutcomeOfTicket for
// workflow.outcome[main.Ticket].
func (c *Components) nameOf(t reflect.Type) string {
	// json.RawMessage is an alias, and generated clients have its name.
	name := strings.ReplaceAll(t.Name(), "encoding/json/jsontext.Value", "RawMessage")
	name = pascalCase(typeOperators.Replace(qualifier.ReplaceAllString(name, "")))
	pkg, _, _ := strings.Cut(t.String(), ".")
	if pkg == "main" {
		pkg = "app"
	}
	isClear := slices.Contains(c.unqualified, t.PkgPath()) || strings.HasPrefix(name, pascalCase(pkg))
	if isClear && name != "" && c.Schemas[name] == nil {
		return name
	}
	return pascalCase(pkg) + name
}

// pascalCase joins the words in text. It drops what the name of a component must not contain.
func pascalCase(text string) (name string) {
	for _, w := range word.FindAllString(text, -1) {
		name += strings.ToUpper(w[:1]) + w[1:]
	}
	return name
}

// unusedName appends a number to base if necessary. Even packages may have the same name.
func (c *Components) unusedName(base string) string {
	name := base
	for n := 2; c.Schemas[name] != nil; n++ {
		name = fmt.Sprint(base, n)
	}
	return name
}
