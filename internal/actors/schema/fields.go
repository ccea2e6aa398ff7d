package schema

import (
	"reflect"
	"strings"
	"sync"
)

var structFields sync.Map // of reflect.Type to []field

// FieldFor returns the field of the struct t into which encoding/json decodes a member of an object: its
// name in JSON, and its type. The type is nil if there is none.
func FieldFor(t reflect.Type, member string) (name string, _ reflect.Type) {
	cached, ok := structFields.Load(t)
	if !ok {
		cached = fieldsOf(t)
		structFields.Store(t, cached)
	}
	fields := cached.([]field)
	for i := range fields {
		if fields[i].name == member {
			return member, fields[i].Type
		}
	}
	for i := range fields {
		if strings.EqualFold(fields[i].name, member) {
			return fields[i].name, fields[i].Type
		}
	}
	return member, nil
}
