package topic

import (
	"testing"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/logs"
)

// FuzzSegment reads arbitrary bytes as a segment of a change feed. No event may precede the offset.
func FuzzSegment(f *testing.F) {
	feed := NewCounterFeed("feed", Options{})
	records := feed.d.changeMessage("k", "1.1.1@m", map[string][]byte{"n": {1}}).Body
	segment, _ := actor.CBOR.Marshal([]batch{{Offset: 4, Count: 1, Records: records}, {Offset: 5, Count: 1, Records: records}})
	f.Add(segment, uint64(5))
	f.Fuzz(func(t *testing.T, data []byte, offset uint64) {
		e := &protocol.Execute{Request: protocol.Request{Method: logs.TopicReadMethod}, Delivery: new(protocol.Delivery)}
		e.Body, _ = actor.CBOR.Marshal(readRequest{Offset: offset})
		page, _ := actor.CBOR.Marshal(data)
		e.State = protocol.PagesFrom(map[string][]byte{"Batches": page})
		var c chunk
		if x, err := logs.RunSegment(e, nil, nil); err == nil {
			actor.CBOR.Unmarshal(x.Body, &c)
		}
		r := reader{definition: feed.d, decode: feed.decode}
		for e, err := range r.events(0, convertBatches[logs.Batch](c.Batches), offset, noEnd) {
			if err == nil && e.Offset < offset {
				t.Errorf("got offset %d, want at least %d", e.Offset, offset)
			}
		}
	})
}
