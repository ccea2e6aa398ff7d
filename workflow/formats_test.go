package workflow

import (
	"reflect"
	"testing"

	"chainmail/internal/test/formats"
)

func TestStoredAndSentFieldsAreListed(t *testing.T) {
	formats.Check(t, map[string]reflect.Type{
		"run":            reflect.TypeFor[state](),
		"step":           reflect.TypeFor[step](),
		"signal":         reflect.TypeFor[storedSignal](),
		"signal-answer":  reflect.TypeFor[answer](),
		"parent":         reflect.TypeFor[sender](),
		"limit":          reflect.TypeFor[semaphore](),
		"usage":          reflect.TypeFor[Usage](),
		"history":        reflect.TypeFor[History](),
		"receipt":        reflect.TypeFor[Receipt](),
		"outcome":        reflect.TypeFor[outcome[string]](),
		"update-outcome": reflect.TypeFor[delivery[string]](),
	})
}
