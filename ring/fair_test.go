package ring

import (
	"fmt"
	"math"
	"testing"
)

func TestFair(t *testing.T) {
	for _, c := range []struct {
		name     string
		zones    string // a letter for each member
		weights  []int
		replicas int
		want     []float64
	}{
		{"owners", "aab", []int{1, 2, 1}, 1, []float64{.25, .5, .25}},
		{"equal", "aaaaa", []int{1, 1, 1, 1, 1}, 3, []float64{.6, .6, .6, .6, .6}},
		{"all hold all", "aaa", []int{1, 2, 1}, 3, []float64{1, 1, 1}},
		{"too few members", "ab", []int{1, 9}, 3, []float64{1, 1}},
		{"one copy at most", "aaaaa", []int{9, 1, 1, 1, 1}, 3, []float64{1, .5, .5, .5, .5}},
		{"alone in its zone", "aabbc", []int{1, 1, 1, 3, 1}, 3, []float64{.5, .5, .25, .75, 1}},
		{"a large zone", "aaaabcd", []int{1, 1, 1, 1, 1, 1, 2}, 3, []float64{.25, .25, .25, .25, .5, .5, 1}},
		{"fewer zones than replicas", "aaaab", []int{1, 1, 1, 1, 1}, 3, []float64{.5, .5, .5, .5, 1}},
		{"empty", "", nil, 3, nil},
	} {
		var members []Member
		for i, weight := range c.weights {
			members = append(members, Member{ID: fmt.Sprint(i), Zone: c.zones[i : i+1], Weight: weight})
		}
		r, err := New(Params{Hash: HashV1, VNodes: 1}, members)
		if err != nil {
			t.Fatal(err)
		}
		got := r.Fair(c.replicas)
		for i, want := range c.want {
			if math.Abs(got[fmt.Sprint(i)]-want) > 1e-9 {
				t.Errorf("%s: got %v, want %v", c.name, got, c.want)
				break
			}
		}
	}
}
