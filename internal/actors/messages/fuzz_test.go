package messages

import (
	"bytes"
	"testing"

	"chainmail/engine/protocol"
)

// FuzzFormats decodes arbitrary bytes as each format. What decodes must survive another round trip.
func FuzzFormats(f *testing.F) {
	m := Message{At: 1, ID: "id", To: protocol.Key{Type: "account", Name: "bob"}, Method: "deposit", Body: []byte{1}}
	outcomes := []Outcome{{ID: "id", AppCode: 1, Text: "declined"}}
	for _, v := range []format{&m, &batch{Messages: []Message{m, m}}, &fetch{Receiver: m.To, Outcomes: outcomes},
		&cursor{From: m.To, Outcomes: outcomes, Next: Attempts{ID: "id", Count: 2}},
		&controlBody{Op: opRetry, ID: "id"}} {
		f.Add(encode(v))
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		formats := func() []format {
			return []format{new(Message), new(batch), new(fetch), new(cursor),
				new(controlBody), new(Outcome), new(stepRequest), new(peer)}
		}
		again := formats()
		for i, v := range formats() {
			if !decode(data, v) {
				continue
			}
			if first := encode(v); !decode(first, again[i]) || !bytes.Equal(encode(again[i]), first) {
				t.Errorf("%T: got %+v after a round trip of %+v", v, again[i], v)
			}
		}
	})
}
