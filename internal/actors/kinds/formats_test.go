package kinds

import (
	"testing"

	"chainmail/engine/protocol"
)

// Members and clients of 0.1.0 send and expect these bytes.
func TestBodiesHaveTheBytesOfTheReleases(t *testing.T) {
	stamp := protocol.Stamp{Epoch: protocol.Epoch{Version: 1, Number: 2, Member: "m"}, Seq: 3}
	state := protocol.NewPages([]protocol.Page{{Name: "v", Data: []byte("x"), Stamp: stamp}})
	pages := map[string][]byte{"b": {2}, "a": {1}}
	for name, x := range map[string]struct {
		got  []byte
		want string
	}{
		"compare-and-swap": {AppendCAS(nil, "s", []byte("x")), "\x01sx"},
		"value":            {AppendValue(nil, stamp, []byte("x")), "\x071.2.3@mx"},
		"restore":          {AppendRestore(nil, pages, RestoreOptions{Overwrite: true}), "\x01\x00\x01a\x01\x01\x01b\x01\x02"},
		"restored":         {[]byte{byte(Written), byte(Same), byte(Kept), byte(Skipped)}, "\x01\x02\x03\x04"},
		"token":            {TokenChange(300).Data, "\xac\x02"},
		"watched state":    {RunWatch(&protocol.Execute{State: state}).Body[etagBytes:], "\x01v\x01x"},
	} {
		if string(x.got) != x.want {
			t.Errorf("%s: got %q, want %q", name, x.got, x.want)
		}
	}
}

func TestDamagedAnswerIsAnError(t *testing.T) {
	for _, b := range [][]byte{nil, {7}, {1, 1}} {
		if got, err := ParseBool(b); err == nil {
			t.Errorf("ParseBool(%v): got %t, want an error", b, got)
		}
		if got, err := ParseRestored(b); err == nil {
			t.Errorf("ParseRestored(%v): got %d, want an error", b, got)
		}
	}
	if got, err := ValueIn(map[string][]byte{"other": nil}); err == nil {
		t.Errorf("got the value %q without its page, want an error", got)
	}
}
