package store

import (
	"reflect"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/test/formats"
)

func TestStoredFieldsAreListed(t *testing.T) {
	formats.Check(t, map[string]reflect.Type{
		"identity":  reflect.TypeFor[Identity](),
		"placement": reflect.TypeFor[protocol.Placement](),
	})
}
