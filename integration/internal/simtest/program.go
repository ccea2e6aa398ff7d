package simtest

import (
	"chainmail/admin"
	"chainmail/engine/core"
	"chainmail/engine/protocol"
)

// program is the interface of core.Core, so that a host can run either the current build or an
// older one.
type program interface {
	Step(now protocol.Time, in core.Input, out []core.Effect) []core.Effect
	Overdue() bool

	Placement() *protocol.Placement
	Explain(protocol.Key) core.Explanation
	Progress() (step, refill core.FillProgress)
	Stats() core.Stats
	Busy() int
	Snapshot() []protocol.StoredCopy
	SumsMatchCopies() bool
	SharedPartsAreEmpty() bool
}

// newShards is the signature of core.NewShards in either build.
type newShards func(cfg core.Config, shards int, now protocol.Time, storage protocol.Storage, saved protocol.Saved) []program

// older is the older build that members may run with Faults.Upgrades. TestUpgrades checks it out
// from git, and recompiles the simulator with testdata/older.go, which sets this variable.
var older struct {
	build    newShards
	supports admin.Versions
}

func (h *host) build() newShards {
	if h.member.Supports == older.supports {
		return older.build
	}
	return func(cfg core.Config, shards int, now protocol.Time, storage protocol.Storage, saved protocol.Saved) (all []program) {
		for _, c := range core.NewShards(cfg, shards, now, storage, saved) {
			all = append(all, c)
		}
		return all
	}
}
