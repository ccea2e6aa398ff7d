package coordinator

import (
	"maps"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// observeBuffer is the capacity of the channel for Raft's observations. If it is full, an
// observation is dropped, and the next heartbeat produces a new one.
const observeBuffer = 256

// health tracks which members are down. A member is down if Config.Peers reports it gone. It is
// also down if it is reachable but does not answer Raft's heartbeats, as happens when its disk
// hangs.
type health struct {
	c   *local
	obs *raft.Observer
	ch  chan raft.Observation

	mu         sync.Mutex
	silent     map[string]time.Time // members that do not answer heartbeats, and since when
	registered map[string]time.Time // when each member last registered
	ended      map[string]time.Time // when Raft stopped replicating to each removed member
	deposedAt  time.Time            // when this member last lost the leadership
	stale      map[string]int       // failed heartbeats that were ignored, by member; see isStale
}

// maxStaleHeartbeats is how many failed heartbeats to a member are ignored after Raft has stopped
// replicating to it. Raft can still report the one in flight, and one more.
const maxStaleHeartbeats = 2

func (h *health) init(c *local) {
	h.silent = map[string]time.Time{}
	h.registered = map[string]time.Time{}
	h.ended = map[string]time.Time{}
	h.stale = map[string]int{}
	h.c = c
	h.ch = make(chan raft.Observation, observeBuffer)
	const blocksRaft = false // see observeBuffer
	h.obs = raft.NewObserver(h.ch, blocksRaft, func(o *raft.Observation) bool {
		switch o.Data.(type) {
		case raft.FailedHeartbeatObservation, raft.ResumedHeartbeatObservation, raft.PeerObservation:
			return true
		}
		return false
	})
	c.raft.RegisterObserver(h.obs)
	c.wg.Go(h.run)
}

func (h *health) close() { h.c.raft.DeregisterObserver(h.obs) }

func (h *health) run() {
	for {
		select {
		case o := <-h.ch:
			h.observe(o)
		case <-h.c.ctx.Done():
			return
		}
	}
}

func (h *health) observe(o raft.Observation) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch d := o.Data.(type) {
	case raft.FailedHeartbeatObservation:
		if id := string(d.PeerID); !h.isStale(id, d.LastContact) {
			if _, known := h.silent[id]; !known {
				h.silent[id] = time.Now()
			}
		}
	case raft.ResumedHeartbeatObservation:
		delete(h.silent, string(d.PeerID))
	case raft.PeerObservation:
		id := string(d.Peer.ID)
		// Raft has started or stopped replicating to it, and reports no end of earlier failures.
		delete(h.silent, id)
		if d.Removed {
			h.ended[id] = time.Now()
			delete(h.stale, id)
		}
	}
}

// removedTTL is how long the leader remembers that a member was removed from Raft, in order to
// ignore late failures of heartbeats to it.
const removedTTL = time.Minute

// prune deletes the records of the members that have left.
func (h *health) prune(hasLeft func(id string) bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	maps.DeleteFunc(h.ended, func(_ string, at time.Time) bool { return time.Since(at) > removedTTL })
	isObsolete := func(id string) bool { return hasLeft(id) && h.ended[id].IsZero() }
	maps.DeleteFunc(h.stale, func(id string, _ int) bool { return isObsolete(id) })
	maps.DeleteFunc(h.silent, func(id string, _ time.Time) bool { return isObsolete(id) })
	maps.DeleteFunc(h.registered, func(id string, _ time.Time) bool { return isObsolete(id) })
}

// isStale reports whether a failed heartbeat is stale and must be ignored: it was sent before Raft
// stopped replicating to the member, or before this member last lost the leadership. Such a
// heartbeat may have been blocked on a member that hung. If it counted, the member would stay
// marked as silent, because Raft reports resumed heartbeats only after a failure, and the newer
// ones never failed.
func (h *health) isStale(id string, contact time.Time) bool {
	end := h.deposedAt
	if t := h.ended[id]; t.After(end) {
		end = t
	}
	if contact.After(end) || h.stale[id] >= maxStaleHeartbeats {
		return false
	}
	h.stale[id]++
	return true
}

// noteLeadershipLost records that this member has lost the leadership.
func (h *health) noteLeadershipLost() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.deposedAt = time.Now()
	clear(h.stale)
}

// reset forgets all failed heartbeats, so that a new leader gives every member time to respond.
func (h *health) reset() {
	h.mu.Lock()
	defer h.mu.Unlock()
	clear(h.silent)
}

// noteRegistration records that a member is registering, and so is alive. Raft backs off its
// heartbeats to a member that was down, so without this record the member could be marked down
// again before the next one. The placement lists the member as down until the registration is
// applied.
func (h *health) noteRegistration(id string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.registered[id] = time.Now()
	if _, silent := h.silent[id]; silent {
		h.silent[id] = time.Now()
	}
}

// down reports whether a member has been gone, or has failed Raft's heartbeats, for at least d. A
// member that only others can reach is not down: only its link to this member is broken.
func (h *health) down(id string, d time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.c != nil && h.c.cfg.Peers != nil {
		if since, gone := h.c.cfg.Peers.UnreachableByAll(id); gone {
			// Also allow d after a registration, because the member gets its first heartbeat only
			// after it has registered.
			return time.Since(since) >= d && time.Since(h.registered[id]) >= d
		}
		reached, ok := h.c.cfg.Peers.Reached(id)
		if !ok { // others may reach it, so failed heartbeats from here prove nothing
			return false
		}
		// Allow extra time: a busy member answers Raft late, and after a member has come back,
		// Raft's next heartbeat is delayed by its backoff.
		if d > 0 {
			d = max(d, h.c.cfg.Heartbeat*3/2)
		}
		if time.Since(reached) < d {
			return false
		}
	}
	since, ok := h.silent[id]
	return ok && time.Since(since) >= d
}

// answers reports whether a member is known to be up. Config.Peers may start or stop monitoring
// the member at any time, so answers checks Unknown both before and after it calls down.
func (h *health) answers(id string) bool {
	isMonitored := func() bool { return h.c.cfg.Peers == nil || !h.c.cfg.Peers.Unknown(id) }
	if !isMonitored() || h.down(id, 0) {
		return false
	}
	// A member that is no longer monitored is not reported as gone, even if it is dead.
	return isMonitored()
}

// silentFor reports whether a member has not answered Raft's heartbeats for at least d.
func (h *health) silentFor(id string, d time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	since, ok := h.silent[id]
	return ok && time.Since(since) >= d
}
