package status

import (
	"maps"
	"math"
	"slices"
	"testing"

	"chainmail/coordinator/membership"
	"chainmail/engine/store"
	"chainmail/ring"
)

// TestTotals adds up what some of the members hold.
func TestTotals(t *testing.T) {
	p := &membership.Placement{Ring: ring.Params{Hash: ring.HashV1, VNodes: 64},
		Replicas: map[string]int{"": 3, "one": 1, "pin": membership.Pinned}}
	for _, id := range []string{"a", "b", "c", "d", "e"} {
		p.Base = append(p.Base, ring.Member{ID: id, Weight: 1})
	}
	r, err := ring.New(p.Ring, p.Base)
	if err != nil {
		t.Fatal(err)
	}
	all := map[string]map[string]store.TypeCount{}
	for id, fraction := range r.Held(3) {
		all[id] = map[string]store.TypeCount{"kv": {Keys: int(10000 * fraction), Bytes: int64(70000 * fraction)},
			"one": {Keys: int(5000 * r.Held(1)[id])}, "pin": {Keys: 7}}
	}
	// Pinned keys do not move.
	for _, some := range [][]string{{"a", "b", "c", "d", "e"}, {"b", "d"}, {"c"}, {}} {
		told := maps.Clone(all)
		maps.DeleteFunc(told, func(id string, _ map[string]store.TypeCount) bool { return !slices.Contains(some, id) })
		got, err := totals(p, told)
		if err != nil {
			t.Fatal(err)
		}
		if len(some) == 0 {
			if len(got) != 0 {
				t.Errorf("nobody told anything: %+v", got)
			}
			continue
		}
		if len(got) != 2 || got[0].Replicas != 3 ||
			math.Abs(float64(got[0].Keys)-10000) > 10 || math.Abs(float64(got[0].Bytes)-70000) > 10 ||
			got[1].Replicas != 1 || math.Abs(float64(got[1].Keys)-5000) > 10 {
			t.Errorf("told by %v: %+v", some, got)
		}
	}
}
