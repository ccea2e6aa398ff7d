package kinds

import (
	"maps"
	"slices"
	"strings"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/messages"
)

// A change feed gets a message for each write. If that counted, a restore would keep outcomes without effects.
func TestNewerSendsAreThoseOfHandlers(t *testing.T) {
	stamp := func(seq int) protocol.Stamp {
		return protocol.Stamp{Epoch: protocol.Epoch{Version: 1, Number: 1, Member: "host:1"}, Seq: uint64(seq)}
	}
	var pages []protocol.Page
	for seq, m := range []messages.Message{
		{To: protocol.Key{Name: "saved"}, Method: "pay"},
		{To: protocol.Key{Name: "newer"}, Method: "pay"},
		{To: protocol.Key{Name: "feed"}, Method: "@change"},
		{To: protocol.Key{Name: "self"}, Method: "on-reply", Origin: protocol.Key{Name: "other"}},
	} {
		sent := messages.AppendSent(&protocol.Execute{Next: stamp(seq), Cluster: 1}, messages.Env{}, nil, []messages.Message{m})
		pages = append(pages, protocol.Page{Name: sent[0].Name, Data: sent[0].Data})
	}
	saved := protocol.NewPages(slices.Clone(pages[:1]))
	slices.SortFunc(pages, func(a, b protocol.Page) int { return strings.Compare(a.Name, b.Name) })
	got, want := newerSends(protocol.NewPages(pages), saved), map[protocol.Stamp]bool{stamp(1): true}
	if !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}
