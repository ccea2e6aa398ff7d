package topic

import (
	"reflect"
	"testing"

	"chainmail/internal/actors/logs"
	"chainmail/internal/test/formats"
)

func TestStoredAndSentFieldsAreListed(t *testing.T) {
	formats.Check(t, map[string]reflect.Type{
		"partition":    reflect.TypeFor[state](),
		"segment":      reflect.TypeFor[logs.Segment](),
		"batch":        reflect.TypeFor[batch](),
		"subscription": reflect.TypeFor[subscription](),
		"change":       reflect.TypeFor[Record[rawChange]](),
		"erasures":     reflect.TypeFor[logs.Erasures](),
		"read":         reflect.TypeFor[annotatedRead](),
		"chunk":        reflect.TypeFor[chunk](),
		"subscribe":    reflect.TypeFor[subscribeRequest](),
		"description":  reflect.TypeFor[PartitionInfo](),
	})
}
