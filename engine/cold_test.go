package engine

import (
	"fmt"
	"testing"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
)

// durableGroup has three members whose stores outlast their engines.
type durableGroup struct {
	*group
	t      *testing.T
	stores map[string]*memory
	boot   uint64
}

// restart starts new engines, so that all keys are cold.
func (g *durableGroup) restart() {
	g.boot++
	v := placement("a", "b", "c")
	v.Cluster = upgrade.HeldPromises
	for id, e := range g.members {
		if err := e.StorePromises(g.t.Context()); err != nil {
			g.t.Fatal(err)
		}
		e.Close()
		g.stores[id] = g.stores[id].reopen()
	}
	for id, s := range g.stores {
		g.start(g.t, id, func(c *Config) {
			c.Store = s
			c.Core.Boot = g.boot
			c.Core.Types = map[string]protocol.TypeConfig{kinds.Counter: {Queries: []string{kinds.Get}}}
		}).SetPlacement(v)
	}
	time.Sleep(time.Second)
}

// costOf returns the records of keys and the syncs that all members need for some calls, one at a time.
func (g *durableGroup) costOf(method, prefix string, calls int) (records, syncs int) {
	count := func(sign int) {
		for id, s := range g.stores {
			writes, _ := g.members[id].Writes()
			syncs += sign * int(writes)
			records += sign * int(s.records.Load())
		}
	}
	count(-1)
	for i := range calls {
		r := protocol.Request{Key: protocol.Key{Type: kinds.Counter, Name: fmt.Sprint(prefix, i)}, Method: method}
		if method == kinds.Add {
			r.Body = kinds.AppendInt(nil, 1)
		}
		mustAsk(g.t, g.members["a"], r)
		time.Sleep(10 * time.Millisecond) // so that no two calls share a sync
	}
	time.Sleep(time.Second) // the count includes what the calls cause later
	count(+1)
	return records, syncs
}

func TestCostOfColdKeys(t *testing.T) {
	const calls = 100
	testenv.VirtualTime(t, func(t *testing.T) {
		g := &durableGroup{group: newGroup(), t: t, stores: map[string]*memory{}}
		for _, id := range []string{"a", "b", "c"} {
			g.stores[id] = newMemory(time.Millisecond)
		}
		for _, keys := range []string{"new", "cold"} {
			g.restart()
			g.costOf(kinds.Add, "first", calls) // the first promise of each shard stores a ceiling
			if records, syncs := g.costOf(kinds.Add, "k", calls); records != 3*calls || syncs != 3*calls {
				t.Errorf("got %d records and %d syncs for %d writes of %s keys, want 3 of each for a write", records, syncs, calls, keys)
			}
		}
		g.restart()
		for range 3 {
			if records, syncs := g.costOf(kinds.Get, "k", calls); records+syncs > 0 {
				t.Errorf("got %d records and %d syncs for reads, want none", records, syncs)
			}
		}
		for shard := range protocol.Shards {
			floor := core.MarkOf(protocol.Key{Type: protocol.MarkType, Name: "floor"}, shard)
			if got := g.stores["a"].holds(floor).Promised; !got.IsZero() {
				t.Errorf("got the floor %s after orderly restarts, want none", got)
			}
		}
	})
}
