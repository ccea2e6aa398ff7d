package member

import (
	"sync"
	"sync/atomic"
	"time"

	"chainmail/admin"
	"chainmail/internal/actors/due"
	"chainmail/internal/machine"
	"chainmail/internal/syncx"
)

// clockTolerance is how far a wall clock may be from the cluster time and still be used. NTP keeps
// clocks much closer, so they then need no correction.
const clockTolerance = 500 * time.Millisecond

// Clock keeps the cluster time: the time of day of the majority of the ring. TTLs, reminders and all
// other stored times go by it. It is safe for concurrent use.
//
// The cluster time advances with the monotonic clock, and only a comparison with the other members
// moves it; see timekeeper. So a jump of this member's wall clock has no effect, even before anybody
// has noticed it. But the jump may be right, as after a suspend. So messages wait for the next
// comparison; see clockGate.
//
// Clocks are compared by their origins. An origin is what a clock would have shown at began, if it
// had run like this member's monotonic clock since then. It changes only by jumps and drift.
type Clock struct {
	machine machine.Clock // nil: time.Now
	began   time.Time
	state   atomic.Pointer[clockState] // nil: the cluster time is unknown
	wanted  chan struct{}              // capacity 1: a comparison is due

	mu      sync.Mutex
	waiting []func() // called after the next comparison
	stopped chan struct{}
}

// clockState is the result of a comparison. It is immutable.
type clockState struct {
	cluster  time.Time // origin of the cluster time
	own      time.Time // origin of this member's wall clock at the comparison
	isWrong  bool      // that clock is an outlier
	isCommon bool      // most clocks show the cluster time
	isSole   bool      // the ring has no other member, so this clock is the majority
	isGuess  bool      // no other member has answered yet, so cluster is own
}

// isOutlier reports whether a member with the given clock should yield its keys. If all clocks
// differ, none does, because one member would otherwise own all keys.
func (s *clockState) isOutlier(origin time.Time) bool {
	return s.isCommon && isFarOff(origin, s.cluster)
}

func newClock(m machine.Clock) *Clock {
	return &Clock{machine: m, began: time.Now(), wanted: make(chan struct{}, 1), stopped: make(chan struct{})}
}

// Wall returns the cluster time, as Unix time in nanoseconds. While that is unknown, just after the
// start, it returns the time on this member's clock.
func (c *Clock) Wall() uint64 { return c.wallBy(c.state.Load()) }

// DueWall returns the time up to which work is due. That is Wall, or 0 while the cluster time is
// unknown. It begins a comparison if this member's clock has jumped.
func (c *Clock) DueWall() uint64 {
	if !c.isCompared() {
		c.wantComparison()
	}
	s := c.state.Load()
	if s == nil {
		return 0
	}
	return c.wallBy(s)
}

// ComparedWall is like Wall, but first waits for a comparison if this member's clock has jumped.
func (c *Clock) ComparedWall() uint64 {
	if !c.isCompared() {
		compared := make(chan struct{})
		c.afterComparison(func() { close(compared) })
		select {
		case <-compared:
		case <-c.stopped:
		}
	}
	return c.Wall()
}

// Own returns the time on this member's wall clock, which may be wrong.
func (c *Clock) Own() time.Time {
	own, elapsed := c.read()
	return own.Add(elapsed)
}

// agreed returns the cluster time, or the zero time while that is unknown or a guess.
func (c *Clock) agreed() time.Time {
	s := c.state.Load()
	if s == nil || s.isGuess {
		return time.Time{}
	}
	return s.cluster.Add(time.Since(c.began))
}

func (c *Clock) wallBy(s *clockState) uint64 {
	origin, elapsed := c.read()
	if s != nil && !s.isSole && !isNear(origin, s.cluster) {
		origin = s.cluster
	}
	return uint64(due.WallOf(origin.Add(elapsed)))
}

// read returns the origin of this member's wall clock, and the time on its monotonic clock.
func (c *Clock) read() (own time.Time, elapsed time.Duration) {
	now := time.Now()
	elapsed = now.Sub(c.began)
	switch m := c.machine.(type) {
	case interface{ Wall() time.Time }:
		now = m.Wall()
	case machine.Clock:
		now = m.Now()
	}
	return now.Round(0).Add(-elapsed), elapsed // Round drops the monotonic reading, which hides jumps
}

// isCompared reports whether this member's clock has been compared since its start and its last jump.
func (c *Clock) isCompared() bool {
	s := c.state.Load()
	own, _ := c.read()
	return s != nil && isNear(own, s.own)
}

// isWrong reports whether the last comparison has found this member's clock far off.
func (c *Clock) isWrong() bool {
	s := c.state.Load()
	return s != nil && s.isWrong
}

func (c *Clock) wantComparison() { syncx.Signal(c.wanted) }

// afterComparison has f called at the end of a comparison that has not begun yet. f must not block.
// It is never called if the member stops first.
func (c *Clock) afterComparison(f func()) {
	c.mu.Lock()
	c.waiting = append(c.waiting, f)
	c.mu.Unlock()
	c.wantComparison()
}

func (c *Clock) takeWaiting() []func() {
	c.mu.Lock()
	defer c.mu.Unlock()
	waiting := c.waiting
	c.waiting = nil
	return waiting
}

// onReached is called when another member has become reachable, before the engine learns of it.
// The clocks may have diverged meanwhile. A guess must not delete keys that now have a quorum.
func (c *Clock) onReached() {
	if s := c.state.Load(); s != nil && s.isGuess {
		c.state.CompareAndSwap(s, nil)
	}
	c.wantComparison()
}

// onPlacement is called for each new placement, whose ring may have grown.
func (c *Clock) onPlacement() {
	if s := c.state.Load(); s == nil || s.isSole {
		c.wantComparison()
	}
}

func isNear(a, b time.Time) bool { return a.Sub(b).Abs() <= clockTolerance }

func isFarOff(a, b time.Time) bool { return a.Sub(b).Abs() > admin.MaxClockOffset }
