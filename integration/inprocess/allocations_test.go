//go:build !race

// The race detector makes the runtime allocate more.

package inprocess

import (
	"testing"

	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/testenv"
)

// TestAllocations keeps the number of objects that a call allocates below a ceiling. All members
// are in this process, so the objects of all of them count, and so do those of the test kit's network.
// When a path becomes cheaper, lower its ceiling.
//
// It uses virtual time. In real time, the timers of the members would count too, and more so on a busy machine.
func TestAllocations(t *testing.T) { testenv.VirtualTime(t, testAllocations) }

func testAllocations(t *testing.T) {
	typ, get, add := points(true)
	types := []actor.Registered{typ}
	alone := chainmailtest.New(t, chainmailtest.Options{Members: 1, Replicas: 1, Types: types}).Node(0)
	three := chainmailtest.New(t, chainmailtest.Options{Types: types})
	caller := three.Node(0)
	key := keyOf(t, caller, "point", three.Node(1).ID())
	for _, c := range []struct {
		name    string
		ceiling float64
		call    func() error
	}{
		{"query on a single member", 2, func() error { _, err := get.Ask(t.Context(), alone, "p", actor.None{}); return err }},
		{"write on a single member", 24, func() error { _, err := add.Ask(t.Context(), alone, "p", 1); return err }},
		{"query on another member", 32, func() error { _, err := get.Ask(t.Context(), caller, key, actor.None{}); return err }},
		{"write on another member", 112, func() error { _, err := add.Ask(t.Context(), caller, key, 1); return err }},
	} {
		got := testing.AllocsPerRun(1000, func() {
			if err := c.call(); err != nil {
				t.Fatal(err)
			}
		})
		t.Logf("%s: %v allocations", c.name, got)
		if got > c.ceiling {
			t.Errorf("%s: %v allocations; the ceiling is %v", c.name, got, c.ceiling)
		}
	}
}
