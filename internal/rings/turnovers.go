package rings

import (
	"slices"
	"sync/atomic"
	"weak"

	"chainmail/ring"
)

// Turnover describes how a step changes a replica set. To is the set after the step. Gains is the
// member that joins the set, or "".
type Turnover struct {
	To    []string
	Gains string
}

// step identifies a step by its base ring and its next ring.
type step struct{ base, next weak.Pointer[ring.Ring] }

type turnovers struct {
	of   step
	list []Turnover
}

// lastTurnovers caches how the latest step changes replica sets, for each pair of replica counts.
// The membership state machine needs the same result for every progress report of a step.
var lastTurnovers [ring.MaxReplicas + 1][ring.MaxReplicas + 1]atomic.Pointer[turnovers]

// Turnovers returns how a step changes replica sets: each distinct new set, once for each member
// that joins it. Keys have n replicas on the base ring and m on the next. The slice is shared and must
// not be changed.
func Turnovers(base ring.Layout, n int, next ring.Layout, m int) []Turnover {
	if (n == 1 || m == 1) && len(base.Kept)+len(next.Kept) > 0 { // depends on Kept, so it is not cached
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
		for _, gains := range gainers(m) {
			k := key{gains: gains}
			copy(k.to[:], m.To)
			if !seen[k] {
				seen[k] = true
				to := slices.Clone(m.To) // a subslice would keep the ring's whole table alive
				out = append(out, Turnover{to, gains})
			}
		}
	}
	return out
}

// gainers returns the members that join a replica set, or only "" if none does. There are several
// only if several members leave the ring in one step.
func gainers(m ring.Move) []string {
	if m.Gains == "" {
		return []string{""}
	}
	return slices.DeleteFunc(slices.Clone(m.To), func(id string) bool { return slices.Contains(m.From, id) })
}
