package member

import (
	"context"
	"fmt"
	"runtime"
	"sync/atomic"
	"time"

	"chainmail/internal/detector"
	"chainmail/internal/syncx"
)

// A member whose disk hangs cannot serve, but it still answers heartbeats and so looks alive. The
// watchdog (see supervisor) therefore reports the stall in the heartbeats. The other members then treat the
// member as unreachable: they elect another leader if necessary, and take over its keys. When the
// disk recovers, the member serves again. If the stall lasts too long, the member shuts down.
const (
	// stallCheckInterval is how often the watchdog checks the operations that may hang.
	stallCheckInterval = 100 * time.Millisecond
	// minStallTimeout is how long a write may take before the member reports a stall. Calls are blocked
	// until then.
	minStallTimeout = 1500 * time.Millisecond
	// slowDiskFactor extends that timeout on a disk that is often slow, to slowDiskFactor times the
	// second-longest recent write.
	slowDiskFactor = 3
	// slowWriteTime is how long two recent writes must have taken for the member to yield its keys. Its
	// engine blocks while the backlog of writes is full, and with the extended timeout that is no stall.
	slowWriteTime = time.Second
	// maxStallTimeout caps the extended timeout. Calls without a deadline have failed by then.
	maxStallTimeout = 10 * time.Second
	// fatalStallTimeout is how long an operation may hang before the member shuts down.
	fatalStallTimeout = 30 * time.Second
	// handOverTimeout is how long a failed member may spend on giving up the Raft leadership and its
	// keys before it closes its connections.
	handOverTimeout = time.Second
)

// CopiesWrite is the text with which the watchdog names a write to the store if it hangs.
const CopiesWrite = "a write to the store of copies"

// supervisor runs the watchdog. It stops this member after a fatal error, and tells the other members
// while this one is temporarily stalled.
type supervisor struct {
	*clusterView
	lifecycle    *lifecycle
	reachability *reachability
	stalled      atomic.Pointer[string] // description of the stalled operation, or nil
	failed       chan struct{}          // closed after a fatal error
}

func (g *supervisor) run() {
	var s stalls
	for {
		select {
		case <-g.Engine.Failed():
			g.fail(g.Engine.Err())
			return
		case <-g.Coordinator.Failed():
			g.fail(g.Coordinator.Err()) // a wrong placement sends calls and copies to the wrong members
			return
		case <-time.After(syncx.UntilNext(stallCheckInterval)):
			if g.Durable && g.Store.Err() != nil {
				g.Engine.Fail(g.Store.Err())
			}
			if err := g.checkStall(&s); err != nil {
				g.fail(err)
				return
			}
		case <-g.ctx.Done():
			return
		}
	}
}

// stalls is the state that the watchdog keeps between two checks for stalls.
type stalls struct {
	took time.Duration  // age of the oldest operation at the last check
	loop bool           // that operation was an iteration of the engine's loop, not a write
	slow detector.Worst // durations of the slowest recently completed writes
}

// stallTimeout returns how long an operation may take before it counts as stalled. The engine's
// loop gets more time than a write: on a slow machine a single handler may run for long, and
// failing over would not help, because it would take as long on another member.
func (s *stalls) stallTimeout(loop bool) time.Duration {
	if loop {
		return maxStallTimeout
	}
	return min(max(minStallTimeout, slowDiskFactor*s.slow.Second()), maxStallTimeout)
}

// checkStall tells the other members when a stall begins or ends. It returns an error if an
// operation has been hanging for fatalStallTimeout.
func (g *supervisor) checkStall(s *stalls) error {
	what, looks, loop := g.Watch.Look()
	took := time.Duration(looks) * stallCheckInterval
	s.slow.Age(time.Now())
	if took < s.took && !s.loop {
		// The oldest write has ended. Its duration extends the stall timeout of a slow disk. A slow
		// iteration of the engine's loop says nothing about the disk.
		s.slow.Add(time.Now(), s.took)
	}
	s.took = took
	s.loop = loop
	g.reportSlowDisk(s.slow.Second())
	hangs := g.stalled.Load() != nil
	switch {
	case took >= fatalStallTimeout:
		return fmt.Errorf("member %s cannot serve: %s has taken more than %s; "+
			"look at its disk and the kernel's log before you start it again", g.ID, what, fatalStallTimeout)
	case !hangs && took >= s.stallTimeout(loop):
		g.stalled.Store(&what)
		g.Logger.Error("this member cannot serve: others take its keys over until that has ended",
			"member", g.ID, "reason", what, "elapsed", took)
		if loop {
			g.Logger.Error("goroutine dump of the stalled engine loop", "member", g.ID, "stacks", stacks())
		}
		g.reachability.setStalled(true)
	case hangs && took < minStallTimeout:
		// The stall timeout may have grown since the stall began, and that alone must not end it.
		g.stalled.Store(nil)
		g.Logger.Warn("this member serves again", "member", g.ID)
		g.reachability.setStalled(false)
	}
	return nil
}

// reportSlowDisk makes this member yield its keys while its writes take slowWriteTime or longer.
func (g *supervisor) reportSlowDisk(writeTime time.Duration) {
	isSlow := writeTime >= slowWriteTime
	switch wasSlow := g.reachability.diskSlow.Swap(isSlow); {
	case isSlow && !wasSlow:
		g.Logger.Warn("the disk is slow, so other members own this member's keys", "member", g.ID, "elapsed", writeTime)
	case !isSlow && wasSlow:
		g.Logger.Info("the disk is no longer slow", "member", g.ID)
	}
}

// Hangs describes the stalled operation that keeps this member from serving. It returns "" if
// there is none.
func (g *supervisor) Hangs() string {
	if what := g.stalled.Load(); what != nil {
		return *what
	}
	return ""
}

// stacks returns the stacks of all goroutines, cut off after 1 MiB.
func stacks() string {
	b := make([]byte, 1<<20)
	return string(b[:runtime.Stack(b, true)])
}

// fail shuts the member down after the fatal error err. It closes the connections before the node
// closes itself, so that the other members notice even if closing the node hangs.
func (g *supervisor) fail(err error) {
	g.Logger.Error("this member ends", "member", g.ID, "error", err)
	if g.stalled.Load() == nil && g.Coordinator.HasLeader() && g.Coordinator.Err() == nil {
		ctx, done := context.WithTimeout(g.ctx, handOverTimeout)
		g.Coordinator.StepAside(ctx)
		g.lifecycle.stopped(ctx)
		done()
	}
	g.Transport.Silence()
	g.end(err) // first, so that Err has the reason when calls begin to fail
	close(g.failed)
}

// Failed returns a channel that is closed when this member cannot continue. The node must then close
// itself.
func (g *supervisor) Failed() <-chan struct{} { return g.failed }
