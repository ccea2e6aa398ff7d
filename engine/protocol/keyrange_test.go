package protocol

import (
	"math"
	"testing"
)

// TestKeyRangeAgreesWithItsPositions cuts the ring at all pairs of some positions.
func TestKeyRangeAgreesWithItsPositions(t *testing.T) {
	var all []Position
	for _, at := range []uint64{0, 1, 2, math.MaxUint64} {
		for _, k := range []Key{{}, {Type: "t"}, {Type: "t", Name: "k"}} {
			all = append(all, Position{at, k})
		}
	}
	whole := KeyRange{Last: math.MaxUint64}
	for from := range all {
		for end := 1; end < len(all); end++ {
			r := whole.From(all[from]).Intersect(whole.Before(all[end]))
			if r.Start() != all[from] || r.End() != all[end] || r.IsEmpty() != (end <= from) || r.EndsRing() {
				t.Errorf("got %+v, want the range from %v to before %v", r, all[from], all[end])
			}
			for i, p := range all {
				if got, want := r.Contains(p), from <= i && i < end; got != want {
					t.Errorf("%+v contains %v: got %t, want %t", r, p, got, want)
				}
			}
		}
		if r := whole.From(all[from]); !r.EndsRing() || r.Intersect(whole) != r {
			t.Errorf("got %+v, want the rest of the ring from %v", r.Intersect(whole), all[from])
		}
	}
}
