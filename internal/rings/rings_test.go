package rings

import (
	"runtime"
	"slices"
	"sync"
	"testing"
	"time"

	"chainmail/ring"
)

func TestOnlyEqualRingsAreShared(t *testing.T) {
	var all []*ring.Ring
	for _, p := range []ring.Params{{Hash: ring.HashV1, VNodes: 1}, {Hash: ring.HashV1, VNodes: 2}} {
		for _, m := range []ring.Member{
			{ID: "ab", Weight: 1}, {ID: "a", Zone: "b", Weight: 1}, {ID: "a", Weight: 1}, {ID: "a", Weight: 2},
			{ID: "a", Weight: 1, TokenSeed: "b"},
		} {
			r, err := Get(p, []ring.Member{m})
			if err != nil || slices.Contains(all, r) {
				t.Fatalf("%v with %v has no ring of its own: %v", m, p, err)
			}
			runtime.GC()
			if again, _ := Get(p, []ring.Member{m}); again != r {
				t.Errorf("%v with %v was built twice", m, p)
			}
			all = append(all, r)
		}
	}
}

func TestConcurrentCallersShareOneRing(t *testing.T) {
	all := make([]*ring.Ring, 8)
	var callers sync.WaitGroup
	for i := range all {
		callers.Go(func() {
			all[i], _ = Get(ring.Params{Hash: ring.HashV1, VNodes: ring.MaxVNodes}, []ring.Member{{ID: "a", Weight: 16}})
		})
	}
	callers.Wait()
	if all = slices.Compact(all); len(all) != 1 || all[0] == nil {
		t.Errorf("the callers got %d rings", len(all))
	}
}

func TestUnusedRingsAreForgotten(t *testing.T) {
	p := ring.Params{Hash: ring.HashV1, VNodes: 3}
	if _, err := Get(p, nil); err != nil {
		t.Fatal(err)
	}
	for end := time.Now().Add(time.Minute); time.Now().Before(end); runtime.GC() {
		if _, ok := cache.Load(cacheKey(p, nil)); !ok {
			return
		}
	}
	t.Error("the ring is still kept")
}
