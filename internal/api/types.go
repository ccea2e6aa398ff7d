package api

import (
	"context"
	"maps"
	"net/http"
	"slices"

	"chainmail/internal/actors/host"
	"chainmail/internal/actors/schema"
)

// TypeMethod describes a method of an actor type, with the JSON schemas of its message and its
// answer.
type TypeMethod struct {
	Type    string `json:"type"`
	Method  string `json:"method"`
	Reads   bool   `json:"reads"`   // the method is read-only
	Takes   string `json:"takes"`   // human-readable summary of Message
	Returns string `json:"returns"` // human-readable summary of Answer
	Message any    `json:"message"` // JSON Schema
	Answer  any    `json:"answer"`  // JSON Schema
}

// Signatures returns the methods of the given actor types and of the built-in kv and counter,
// keyed by type and sorted by name. The built-in ones have only signatures, and no handlers.
// Private methods are omitted.
func Signatures(types []*host.Type) map[string][]*host.Method {
	out := map[string][]*host.Method{}
	for typ, all := range methods {
		for _, name := range slices.Sorted(maps.Keys(all)) {
			m := all[name]
			out[typ] = append(out[typ], &host.Method{Name: name, ReadOnly: m.reads, Message: m.message, Answer: m.answer})
		}
	}
	for _, t := range types {
		out[t.Name] = slices.DeleteFunc(t.Methods(), func(m *host.Method) bool { return m.IsPrivate })
	}
	return out
}

// TypeMethods describes the methods of the given actor types and of the built-in kv and counter,
// with their JSON schemas. The result is sorted by type and name.
func TypeMethods(types []*host.Type) (out []TypeMethod) {
	all := Signatures(types)
	for _, typ := range slices.Sorted(maps.Keys(all)) {
		for _, s := range all[typ] {
			message, answer := schema.Of(s.Message), schema.Of(s.Answer)
			out = append(out, TypeMethod{typ, s.Name, s.ReadOnly, message.String(), answer.String(), message, answer})
		}
	}
	return out
}

func (h *actorHandlers) typeMethods(_ context.Context, _ *http.Request, _ NoBody) ([]TypeMethod, error) {
	return TypeMethods(h.types.customTypes()), nil
}
