package simtest

import (
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
)

// coreOf returns the core that is responsible for a key.
func (h *host) coreOf(k protocol.Key) program { return h.cores[protocol.ShardOf(k, len(h.cores))] }

// stats returns the counts of all shards together.
func (h *host) stats() core.Stats {
	s := h.cores[0].Stats()
	for _, c := range h.cores[1:] {
		s.Add(c.Stats())
	}
	return s
}

// busy returns the number of messages and commits in progress.
func (h *host) busy() (n int) {
	for _, c := range h.cores {
		n += c.Busy()
	}
	return n
}

// snapshot returns the copies of all shards.
func (h *host) snapshot() (out []protocol.StoredCopy) {
	for _, c := range h.cores {
		out = append(out, c.Snapshot()...)
	}
	return out
}

// delayedShard describes a shard whose inputs are delayed relative to the other shards. That can happen in
// the engine, where shards run on different workers.
type delayedShard struct {
	shard int
	until protocol.Time
	queue []core.Input
}

// maxLag is the maximum delay of a late shard.
const maxLag = 5 * time.Millisecond

func (l *delayedShard) takes(shard int, now protocol.Time) bool {
	return shard == l.shard && (now < l.until || len(l.queue) > 0)
}

// delayShard may delay a random shard, just before a placement or a reachability change reaches
// it.
func (h *host) delayShard(in core.Input) {
	switch in.(type) {
	case *core.Recv, *core.PlacementChanged, *core.ReachChanged:
	default:
		return
	}
	s := h.s
	if s.now < h.late.until || len(h.late.queue) > 0 || !s.chance(0.3) {
		return
	}
	s.fault("late-shard")
	d := s.between(0, maxLag)
	h.late.shard, h.late.until = s.rand.IntN(len(h.cores)), s.now.Add(d)
	s.trace.add(s.now, "shard %d of %s is late until %s", h.late.shard, h.id, at(h.late.until))
	h.later(d, h.catchUp)
}

// catchUp delivers the queued inputs to the late shard.
func (h *host) catchUp() {
	if h.s.now < h.awake {
		h.later(timeLeft(h.s.now, h.awake), h.catchUp)
		return
	}
	run := h.run
	for len(h.late.queue) > 0 && h.run == run {
		in := h.late.queue[0]
		h.late.queue = h.late.queue[1:]
		h.stepShard(h.late.shard, in)
	}
	if h.run == run {
		h.goOn()
	}
}

// delayed returns the time at which the last pause of the process, or delay of one of its shards,
// ends.
func (h *host) delayed() protocol.Time { return max(h.awake, h.late.until) }
