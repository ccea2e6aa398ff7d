package inprocess

import (
	"fmt"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"chainmail/chainmailtest"
	"chainmail/coordinator"
	"chainmail/internal/test/testenv"
)

// TestChurnLeavesNothing lets members come and go, and writes, reads and deletes keys. Some minutes
// later no copies and no activations may be left, and the number of goroutines may not grow.
func TestChurnLeavesNothing(t *testing.T) {
	testenv.SkipUnlessSoak(t)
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

// TestDepartedMembersAreFreed lets members with new IDs come and go: in order, and without a word. The
// connections, goroutines and metric series must return to their level, also at a former leader.
func TestDepartedMembersAreFreed(t *testing.T) {
	testenv.SkipUnlessNightly(t)
	testenv.VirtualTime(t, func(t *testing.T) {
		c := chainmailtest.New(t, chainmailtest.Options{Members: 3})
		type level struct{ connections, goroutines, series int }
		measure := func() (l level) {
			time.Sleep(80 * time.Second)
			synctest.Wait()
			l.goroutines = runtime.NumGoroutine()
			for i := range 3 {
				for _, m := range c.Node(i).Admin().Metrics() {
					l.series++
					if m.Name == "chainmail_transport_connections" {
						l.connections += int(m.Value)
					}
				}
			}
			return l
		}
		c.Remove(c.Add(1)...) // opens the lanes among the members that stay
		before := measure()
		for range 8 {
			guests := append(c.Add(1), c.Standby(5)...)
			leader := slices.IndexFunc([]int{0, 1, 2}, func(i int) bool { return coordinator.Of(c.Node(i)).IsLeader() })
			c.Pause(leader)
			time.Sleep(5 * time.Second) // another member is elected
			c.Resume(leader)
			c.Partition(guests[:1], []int{0, 1, 2})
			c.Kill(guests[0]) // nobody sees its connections end
			c.Remove(guests...)
		}
		// Raft may pool a second connection to each follower, with two ends and three goroutines.
		after := measure()
		if after.connections > before.connections+2*2 || after.goroutines > before.goroutines+2*3 || after.series != before.series {
			t.Errorf("got %+v, want about %+v as before", after, before)
		}
	})
}
