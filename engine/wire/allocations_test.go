//go:build !race

// With the race detector, sync.Pool drops some of what it is given.

package wire

import (
	"fmt"
	"testing"

	"chainmail/engine/protocol"
)

// TestAllocations bounds the allocations for a commit of one page that arrives with others: its
// body, its list of pages, the data, and its part of what the messages share.
func TestAllocations(t *testing.T) {
	const n = 64
	var ms []protocol.Message
	for i := range n {
		k := protocol.Key{Type: "kv", Name: fmt.Sprintf("key-%08d", i)}
		ms = append(ms, protocol.Message{From: "m1", To: "m2",
			Body: &protocol.Accept{Key: k, Pages: []protocol.Page{{Name: "value", Data: make([]byte, 256)}}}})
	}
	var b []byte
	if got := testing.AllocsPerRun(100, func() { b = Append(b[:0], ms, 0) }); got > 1 {
		t.Errorf("%.0f allocations to encode %d messages", got, n)
	}
	var out []protocol.Message
	if got := testing.AllocsPerRun(100, func() { out, _ = Parse(out[:0], b, 0) }); len(out) != n || got > 3.4*n {
		t.Errorf("%.0f allocations to decode %d of %d messages", got, len(out), n)
	}
}
