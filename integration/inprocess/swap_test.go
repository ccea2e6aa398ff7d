package inprocess

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"chainmail"
	"chainmail/admin"
	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/test/testenv"
)

// A replacement among nine members has one receiver, which gets each of the leaver's copies once.
func TestReplacementMovesOnlyTheLeaversCopies(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	for _, zones := range []int{1, 3} {
		for _, isDead := range []bool{false, true} {
			t.Run(fmt.Sprintf("zones=%d,dead=%t", zones, isDead), func(t *testing.T) {
				inZones := func(i int, c *chainmail.Config) { c.Zone = fmt.Sprint("z", i%zones) }
				inBubble(t, chainmailtest.Options{Members: 9, Config: inZones}, func(t *testing.T, c *chainmailtest.Cluster) {
					replaceAndCount(t, c, isDead)
				})
			})
		}
	}
}

// replaceAndCount replaces m0 by m9, and compares what the members receive with what m0 has held.
func replaceAndCount(t *testing.T, c *chainmailtest.Cluster, isDead bool) {
	const keys, valueBytes = 300, 64 << 10 // so large that the requests and sums do not matter
	stayer := c.Node(1)
	for i := range keys {
		if _, err := stayer.KV().Put(t.Context(), fmt.Sprint(i), make([]byte, valueBytes)); err != nil {
			t.Fatal(err)
		}
	}
	before := awaitCopies(t, stayer, 3*keys)
	held := before["m0"].Copies
	if isDead {
		c.Kill(0)
		c.Settle()
	}
	c.Change(1, 0)
	c.Settle()

	bytes := 0
	for id, m := range awaitCopies(t, stayer, 3*keys) {
		bytes += int(m.BytesIn - before[id].BytesIn)
		wantTaken := 0
		if id == "m9" {
			wantTaken = held
		}
		if taken := int(m.TakenKeys - before[id].TakenKeys); taken != wantTaken || m.Copies != before[id].Copies+wantTaken {
			t.Errorf("%s has taken %d keys, and went from %d copies to %d; want %d more", id, taken, before[id].Copies, m.Copies, wantTaken)
		}
	}
	ratio := float64(bytes) / float64(held*valueBytes)
	t.Logf("all members have received %.3f times the bytes of the leaver's %d copies", ratio, held)
	if ratio < 1 || ratio > 1.05 {
		t.Error("want 1 to 1.05 times")
	}
	events, _ := stayer.Admin().Events(0)
	if !slices.ContainsFunc(events, func(e admin.Event) bool { return e.Text == "member m9 inherits the tokens of m0" }) {
		t.Errorf("no event names the heir: %v", events)
	}
}

// awaitCopies waits until the members report a total number of copies, and returns their reports by ID.
func awaitCopies(t *testing.T, n *chainmail.Node, want int) (byID map[string]admin.MemberStatus) {
	t.Helper()
	until(t, fmt.Sprint("the members have ", want, " copies"), func() bool {
		byID = map[string]admin.MemberStatus{}
		total := 0
		for _, m := range n.Admin().Members(t.Context()) {
			byID[m.ID] = m
			total += m.Copies
		}
		return total == want
	})
	return byID
}

// The progress of a swap names the heir. After the swap, and a restart from the stores, the members
// agree on where the keys are.
func TestSwapProgressAndRestart(t *testing.T) {
	testenv.SkipIfShort(t)
	inBubble(t, chainmailtest.Options{Members: 4, Durable: true}, func(t *testing.T, c *chainmailtest.Cluster) {
		ctx, operator := t.Context(), coordinator.Of(c.Node(1))
		key := keyOf(t, c.Node(1), "kv", "m0")
		if _, err := c.Node(1).KV().Put(ctx, key, []byte("kept")); err != nil {
			t.Fatal(err)
		}
		c.Standby(1)
		c.Delay(1, 4, 20*time.Millisecond) // so that the step takes time
		ch, err := operator.Submit(ctx, admin.ChangeRequest{Add: []string{"m4"}, Remove: []string{"m0"}})
		if err != nil {
			t.Fatal(err)
		}
		if _, err := operator.Pause(ctx, ch.ID); err != nil {
			t.Fatal(err)
		}
		p, err := c.Node(1).Coordinator().Progress(ctx, ch.ID)
		if err != nil || p.Step != "+m4 -m0" || p.Steps != 1 || !maps.Equal(p.Inherits, map[string]string{"m4": "m0"}) {
			t.Errorf("got %v with the heirs %v and %v, want one swap", p, p.Inherits, err)
		}
		if _, err := operator.Resume(ctx, ch.ID); err != nil {
			t.Fatal(err)
		}
		if _, err := operator.Wait(ctx, ch.ID); err != nil {
			t.Fatal(err)
		}
		c.Kill(0, 1, 2, 3, 4)
		c.Restart(1, 2, 3, 4)
		c.Settle()
		if value, _, err := c.Client().KV().Get(ctx, key); string(value) != "kept" || err != nil || c.Owner("kv", key) != 4 {
			t.Errorf("got %q and %v from m%d, want the value from the heir", value, err, c.Owner("kv", key))
		}
	})
}
