package member

import (
	"maps"
	"slices"
	"sync"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/internal/detector"
)

const (
	// heartbeatsPerTimeout is how many heartbeats a member may leave unanswered before it counts as lost. So
	// the time between two heartbeats is DownAfter / heartbeatsPerTimeout, within the limits below.
	heartbeatsPerTimeout = 5
	maxHeartbeatInterval = 200 * time.Millisecond
	beatMin              = 10 * time.Millisecond
)

// reach finds out which members can reach each other. It tells the engine, the coordinator and the
// other members. It implements transport.HeartbeatHandler and coordinator.Peers.
type reach struct {
	*known
	every time.Duration

	mu      sync.Mutex
	lost    uint64 // how often a member was found gone
	d       *detector.Detector
	links   detector.Links       // the links that the engine was told last
	members []string             // members that get heartbeats
	gone    map[string]bool      // members that no member reaches
	apart   map[string]bool      // members that this member does not reach
	ahead   map[string]time.Time // members with a newer placement than this one, and since when
	cluster int                  // version of the cluster

	unconfirmed []string // see detector.Detector.Unconfirmed
}

func newReach(k *known) *reach {
	r := &reach{known: k, every: max(beatMin, min(k.DownAfter/heartbeatsPerTimeout, maxHeartbeatInterval)), gone: map[string]bool{}, apart: map[string]bool{}, ahead: map[string]time.Time{}}
	r.d = detector.New(detector.Config{Self: r.ID, Start: r.StartNumber(), Every: r.every, Timeout: r.DownAfter}, time.Now())
	r.d.SetYielding(true)
	return r
}

// run regularly checks for members that do not answer.
func (r *reach) run() {
	tick := time.NewTicker(r.every / 2)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			yielding := !r.serves()
			r.do(func(now time.Time) {
				r.d.SetYielding(yielding)
				r.d.Tick(now)
			})
		case <-r.ctx.Done():
			return
		}
	}
}

// hangs tells the other members whether this one hangs and cannot serve.
func (r *reach) hangs(on bool) {
	r.do(func(time.Time) { r.d.SetHangs(on) })
	r.Transport.Tell()
}

// watch sets the members that get heartbeats: the other members of the placement.
func (r *reach) watch(p *membership.Placement) {
	var ids []string
	for _, m := range p.Members {
		if m.ID != r.ID && m.Incarnation != 0 {
			ids = append(ids, m.ID)
		}
	}
	yielding := !r.serves()
	self, _ := p.Member(r.ID)
	// Joining the ring does not change this, because a standby must stay ready during the change.
	unfilled := len(p.Base) == 0 || self.Refilling && membership.In(p.Base, r.ID)
	eligible := r.is(self) && self.Phase == membership.Serving && !self.Down && !unfilled
	r.do(func(now time.Time) {
		r.d.SetYielding(yielding)
		r.d.Watch(now, p.Revision, ids)
		r.d.SetEligible(now, eligible)
		r.cluster = p.Cluster()
		r.members = ids
		left := func(id string, _ bool) bool { return !slices.Contains(ids, id) }
		maps.DeleteFunc(r.gone, left)
		maps.DeleteFunc(r.apart, left)
	})
	r.Transport.Watch(ids)
}

// do runs f, which changes the detector. If that changes which members are reached, do tells the
// transport, the engine and the coordinator.
func (r *reach) do(f func(now time.Time)) {
	r.mu.Lock()
	now := time.Now()
	f(now)
	r.unconfirmed = r.d.Unconfirmed(now)
	dropped, changed := r.review()
	r.mu.Unlock()
	for _, id := range dropped {
		r.Transport.Drop(id)
	}
	if changed {
		r.Transport.Tell()
		r.Coordinator.Nudge()
	}
}

