package coordinator

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// observeBuffer is how many of Raft's observations may be queued. A dropped one is replaced at the
// next heartbeat.
const observeBuffer = 256

// health knows which members are down. A member is down if Config.Peers reports it gone. It is also
// down if it is reachable but does not answer Raft's heartbeats, because its disk may hang.
type health struct {
	c   *local
	obs *raft.Observer
	ch  chan raft.Observation
	end chan struct{}

	mu     sync.Mutex
	silent map[string]time.Time // members that do not answer heartbeats, and since when
	came   map[string]time.Time // when each member last registered
	ended  map[string]time.Time // when Raft stopped sending to a removed member
	lost   time.Time            // when this member last stopped leading, and so stopped sending heartbeats
	strays map[string]int       // failed heartbeats since sending has stopped
}

// maxStrays is how many heartbeats may still fail after Raft has stopped sending them: the one in
// progress, and one more.
const maxStrays = 2

func (h *health) init(c *local) {
	h.c, h.silent, h.came, h.ended, h.strays = c, map[string]time.Time{}, map[string]time.Time{}, map[string]time.Time{}, map[string]int{}
	h.ch, h.end = make(chan raft.Observation, observeBuffer), make(chan struct{})
	h.obs = raft.NewObserver(h.ch, false, func(o *raft.Observation) bool {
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
			h.take(o)
		case <-h.c.ctx.Done():
			return
		}
	}
}

func (h *health) take(o raft.Observation) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch d := o.Data.(type) {
	case raft.FailedHeartbeatObservation:
		if id := string(d.PeerID); !h.stray(id, d.LastContact) {
			if _, known := h.silent[id]; !known {
				h.silent[id] = time.Now()
			}
		}
	case raft.ResumedHeartbeatObservation:
		delete(h.silent, string(d.PeerID))
	case raft.PeerObservation:
		id := string(d.Peer.ID)
		delete(h.silent, id)
		if d.Removed {
			h.pruneRemoved()
			h.ended[id] = time.Now()
			delete(h.strays, id)
		}
	}
}

// endedFor is how long heartbeats to a removed member may still fail.
const endedFor = time.Minute

// pruneRemoved removes the records of members that were removed long ago.
func (h *health) pruneRemoved() {
	for id, at := range h.ended {
		if time.Since(at) > endedFor {
			delete(h.ended, id)
			delete(h.strays, id)
		}
	}
}

// stray reports whether a failed heartbeat was sent before Raft stopped sending to the member, or
// before this member last stopped leading. Such a heartbeat may have waited for a member that hung.
// No later success would correct this failure, because newer heartbeats were answered all along.
func (h *health) stray(id string, contact time.Time) bool {
	end := h.lost
	if t := h.ended[id]; t.After(end) {
		end = t
	}
	if contact.After(end) || h.strays[id] >= maxStrays {
		return false
	}
	h.strays[id]++
	return true
}

// over records that this member has stopped leading.
func (h *health) over() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.lost = time.Now()
	clear(h.strays)
}

// fresh clears what is known about silent members. A new leader gives every member time to answer.
func (h *health) fresh() {
	h.mu.Lock()
	defer h.mu.Unlock()
	clear(h.silent)
}

// heard records that a registering member is alive. Heartbeats to a member that was away are far
// apart. Without this record, it could be marked down again before the next heartbeat. The log
// still lists the member as down until it is registered.
func (h *health) heard(id string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.came[id] = time.Now()
	if _, silent := h.silent[id]; silent {
		h.silent[id] = time.Now()
	}
}

// down reports whether a member has been gone or silent for at least d. A member that others reach
// is not gone: only its connection to this member is broken.
func (h *health) down(id string, d time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.c != nil && h.c.cfg.Peers != nil {
		if since, gone := h.c.cfg.Peers.Gone(id); gone {
			return time.Since(since) >= d && time.Since(h.came[id]) >= d // a registering member gets its first heartbeat only afterwards
		}
		reached, ok := h.c.cfg.Peers.Reached(id)
		if !ok {
			return false
		}
		// A busy member answers Raft late. After a member has returned, Raft sends it the next
		// heartbeat only after a while.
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

// answers reports whether a member is known to be up. Config.Peers may begin or stop to watch it
// between two calls, so answers checks before and after that Peers is sure.
func (h *health) answers(id string) bool {
	sure := func() bool { return h.c.cfg.Peers == nil || !h.c.cfg.Peers.Unsure(id) }
	return sure() && !h.down(id, 0) && sure()
}

// silentFor reports whether a member has not answered Raft's heartbeats for at least d.
func (h *health) silentFor(id string, d time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	since, ok := h.silent[id]
	return ok && time.Since(since) >= d
}
