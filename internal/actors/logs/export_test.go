package logs

import (
	"reflect"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/test/formats"
)

// PagesOfLongLog returns the state of a key whose log lists full segments with the given total size.
func PagesOfLongLog(field string, bytes int64) map[string][]byte {
	w := newWrite(new(protocol.Execute), nil)
	f := Open(w, field)
	f.BeginGeneration(protocol.Stamp{}, 1e18)
	for ; f.Bytes < bytes; f.Bytes += SegmentBytes {
		f.Next += 2000
		f.Segments.Append(Segment{End: f.Next, Bytes: SegmentBytes, Generation: f.Generation})
	}
	f.head.TailFirst = f.Next
	f.appended = f.Bytes
	if err := f.Save(); err != nil {
		panic(err)
	}
	return w.changed
}

func TestStoredAndSentFieldsAreListed(t *testing.T) {
	formats.Check(t, map[string]reflect.Type{
		"head":    reflect.TypeFor[fieldHead](),
		"sweep":   reflect.TypeFor[sweep](),
		"listing": reflect.TypeFor[listing](),
		"read":    reflect.TypeFor[Request](),
		"chunk":   reflect.TypeFor[Chunk](),
	})
}
