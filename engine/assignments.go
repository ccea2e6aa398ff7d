package engine

import (
	"sync"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/rings"
)

// assignments computes, once for all shards, the rings of each placement and the token ranges that
// they assign to this member. Doing that in the cores would block all other inputs, and repeat the
// work for each shard.
type assignments struct {
	mu   sync.Mutex
	last *core.Assignment
}

// prebuild returns a copy of a placement with its rings and this member's ranges already computed,
// so that no core has to do it. If a ring cannot be built, the core tries again and reports the
// error.
func (a *assignments) prebuild(given *protocol.Placement, member string) *protocol.Placement {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.last, _ = core.Assign(given, member, a.last, rings.Get)
	v := *given
	v.Prebuilt = a.last
	return &v
}
