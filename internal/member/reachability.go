package member

import (
	"maps"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/internal/detector"
	"chainmail/internal/syncx"
)

const (
	// heartbeatsPerTimeout is the number of heartbeat intervals in one timeout: the interval is
	// DownAfter / heartbeatsPerTimeout, clamped to the limits below.
	heartbeatsPerTimeout = 5
	maxHeartbeatInterval = 200 * time.Millisecond
	minHeartbeatInterval = 10 * time.Millisecond
)

// reachability runs the failure detector, and passes changes in reachability to the engine, the
// coordinator and the other members. It implements transport.HeartbeatHandler and
// coordinator.Peers.
type reachability struct {
	*clusterView
	every    time.Duration
	reported chan struct{} // capacity 1: a report has changed the detector, and run has to review it
	diskFull atomic.Bool   // see store.Space.IsFull
	diskSlow atomic.Bool   // see slowWriteTime

	mu               sync.Mutex
	lost             uint64 // number of times that a member was found gone
	d                *detector.Detector
	reviewed         uint64          // generation of d at the last review
	links            detector.Links  // the links last passed to the engine
	members          []string        // members that get heartbeats
	unreachableByAll map[string]bool // members that no member reaches
	unreachable      map[string]bool // members that this member does not reach

	unconfirmed []string // see detector.Detector.Unconfirmed
}

func newReachability(k *clusterView) *reachability {
	r := &reachability{clusterView: k, every: max(minHeartbeatInterval, min(k.DownAfter/heartbeatsPerTimeout, maxHeartbeatInterval)),
		reported: make(chan struct{}, 1), unreachableByAll: map[string]bool{}, unreachable: map[string]bool{}}
	r.d = detector.New(detector.Config{Self: r.ID, Start: r.StartNumber(), Every: r.every, Timeout: r.DownAfter}, time.Now())
	r.d.SetYielding(true)
	return r
}

// run drives the failure detector until the member stops. It regularly checks for members that do
// not answer, and acts on changes in the others' heartbeat reports.
func (r *reachability) run() {
	tick := time.NewTicker(r.every / 2)
	defer tick.Stop()
	for {
		select {
		case <-tick.C:
			yielding := !r.serves()
			r.do(func(now time.Time) {
				r.d.SetFull(r.diskFull.Load())
				r.d.SetImpaired(r.diskSlow.Load() || r.Clock.isWrong())
				r.d.SetYielding(yielding)
				r.d.Tick(now)
			})
		case <-r.reported:
			// All members report an event at about the same time, and a review goes over all of them. So
			// let the other reports arrive first.
			runtime.Gosched()
			r.do(func(time.Time) {})
		case <-r.ctx.Done():
			return
		}
	}
}

// storeCheckInterval is how often a member measures its free disk space and the backlog of compactions.
const storeCheckInterval = 100 * time.Millisecond

// watchStore tells the other members while this member's disk is full, and the engine while compactions
// are behind. It has its own goroutine, because a file system that hangs must not stop the failure detector.
func (r *reachability) watchStore() {
	for throttled := false; r.Durable && syncx.Sleep(r.ctx, syncx.UntilNext(storeCheckInterval)); {
		if r.isOpen() && r.Store.Usage().IsBehind != throttled {
			throttled = !throttled
			r.Engine.Throttle(throttled)
		}
		space := r.Store.Space()
		switch was := r.diskFull.Swap(space.IsFull()); {
		case space.IsFull() && !was:
			r.Logger.Error("the disk is almost full, so this member stores no new data: delete keys, add a member or enlarge the disk",
				"member", r.ID, "free", space.FreeBytes, "reserve", space.ReserveBytes)
		case !space.IsFull() && was:
			r.Logger.Info("there is enough disk space again", "member", r.ID, "free", space.FreeBytes)
		}
	}
}

// setStalled tells the other members whether this member is stalled and cannot serve.
func (r *reachability) setStalled(on bool) {
	r.do(func(time.Time) { r.d.SetHangs(on) })
}

// setUnfit sets whether this member asks all members to give the keys of another one to other replicas.
func (r *reachability) setUnfit(member string, isUnfit bool) {
	r.do(func(time.Time) { r.d.SetUnfit(member, isUnfit) })
}

// watch sets the members that get heartbeats: the other members of the placement.
func (r *reachability) watch(p *membership.Placement) {
	var ids []string
	for _, m := range p.Members {
		if m.ID != r.ID && m.Incarnation != 0 {
			ids = append(ids, m.ID)
		}
	}
	yielding := !r.serves()
	self, _ := p.Member(r.ID)
	// A member that is only joining the ring does not count as unfilled, because a standby must
	// stay ready during the change.
	unfilled := len(p.Base) == 0 || self.Refilling && membership.In(p.Base, r.ID)
	eligible := r.isSelf(self) && self.Phase == membership.Serving && !self.Down && !unfilled
	r.do(func(now time.Time) {
		r.d.SetYielding(yielding)
		r.d.Watch(now, p.Revision, ids)
		r.d.SetEligible(now, eligible)
		r.members = ids
		left := func(id string, _ bool) bool { return !slices.Contains(ids, id) }
		maps.DeleteFunc(r.unreachableByAll, left)
		maps.DeleteFunc(r.unreachable, left)
	})
	r.Transport.Watch(ids)
	r.Clock.onPlacement()
}

