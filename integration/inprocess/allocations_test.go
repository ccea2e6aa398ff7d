//go:build !race

// The race detector makes the runtime allocate more.

package inprocess

import (
	"testing"

	"chainmail"
	"chainmail/actor"
	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
)

// TestAllocations keeps the number of objects that a call allocates below a ceiling. All members
// are in this process, so the objects of all of them count. When a path becomes cheaper, lower its
// ceiling.
func TestAllocations(t *testing.T) {
	typ, get, add := points()
	types := []actor.Registered{typ}
	check := func(t *testing.T, name string, n *chainmail.Node, key string, query, write float64) {
		checkAllocations(t, "query on "+name, query, func() error { _, err := get.Ask(t.Context(), n, key, actor.None{}); return err })
		checkAllocations(t, "write on "+name, write, func() error { _, err := add.Ask(t.Context(), n, key, 1); return err })
	}
	t.Run("test kit", func(t *testing.T) { // the objects of its network count too
		testenv.VirtualTime(t, func(t *testing.T) {
			alone := chainmailtest.New(t, chainmailtest.Options{Members: 1, Replicas: 1, Types: types})
			three := chainmailtest.New(t, chainmailtest.Options{Types: types})
			check(t, "a single member", alone.Node(0), "p", 13, 28)
			check(t, "another member", three.Node(0), keyOf(t, three.Node(0), "point", three.Node(1).ID()), 40, 112)
		})
	})
	t.Run("TCP", func(t *testing.T) {
		testenv.SkipUnlessRealTime(t) // a call that takes longer sends more messages
		three := loopbackCluster(t, 3, func(c *chainmail.Config) { c.Types = types })
		check(t, "another member", three[0], keyOf(t, three[0], "point", three[1].ID()), 30, 90)
	})
}

func checkAllocations(t *testing.T, name string, ceiling float64, call func() error) {
	got := testing.AllocsPerRun(1000, func() {
		if err := call(); err != nil {
			t.Fatal(err)
		}
	})
	t.Logf("%s: %v allocations", name, got)
	if got > ceiling {
		t.Errorf("%s: %v allocations; the ceiling is %v", name, got, ceiling)
	}
}
