package changes

import (
	"testing"

	"chainmail/engine/protocol"
)

// Members and clients of 0.1.0 send and expect these bytes.
func TestChangeHasTheBytesOfTheReleases(t *testing.T) {
	c := &protocol.Committed{
		Key:      protocol.Key{Name: "k"},
		Stamp:    protocol.Stamp{Epoch: protocol.Epoch{Version: 1, Number: 2, Member: "m"}, Seq: 3},
		Pages:    []protocol.Page{{Name: "p", Data: []byte{7}}},
		HasPages: true,
	}
	if got, want := string(encode(c)), "\x01k\x01\x02\x03\x01m\x01\x01\x01p\x01\x07"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
