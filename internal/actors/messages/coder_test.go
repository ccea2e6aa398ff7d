package messages

import (
	"encoding/hex"
	"reflect"
	"slices"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/upgrade"
)

// TestFormatsOfVersion1 has the bytes that release 0.1.0 stores and sends. Never change them.
func TestFormatsOfVersion1(t *testing.T) {
	to, from := protocol.Key{Type: "account", Name: "bob"}, protocol.Key{Type: "shop", Name: "eu"}
	m := Message{At: 1, ID: "id", To: to, Method: "pay", Body: []byte{2}, Metadata: "trace", TTL: 3, IsExternal: true,
		ReplyTo: "paid", OnFailure: "undo", Origin: from, Cause: "why", CauseCode: 4, Tag: "tag", Error: "error"}
	outcomes := []Outcome{{ID: "id", AppCode: 5, Text: "declined", Body: []byte{6}}}
	attempts := Attempts{RetryAt: 7, ID: "next", Count: 8, Retries: 9, Running: 10, Suspects: [3]uint64{11, 12, 13},
		Error: "failed"}
	for _, c := range []struct {
		value format
		want  string
	}{
		{&m,
			"0000000000000001026964076163636f756e7403626f6203706179057472616365047061696404756e646f0473686f70" +
				"0265750377687903746167056572726f720403010102"},
		{&batch{Messages: []Message{m}, IsRedelivery: true},
			"010000000000000001026964076163636f756e7403626f6203706179057472616365047061696404756e646f0473686f" +
				"700265750377687903746167056572726f72040301010201"},
		{&fetch{Receiver: to, Ack: "id", Outcomes: outcomes, Version: 14, Continues: true},
			"076163636f756e7403626f6202696401026964086465636c696e65640501060e0100"},
		{&cursor{From: from, Last: "id", Outcomes: outcomes, Next: attempts},
			"0473686f7002657502696401026964086465636c696e65640501060000000000000007000000000000000a0000000000" +
				"00000b000000000000000c000000000000000d00000000000000080000000000000009046e657874066661696c6564"},
		{&Reminder{Planned: 15, Every: 16, Cron: "@daily", Zone: "UTC", Method: "tick", Body: []byte{17},
			attempts: attempts},
			"000000000000000f000000000000000f1006406461696c7903555443047469636b011100000000000000070000000000" +
				"00000a000000000000000b000000000000000c000000000000000d00000000000000080000000000000009046e657874" +
				"066661696c6564"},
		{&controlBody{Op: opDiscardQueue, ID: "id", Peer: peer{to}, Version: 18},
			"05026964076163636f756e7403626f6212"},
		{&stepRequest{peer{from}, "token"},
			"0473686f7002657505746f6b656e"},
	} {
		if got := hex.EncodeToString(encode(c.value)); got != c.want {
			t.Errorf("%T: got %s, want %s", c.value, got, c.want)
			continue
		}
		data := encode(c.value)
		empty := func() format { return reflect.New(reflect.TypeOf(c.value).Elem()).Interface().(format) }
		if got := empty(); !decode(data, got) || !reflect.DeepEqual(got, c.value) {
			t.Errorf("got %+v, want %+v", got, c.value)
		}
		for n := range data {
			if decode(data[:n], empty()) {
				t.Errorf("%T: got a value from %d of %d bytes, want an error", c.value, n, len(data))
			}
		}
	}
}

func TestCrashOfVersion1IsRecognized(t *testing.T) {
	m := Message{CauseCode: 101, Cause: "pay of account/bob did not finish in 3 attempts; " +
		"the process ended or the key moved during the last one"}
	if !m.HasCrashed() {
		t.Errorf("got no crash in %+v, want one", m)
	}
}

// note is a format with a field that the next cluster version adds.
type note struct{ Text, Added string }

var nextVersion = upgrade.Supported().Newest + 1

func (n *note) code(c *coder) {
	c.text(&n.Text)
	c.since(nextVersion, func() { c.text(&n.Added) })
}

type notes struct{ All []note }

func (n *notes) code(c *coder) { repeated(c, &n.All, 3) }

func TestLaterFieldsFollowOlderOnes(t *testing.T) {
	without := notes{[]note{{Text: "a"}, {Text: "b"}, {Text: "c"}}}
	with := notes{[]note{{"a", "x"}, {Text: "b"}, {"c", "z"}}}
	older := encode(&without)

	released := upgrade.Features
	defer func() { upgrade.Features = released }()
	upgrade.Features = append(slices.Clip(released), "a field for this test")
	if got := encode(&without); !slices.Equal(got, older) {
		t.Errorf("with zero fields: got %x, want the older format %x", got, older)
	}
	if got := encodeFor(&with, nextVersion-1); !slices.Equal(got, older) {
		t.Errorf("before the upgrade is final: got %x, want the older format %x", got, older)
	}
	newer := encode(&with)
	for data, want := range map[string]notes{string(older): without, string(newer): with} {
		if got := new(notes); !decode([]byte(data), got) || !reflect.DeepEqual(*got, want) {
			t.Errorf("%x: got %+v, want %+v", data, got, want)
		}
	}

	upgrade.Features = released
	if got := new(notes); decode(newer, got) {
		t.Errorf("an older binary got %+v from the newer format, want an error", got)
	}
}
