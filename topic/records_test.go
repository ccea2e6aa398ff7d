package topic

import (
	"bytes"
	"errors"
	"slices"
	"testing"

	"chainmail/actor"
	"chainmail/engine/protocol"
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

func TestUndecodableSegmentIsNotTakenForDeleted(t *testing.T) {
	_, err := readSegment(&state{Batches: []byte{0x9f}}, readRequest{})
	if own, ok := errors.AsType[*protocol.AppError](err); err == nil || ok && own.Code == protocol.AppCompacted {
		t.Errorf("got %v, want an error that no reader skips", err)
	}
}
