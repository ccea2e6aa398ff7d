package host

import (
	"reflect"
	"testing"

	"chainmail/engine/protocol"
)

func TestErasurePageKeepsItsFormat(t *testing.T) {
	const encoded = "\x00\x00\x00\x00\x00\x00\x01\x02\x01\x04feed\x013"
	want := erasure{cutoff: 258, hasRecords: true, partitions: []protocol.Key{{Type: "feed", Name: "3"}}}
	if got := string(want.encode()); got != encoded {
		t.Errorf("got %q, want %q", got, encoded)
	}
	if got, err := parseErasure([]byte(encoded)); !reflect.DeepEqual(got, want) || err != nil {
		t.Errorf("got %v and %v, want %v", got, err, want)
	}
	want.wakeAt = 7
	waiting := want.changes(protocol.Pages{})[0]
	if waiting.Name != "@msg/erasure" || string(waiting.Data) != "\x00\x00\x00\x00\x00\x00\x00\x07"+encoded {
		t.Errorf("got %q in page %s, want the time and then the erasure", waiting.Data, waiting.Name)
	}
	for _, n := range []int{1, 8, 10, len(encoded) - 1} {
		if got, err := parseErasure([]byte(encoded[:n])); err == nil {
			t.Errorf("%d bytes: got %v, want an error", n, got)
		}
	}
}
