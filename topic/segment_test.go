package topic

import (
	"bytes"
	"testing"
	"time"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/codec"
	"chainmail/internal/actors/logs"
)

// A client of 0.6.1 sends a plain readRequest, and cannot decode an annotation.
func TestSegmentSendsAnnotationsOnlyOnRequest(t *testing.T) {
	records := []Record[any]{{Value: time.Date(2027, 4, 1, 0, 0, 0, 0, time.FixedZone("CEST", 7200))}}
	annotated, _ := codec.MarshalMessage(codec.CBOR, &records)
	plain, _ := actor.CBOR.Marshal(&records)
	if bytes.Equal(annotated, plain) {
		t.Fatal("got no annotation for a time in a zone")
	}
	segment, _ := actor.CBOR.Marshal([]batch{{Count: 1, Records: annotated}})
	page, _ := actor.CBOR.Marshal(segment)
	for q, want := range map[any][]byte{readRequest{}: plain, annotatedRead{KeepsAnnotations: true}: annotated} {
		e := &protocol.Execute{Request: protocol.Request{Method: logs.TopicReadMethod}, Delivery: new(protocol.Delivery)}
		e.Body, _ = actor.CBOR.Marshal(q)
		e.State = protocol.PagesFrom(map[string][]byte{"Batches": page})
		x, err := logs.RunSegment(e, nil, nil)
		if err != nil {
			t.Fatal(err)
		}
		var got chunk
		err = actor.CBOR.Unmarshal(x.Body, &got)
		if err != nil || len(got.Batches) != 1 || !bytes.Equal(got.Batches[0].Records, want) {
			t.Errorf("%+v: got %+v, %v, want one batch with %q", q, got, err, want)
		}
	}
}