// review compares the state of the detector with the state that was reported last, and tells the
// engine of changes. dropped has the members that are no longer reached. The caller holds mu.
func (r *reach) review() (dropped []string, changed bool) {
	if !r.isOpen() {
		return nil, false // the first review after the node is open reports everything
	}
	for _, id := range r.members {
		_, reached := r.d.Reached(id)
		if apart := !reached; apart != r.apart[id] {
			r.apart[id], changed = apart, true
			r.Logger.Debug("connection to a member", "peer", id, "reached", reached)
			if apart {
				dropped = append(dropped, id)
			}
		}
		if _, gone := r.d.Gone(id); gone != r.gone[id] {
			r.gone[id], changed = gone, true
			r.Logger.Info("member seen from here", "member", id, "gone", gone)
			if gone {
				r.lost++
			}
		}
	}
	if l := r.d.Links(); !l.Equal(r.links) {
		r.links, changed = l, true
		r.Engine.SetReach(core.Reach(l))
	}
	return dropped, changed
}

// Tell returns the report that heartbeats carry. Tell, Asked, Answered, Told and Ended implement
// transport.HeartbeatHandler.
func (r *reach) Tell() []byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	report := r.d.Report(r.revision.Load())
	if r.cluster < 2 { // programs that support only version 1 cannot parse the newer fields
		report.Seq = 0
	}
	return report.Append(nil)
}

func (r *reach) Asked(member string) { r.do(func(now time.Time) { r.d.Asked(now, member) }) }

func (r *reach) Answered(member string, told []byte) {
	r.heard(member, told, (*detector.Detector).Answered)
}

func (r *reach) Told(member string, told []byte) {
	r.heard(member, told, (*detector.Detector).Told)
}

func (r *reach) heard(member string, told []byte, note func(*detector.Detector, time.Time, string, detector.Report)) {
	report, err := detector.Parse(told)
	if err != nil {
		r.Logger.Warn("heartbeat cannot be read", "peer", member, "error", err)
		return
	}
	r.do(func(now time.Time) {
		note(r.d, now, member, report)
		r.compare(now, member, report.Revision)
	})
}

// behindFor is how long another member may have a newer placement before this member asks for it.
// Usually the log brings the placement sooner.
const behindFor = 500 * time.Millisecond

// compare asks another member for its placement if the log does not bring it here. That happens
// when the leader does not reach this member. The caller holds mu.
func (r *reach) compare(now time.Time, member string, revision uint64) {
	if revision <= r.revision.Load() || !r.isOpen() {
		delete(r.ahead, member)
		return
	}
	since, known := r.ahead[member]
	switch {
	case !known:
		r.ahead[member] = now
	case now.Sub(since) >= behindFor:
		r.ahead[member] = now
		r.Engine.Behind(member)
	}
}

func (r *reach) Ended(member string, dead bool) {
	r.do(func(now time.Time) { r.d.Ended(now, member, dead) })
}

// Gone reports whether no member reaches the given member, as far as this one knows, and since
// when. Gone, Reached, Unsure and Apart implement coordinator.Peers.
func (r *reach) Gone(member string) (since time.Time, gone bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.d.Gone(member)
}

// Reached reports whether this member reaches another member, and since when.
func (r *reach) Reached(member string) (since time.Time, reached bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.d.Reached(member)
}

// Unsure reports whether it is not known yet if this member reaches the start of another member that
// the placement lists. So a member that has restarted stays down until it has registered. Otherwise
// its keys would be given back to the process that has ended.
func (r *reach) Unsure(member string) bool {
	m, _ := r.latest().Member(member)
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.d.Unsure(member, m.Start)
}

// Apart reports whether this member has found out that it does not reach another member. Before it
// has checked, Apart returns false.
func (r *reach) Apart(member string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.apart[member]
}

// Counts returns how many members are gone now, and how often a member was found gone.
func (r *reach) Counts() (gone int, lost uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, g := range r.gone {
		if g {
			gone++
		}
	}
	return gone, r.lost
}

// Links returns the broken links that the engine was told last.
func (r *reach) Links() detector.Links {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.links // without a copy, because the lists in it are never changed
}

// UnconfirmedBy returns the reachable members that may still send this member's keys to another
// replica, because this member has just started or returned.
func (r *reach) UnconfirmedBy() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.unconfirmed // without a copy, because the list is never changed
}
