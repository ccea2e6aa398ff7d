package api

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"time"

	"chainmail/topic"
)

func TestTopicEncoderAgreesWithPackageJSON(t *testing.T) {
	events := []TopicEvent{
		{Error: "cannot be shown"},
		{Value: json.RawMessage(`"` + strings.Repeat("x", maxKeptEventBytes) + `"`)},
		{Name: MakeName("ключ"), Value: json.RawMessage("null")},
	}
	for c := range 256 {
		events = append(events, TopicEvent{Name: MakeName(string([]byte{'k', byte(c)})), Value: json.RawMessage(`{"a":1}`)})
	}
	for isBackward, step := range map[bool]uint64{false: 1, true: 0} {
		at := topic.Offsets{0: 17, 3: 0, 12: 1 << 63}
		out := newTopicEncoder(at, isBackward)
		for i, e := range events {
			e.Partition = []int{12, 0, 3}[i%3]
			e.Offset = uint64(i)
			e.Time = time.Unix(int64(i/2), int64(i/2)).UTC()
			at[e.Partition] = e.Offset + step
			data, err := json.Marshal(e)
			got := out.encode(e)
			if want := fmt.Sprintf("id: %s\ndata: %s\n\n", at, data); err != nil || string(got.text) != want {
				t.Fatalf("got %q, want %q (%v)", got.text, want, err)
			}
			if want := fmt.Sprintf("id: %s\nevent: progress\ndata:\n\n", at); string(got.heartbeat) != want {
				t.Fatalf("got the heartbeat %q, want %q", got.heartbeat, want)
			}
		}
	}
}
