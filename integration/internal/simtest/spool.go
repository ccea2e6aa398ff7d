package simtest

import (
	"context"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
)

// slowSpoolChance is how often a part of the work on a spool takes up to maxStageFault. Its member may be
// found down meanwhile, and its change may go on, be aborted or be replaced.
const slowSpoolChance = 0.05

// spoolDelay returns how long a part of the work on a spool takes.
func (h *host) spoolDelay() time.Duration {
	s := h.s
	if !s.calm && s.chance(slowSpoolChance) && s.o.Faults.Stages > 0 {
		s.fault("slow-spool")
		return s.between(0, maxStageFault)
	}
	return max(s.between(0, s.o.Disk.Fsync), timeLeft(s.now, h.stalled))
}

// spool carries out a Spool. A crash empties the spools, because they belong to the storage.
func (h *host) spool(e *core.Spool) {
	h.later(h.spoolDelay(), func() {
		st := h.storage
		size, err := st.Spool(context.Background(), e.Shard, e.Puts, func() {})
		if err != nil {
			panic(err)
		}
		st.spooled[e.Shard] = append(st.spooled[e.Shard], e.Puts...)
		h.step(&core.Spooled{Shard: e.Shard, SpoolSize: size})
	})
}

// ingest carries out an Ingest. It overtakes Persists or falls behind them, and the core learns of it only
// some time after the store has changed.
func (h *host) ingest(e *core.Ingest) {
	h.s.reach("ingestion")
	h.later(h.spoolDelay(), func() {
		st := h.storage
		h.countResumedToken(&st.spooled[e.Shard][0])
		if err := st.Ingest(context.Background(), []int{e.Shard}); err != nil {
			panic(err)
		}
		puts := st.spooled[e.Shard]
		st.spooled[e.Shard] = nil
		for i := range puts {
			before, after := h.disk.put(&puts[i])
			if before.Meta != (protocol.CopyMeta{}) {
				h.s.fail("%s ingests %s of %s in the place of %s", h.id, after.Meta.Stamp, after.Key, before.Meta.Stamp)
			}
			h.s.checks.put(h, &puts[i], origin{placement: h.cores[e.Shard].Placement()}, before, after)
		}
		h.later(h.spoolDelay(), func() { h.step(&core.Ingested{Shard: e.Shard}) })
	})
}
