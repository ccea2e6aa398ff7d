package ring

import "fmt"

// Token is a point on the circle of 2^64 points.
type Token uint64

// Range is the half-open arc (Lo, Hi]: it contains Hi and not Lo. It may wrap around zero. If Lo
// == Hi, it is the whole circle.
type Range struct{ Lo, Hi Token }

// Size returns the fraction of the circle that the range covers, in (0, 1].
func (r Range) Size() float64 {
	if r.Lo == r.Hi {
		return 1
	}
	return float64(uint64(r.Hi-r.Lo)) / (1 << 64)
}

// String formats the range as in logs and the CLI: (lo,hi], with 16 hexadecimal digits each.
func (r Range) String() string { return fmt.Sprintf("(%016x,%016x]", uint64(r.Lo), uint64(r.Hi)) }
