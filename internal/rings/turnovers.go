package rings

import (
	"slices"
	"sync/atomic"
	"weak"

	"chainmail/ring"
)

// Turnover is a replica set after a step, and the member that it gains, or "".
type Turnover struct {
	To    []string
	Gains string
}

// step is the rings before and after a step.
type step struct{ base, next weak.Pointer[ring.Ring] }

type turnovers struct {
	of   step
	list []Turnover
}

// lastTurnovers has the last result for each pair of replica counts. The log asks for the same
// one at each report of a step.
var lastTurnovers [ring.MaxReplicas + 1][ring.MaxReplicas + 1]atomic.Pointer[turnovers]

// Turnovers returns what [ring.Moves] returns, without the ranges and without duplicates. The slice
// is shared and must not be changed.
func Turnovers(base ring.Layout, n int, next ring.Layout, m int) []Turnover {
	if (n == 1 || m == 1) && len(base.Kept)+len(next.Kept) > 0 { // the rings alone do not decide
		return distinct(ring.Moves(base, n, next, m))
	}
	s := step{weak.Make(base.Ring), weak.Make(next.Ring)}
	last := &lastTurnovers[min(n, ring.MaxReplicas)][min(m, ring.MaxReplicas)]
	if x := last.Load(); x != nil && x.of == s {
		return x.list
	}
	list := distinct(ring.Moves(base, n, next, m))
	last.Store(&turnovers{s, list})
	return list
}

func distinct(moves []ring.Move) (out []Turnover) {
	type key struct {
		to    [ring.MaxReplicas]string
		gains string
	}
	seen := map[key]bool{}
	for _, m := range moves {
		k := key{gains: m.Gains}
		copy(k.to[:], m.To)
		if !seen[k] {
			seen[k] = true
			to := slices.Clone(m.To) // a part of the ring's table would keep all of it
			out = append(out, Turnover{to, m.Gains})
		}
	}
	return out
}
