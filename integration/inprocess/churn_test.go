package inprocess

import (
	"fmt"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"chainmail/chainmailtest"
	"chainmail/internal/test/testenv"
)

// TestChurnLeavesNothing lets members come and go, and writes, reads and deletes keys. Some minutes
// later no copies and no activations may be left, and the number of goroutines may not grow.
func TestChurnLeavesNothing(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.SkipIfRace(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 3})
		goroutines := map[int]int{}
		for round := range 9 {
			guest := c.Add(1)
			kv := c.Node(0).KV()
			for i := range 20 {
				key := fmt.Sprint("k", round, "-", i)
				if _, err := kv.Put(t.Context(), key, []byte("x")); err != nil {
					t.Fatal(err)
				}
				if _, err := kv.Delete(t.Context(), key); err != nil {
					t.Fatal(err)
				}
				kv.Get(t.Context(), "never-"+key)
			}
			c.Remove(guest...)
			if round%4 != 0 {
				continue
			}
			time.Sleep(20 * time.Minute)
			synctest.Wait()
			goroutines[round] = runtime.NumGoroutine()
			for _, m := range c.Node(0).Admin().Members(t.Context()) {
				if m.Copies > 0 || m.Activations > 0 {
					t.Errorf("round %d: %s still has %d copies and %d activations", round, m.ID, m.Copies, m.Activations)
				}
			}
		}
		if goroutines[8] > goroutines[4]+4 {
			t.Errorf("goroutines after 1, 5 and 9 members that came and went: %v", goroutines)
		}
		t.Log(goroutines)
	})
}
