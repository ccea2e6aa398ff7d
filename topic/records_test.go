package topic

import (
	"bytes"
	"slices"
	"testing"

	"chainmail/actor"
)

func TestRecordsAreCountedBeforeDecoding(t *testing.T) {
	for _, count := range []int{1, 24, 256, maxDeliveryEvents - 1, maxDeliveryEvents, maxDeliveryEvents + 1} {
		definite, err := actor.CBOR.Marshal(make([]Record[bool], count))
		if err != nil {
			t.Fatal(err)
		}
		if got, want := maxRecordsIn(definite) > maxDeliveryEvents, count > maxDeliveryEvents; got != want {
			t.Errorf("%d records: got too many: %t, want %t", count, got, want)
		}
		indefinite := slices.Concat([]byte{0x9f}, bytes.Repeat([]byte{0xf6}, count), []byte{0xff})
		if got := maxRecordsIn(indefinite); got < count {
			t.Errorf("%d records without a count: got at most %d", count, got)
		}
	}
}
