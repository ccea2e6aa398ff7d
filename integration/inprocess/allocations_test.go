//go:build !race

// The race detector makes the runtime allocate more.

package inprocess

import (
	"testing"

	"chainmail"
	"chainmail/actor"
)

// TestAllocations keeps the number of objects that a call allocates below a ceiling. All members
// are in this process, so the objects of all of them count. The ceilings are a fifth above what
// is measured, because a call that takes longer sends more messages. When a path becomes cheaper,
// lower its ceiling.
func TestAllocations(t *testing.T) {
	typ, get, add := points(true)
	types := []actor.Registered{typ}
	alone, err := chainmail.Start(t.Context(), chainmail.Config{Dev: true, Types: types})
	if err != nil {
		t.Fatal(err)
	}
	defer alone.Close()
	three := cluster(t, 3, func(c *chainmail.Config) { c.Types = types })
	key := keyOf(t, three[0], "point", three[1].ID())
	for _, c := range []struct {
		name    string
		ceiling float64
		call    func() error
	}{
		{"query on a single member", 2, func() error { _, err := get.Ask(t.Context(), alone, "p", actor.None{}); return err }},
		{"write on a single member", 24, func() error { _, err := add.Ask(t.Context(), alone, "p", 1); return err }},
		{"query on another member", 18, func() error { _, err := get.Ask(t.Context(), three[0], key, actor.None{}); return err }},
		{"write on another member", 90, func() error { _, err := add.Ask(t.Context(), three[0], key, 1); return err }},
	} {
		var got float64
		for range 5 { // other work of the members allocates too, and a busy machine leaves it more time
			got = testing.AllocsPerRun(1000, func() {
				if err := c.call(); err != nil {
					t.Fatal(err)
				}
			})
			if got <= c.ceiling {
				break
			}
		}
		t.Logf("%s: %v allocations", c.name, got)
		if got > c.ceiling {
			t.Errorf("%s: %v allocations; the ceiling is %v", c.name, got, c.ceiling)
		}
	}
}
