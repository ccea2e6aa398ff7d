package core

import (
	"slices"
	"testing"

	"chainmail/engine/protocol"
)

// TestLeaderTells checks that the log's leader tells the other members once of each stage of a
// change, of each member that is marked down, and of the first use of a key with one replica. It
// tells them nothing else.
func TestLeaderTells(t *testing.T) {
	s := newScene(3, func(string) *contents { return nil })
	told := func(v *protocol.Placement, lead bool) (out []string) {
		s.queue = nil
		s.step("a", 0, &PlacementChanged{Placement: v, Lead: lead})
		for _, m := range s.queue {
			if b, ok := m.Body.(*protocol.NewPlacement); ok && b.Placement == v {
				out = append(out, m.To)
			}
		}
		return out
	}
	first := s.placement(2, 2, 2, protocol.Copy, "ab", "abc", "c", nil)
	unused := s.placement(8, 4, 4, protocol.Stable, "abc", "abc", "c", nil)
	unused.NoSingles = true
	for _, x := range []struct {
		placement *protocol.Placement
		lead      bool
		want      []string
	}{
		{s.placement(1, 1, 1, protocol.Stable, "ab", "ab", "c", nil), true, nil}, // the first that a learns
		{first, true, []string{"b"}}, // c is down
		{first, true, nil},
		{s.placement(3, 2, 2, protocol.Copy, "ab", "abc", "c", nil), true, nil}, // a report changes nothing
		{s.placement(4, 3, 2, protocol.Switch, "ab", "abc", "", nil), false, nil},
		{s.placement(5, 4, 4, protocol.Stable, "abc", "abc", "", nil), true, []string{"b", "c"}},
		// Other members own the keys of c now.
		{s.placement(6, 4, 4, protocol.Stable, "abc", "abc", "c", nil), true, []string{"b"}},
		{s.placement(7, 4, 4, protocol.Stable, "abc", "abc", "c", nil), true, nil},
		{unused, true, nil},
		// A key with one replica waits for this, see Placement.NoSingles.
		{s.placement(9, 4, 4, protocol.Stable, "abc", "abc", "c", nil), true, []string{"b"}},
	} {
		if got := told(x.placement, x.lead); !slices.Equal(got, x.want) {
			t.Errorf("%v was told to %v, want %v", x.placement, got, x.want)
		}
	}
}
