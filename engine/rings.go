package engine

import (
	"slices"

	"chainmail/engine/core"
	"chainmail/internal/rings"
	"chainmail/ring"
)

// withRings returns a copy of a placement with its rings prebuilt in Made. Building them in the
// core would block all other inputs. If a ring cannot be built, the core tries again and reports
// the error.
func withRings(given *core.Placement) *core.Placement {
	v := *given
	v.Made = nil
	sets := [][]ring.Member{v.Base, v.Next, v.Target}
	for _, k := range v.Kept {
		sets = append(sets, k.Ring)
	}
	for _, set := range sets {
		if x, err := rings.Get(v.Ring, set); err == nil && !slices.Contains(v.Made, x) {
			v.Made = append(v.Made, x)
		}
	}
	return &v
}
