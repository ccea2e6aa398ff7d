package calls

import (
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/changes"
	"chainmail/internal/raw"
)

// Members and clients of 0.1.0 send and expect these bytes.
func TestBodiesHaveTheBytesOfTheReleases(t *testing.T) {
	list := ListQuery{Index: "i", From: "a", To: "b", After: "c", Limit: 300, Direction: protocol.Backward}
	page := raw.ListPage{Items: []raw.Item{{Key: "k", Stamp: "s", Pages: map[string][]byte{"p": {7}}}}, More: true}
	for name, x := range map[string]struct {
		got  []byte
		want string
	}{
		"list query":    {list.call().Body, "\x01a\x01b\x01c\xac\x02\x01\x00"},
		"list page":     {AppendPage(nil, page), "\x01\x01k\x01s\x01\x01p\x01\x07"},
		"changes query": {changesCall(protocol.Key{}, "m", changes.Cursor{Log: 1, Seq: 2}).Body, "\x01m\x01\x02"},
		"metadata":      {AppendMetadata(nil, map[string]string{"b": "2", "a": "1"}), "\x01a\x011\x01b\x012"},
	} {
		if string(x.got) != x.want {
			t.Errorf("%s: got %q, want %q", name, x.got, x.want)
		}
	}
}
