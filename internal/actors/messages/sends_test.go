package messages

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"chainmail/engine/protocol"
)

// A change feed gets a message for each write. If that counted, a restore would keep outcomes without effects.
func TestNewerSendsAreThoseOfHandlers(t *testing.T) {
	stamp := func(seq int) protocol.Stamp {
		return protocol.Stamp{Epoch: protocol.Epoch{Version: 1, Number: 1, Member: "host:1"}, Seq: uint64(seq)}
	}
	var pages []protocol.Page
	for seq, m := range []Message{
		{To: protocol.Key{Name: "saved"}, Method: "pay"},
		{To: protocol.Key{Name: "newer"}, Method: "pay"},
		{To: protocol.Key{Name: "feed"}, Method: "@change"},
		{To: protocol.Key{Name: "self"}, Method: "on-reply", Origin: protocol.Key{Name: "other"}},
	} {
		sent := AppendSent(&protocol.Execute{Next: stamp(seq), Cluster: 1}, Env{}, nil, []Message{m})
		pages = append(pages, protocol.Page{Name: sent[0].Name, Data: sent[0].Data})
	}
	saved := protocol.NewPages(slices.Clone(pages[:1]))
	slices.SortFunc(pages, func(a, b protocol.Page) int { return strings.Compare(a.Name, b.Name) })
	got, want := NewerSends(protocol.NewPages(pages), saved), map[string]bool{stamp(1).String(): true}
	if !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