// do calls f with mu held, to update the detector. If reachability changes as a result, do
// notifies the transport, the engine and the coordinator.
func (r *reachability) do(f func(now time.Time)) {
	r.mu.Lock()
	now := time.Now()
	f(now)
	if r.d.Generation() == r.reviewed {
		r.mu.Unlock()
		return
	}
	r.reviewed = r.d.Generation()
	r.unconfirmed = r.d.Unconfirmed(now)
	dropped, changed := r.review()
	hasUpdate := r.d.TakeUpdate()
	r.mu.Unlock()
	for _, id := range dropped {
		r.Transport.Drop(id)
	}
	if changed || hasUpdate {
		r.Transport.SendHeartbeats()
	}
	if changed {
		r.Coordinator.Nudge()
	}
}

// review passes changes in reachability from the failure detector to the engine, and reports
// whether there were any. dropped lists the members that have just become unreachable. The caller
// holds mu.
func (r *reachability) review() (dropped []string, changed bool) {
	if !r.isOpen() {
		return nil, false // the first review after the node is open reports everything
	}
	for _, id := range r.members {
		_, reached := r.d.Reached(id)
		if unreachable := !reached; unreachable != r.unreachable[id] {
			r.unreachable[id] = unreachable
			changed = true
			r.Logger.Debug("connection to a member", "peer", id, "reached", reached)
			if unreachable {
				dropped = append(dropped, id)
			} else {
				r.Clock.onReached()
			}
		}
		if _, gone := r.d.UnreachableByAll(id); gone != r.unreachableByAll[id] {
			r.unreachableByAll[id] = gone
			changed = true
			r.Logger.Info("member seen from here", "member", id, "gone", gone)
			if gone {
				// This count only feeds the metric members_lost_total.
				r.lost++
			}
		}
	}
	if l := r.d.Links(); !l.Equal(r.links) {
		r.links = l
		changed = true
		r.Engine.SetReach(core.Reach(l))
	}
	return dropped, changed
}

// Payload returns the payload of this member's heartbeats: its own state and which members it
// reaches. It and the methods named On... implement transport.HeartbeatHandler.
func (r *reachability) Payload() []byte {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.d.Report(r.revision.Load()).Append(nil)
}

func (r *reachability) OnSend(member string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.d.OnSend(time.Now(), member)
}

func (r *reachability) OnAnswer(member string, told []byte) {
	r.onReport(member, told, (*detector.Detector).OnAnswer)
}

func (r *reachability) OnLanesChecked(member string, isStalled bool) {
	r.mu.Lock()
	before := r.d.Generation()
	r.d.SetLinkStalled(member, isStalled) // run reviews it at its next tick
	hasChanged := r.d.Generation() != before
	r.mu.Unlock()
	switch {
	case hasChanged && isStalled:
		r.Logger.Warn("a member answers heartbeats, but data does not reach it: check firewalls and the MTU between the two",
			"member", r.ID, "peer", member)
	case hasChanged:
		r.Logger.Info("data reaches a member again", "member", r.ID, "peer", member)
	}
}

func (r *reachability) OnHeartbeat(member string, told []byte) {
	r.onReport(member, told, (*detector.Detector).OnHeartbeat)
}

func (r *reachability) onReport(member string, told []byte, note func(*detector.Detector, time.Time, string, detector.Report)) {
	report, err := detector.Parse(told)
	if err != nil {
		r.Logger.Warn("heartbeat cannot be read", "peer", member, "error", err)
		return
	}
	if report.Revision > r.revision.Load() && r.isOpen() && r.Coordinator.IsPlacementSource(member) {
		r.WantPlacement()
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	note(r.d, time.Now(), member, report)
	if r.d.Generation() != r.reviewed { // most heartbeats have no news
		syncx.Signal(r.reported)
	}
}

func (r *reachability) OnDisconnect(member string, dead bool) {
	r.do(func(now time.Time) { r.d.OnDisconnect(now, member, dead) })
}

// UnreachableByAll reports whether no member reaches the given member, as far as this one knows, and since
// when. It, Reached, Unknown and Unreachable implement coordinator.Peers.
func (r *reachability) UnreachableByAll(member string) (since time.Time, gone bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.d.UnreachableByAll(member)
}

// Reached reports whether this member reaches another member, and since when.
func (r *reachability) Reached(member string) (since time.Time, reached bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.d.Reached(member)
}

// Unknown reports whether the failure detector has no verdict yet on the process that the placement
// lists for the given member. This keeps a restarted member marked as down until its new process
// has registered. Otherwise its keys would be given back to the process that has exited.
func (r *reachability) Unknown(member string) bool {
	if !r.isOpen() { // the coordinator may become the leader before Start
		return true
	}
	m, _ := r.Placement().Member(member)
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.d.Unknown(member, m.Start)
}

// Unreachable reports whether the failure detector has found that this member cannot reach the given
// one. It returns false while that is still unknown.
func (r *reachability) Unreachable(member string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.unreachable[member]
}

// Counts returns, for metrics, the number of members that no member reaches now, and the total
// number of times that a member became unreachable in this way.
func (r *reachability) Counts() (gone int, lost uint64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, g := range r.unreachableByAll {
		if g {
			gone++
		}
	}
	return gone, r.lost
}

// Links returns the view of the cluster's connectivity that was last passed to the engine.
func (r *reachability) Links() detector.Links {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.links // no copy needed: its slices are never modified
}

// FullDisks returns the members that report a full disk, including this one.
func (r *reachability) FullDisks() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.links.Full // no copy needed: the slice is never modified
}

// awaitsPeers reports whether the failure detector does not have p yet, or still waits for its members.
func (r *reachability) awaitsPeers(p *membership.Placement) bool {
	if r.revision.Load() < p.Revision {
		return true
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.d.AwaitsPeers()
}

// UnconfirmedBy returns the reachable members that may still send this member's keys to another
// replica, because this member has just started or returned.
func (r *reachability) UnconfirmedBy() []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.unconfirmed // no copy needed: the slice is never modified
}
