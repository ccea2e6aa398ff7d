package workflow

import (
	"encoding/json"
	"reflect"
	"testing"
)

type boxed[T any] struct{}

// The names are part of stored checksums, so a replay would pause if a version of Go changed one.
func TestTypeNamesAreThoseOfTheReleases(t *testing.T) {
	for typ, want := range map[reflect.Type]string{
		reflect.TypeFor[json.RawMessage]():        "RawMessage",
		reflect.TypeFor[*json.RawMessage]():       "RawMessage",
		reflect.TypeFor[json.Number]():            "Number",
		reflect.TypeFor[boxed[json.RawMessage]](): "boxed[encoding/json.RawMessage]",
	} {
		if got := typeName(typ); got != want {
			t.Errorf("%v: got %q, want %q", typ, got, want)
		}
	}
}
