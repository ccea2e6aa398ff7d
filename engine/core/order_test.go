package core

import (
	"fmt"
	"slices"
	"testing"

	"chainmail/engine/protocol"
)

// TestListsWhatHasJustCome lists copies that the store does not have yet.
func TestListsWhatHasJustCome(t *testing.T) {
	s := newScene(1, func(string) *contents { return nil })
	c := s.cores["a"]
	s.step("a", 0, &PlacementChanged{Placement: s.placement(1, 5, 0, protocol.Stable, "a", "a", "", map[string]int{"": 1})})
	e := protocol.Epoch{Version: 5, Number: 1, Member: "a"}
	var want []string
	for i := range 3000 {
		k := protocol.Key{Type: "t", Name: fmt.Sprintf("k%04d", i*7919%3000)} // a prime, so that the names are mixed
		want = append(want, k.Name)
		c.copies.install(c.copies.slot(k), e, protocol.Stamp{Epoch: e, Seq: 1},
			[]protocol.Page{{Name: "p", Stamp: protocol.Stamp{Epoch: e, Seq: 1}, Sum: protocol.PageSum("p", nil)}})
	}
	slices.Sort(want)
	var got []string
	for after, more := "k0999", true; more; {
		some := c.Copies(protocol.CopyQuery{Index: protocol.ByName, Type: "t", Prefix: "k", After: after, Limit: 100})
		after, more = some.Next, some.More
		for _, x := range some.Copies {
			got = append(got, x.Name)
		}
	}
	if !slices.Equal(got, want[1000:]) {
		t.Errorf("%d names after the first 1000 of %d", len(got), len(want))
	}
}
