package member

import (
	"context"
	"fmt"
	"runtime"
	"sync/atomic"
	"time"

	"chainmail/internal/detector"
)

// A member whose disk hangs looks alive to the other members, because it answers heartbeats, but it
// cannot serve. Therefore the guard reports in the heartbeats that the member hangs. The other
// members then treat it as lost: they elect another leader and take over its keys. When the disk
// works again, the member serves again. If the disk hangs for too long, the member ends.
const (
	// lookEach is how often the guard looks at the operations that may hang.
	lookEach = 100 * time.Millisecond
	// hangsAfter is how long a write may take before the member reports that it hangs. Calls wait
	// meanwhile.
	hangsAfter = 1500 * time.Millisecond
	// slowWaited allows more time on a disk that is often slow: a write hangs only after slowWaited
	// times the second-longest recent write.
	slowWaited = 3
	// maxStallTimeout bounds that time. Calls without a deadline have failed by then.
	maxStallTimeout = 10 * time.Second
	// endAfter is how long a write may take before the member ends.
	endAfter = 30 * time.Second
	// handOverLimit is how long a member that has failed has to give up the leadership and its keys
	// before it closes its connections.
	handOverLimit = time.Second
)

// guard stops this member if it must not continue. If the member only cannot serve at the moment,
// guard tells the other members.
type guard struct {
	*known
	registrar *registrar
	reach     *reach
	stalled   atomic.Pointer[string] // the operation that hangs, so that the member cannot serve; nil: none
	failed    chan struct{}          // closed when this member cannot go on
	failure   error                  // set before failed is closed
}

func (g *guard) run() {
	var s stalls
	look := time.NewTicker(lookEach)
	defer look.Stop()
	for {
		select {
		case <-g.Engine.Failed():
			g.fail(g.Engine.Err())
			return
		case <-g.Coordinator.Failed():
			g.fail(g.Coordinator.Err()) // a wrong placement sends calls and copies to the wrong members
			return
		case <-look.C:
			if err := g.lookForStall(&s); err != nil {
				g.fail(err)
				return
			}
		case <-g.ctx.Done():
			return
		}
	}
}

// stalls is what the guard remembers about slow operations.
type stalls struct {
	took time.Duration  // how long the oldest operation had taken at the last look
	loop bool           // that operation was a turn of the engine's loop, not a write
	slow detector.Worst // the slowest writes that have ended
}

// stallTimeout returns how long an operation may take before it counts as hanging. The engine's loop
// gets more time: on a slow machine one handler may take long, and would take as long on another
// member.
func (s *stalls) stallTimeout(loop bool) time.Duration {
	if loop {
		return maxStallTimeout
	}
	return min(max(hangsAfter, slowWaited*s.slow.Second()), maxStallTimeout)
}

// lookForStall tells the other members when an operation hangs, and when it no longer does. It
// returns an error if an operation hangs for too long.
func (g *guard) lookForStall(s *stalls) error {
	what, looks, loop := g.Watch.Look()
	took := time.Duration(looks) * lookEach
	s.slow.Age(time.Now())
	if took < s.took && !s.loop {
		s.slow.Add(time.Now(), s.took)
	}
	s.took, s.loop = took, loop
	hangs := g.stalled.Load() != nil
	switch {
	case took >= endAfter:
		return fmt.Errorf("member %s cannot serve: %s has taken more than %s; look at its disk and the kernel's log before you start it again", g.ID, what, endAfter)
	case !hangs && took >= s.stallTimeout(loop):
		g.stalled.Store(&what)
		g.Logger.Error("this member cannot serve: others take its keys over until that has ended", "member", g.ID, "reason", what, "elapsed", took)
		if loop {
			g.Logger.Error("what all goroutines do while the engine's loop stands still", "member", g.ID, "stacks", stacks())
		}
		g.reach.hangs(true)
	case hangs && took < hangsAfter:
		g.stalled.Store(nil)
		g.Logger.Warn("this member serves again", "member", g.ID)
		g.reach.hangs(false)
	}
	return nil
}

// Hangs returns the operation that hangs, so that this member cannot serve, or "".
func (g *guard) Hangs() string {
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

// fail ends the member because of an error. It closes the connections before it closes the node, so
// that the other members notice even if closing the node hangs.
func (g *guard) fail(err error) {
	g.failure = err
	g.Logger.Error("this member ends", "member", g.ID, "error", err)
	if g.stalled.Load() == nil && g.Coordinator.Led() && g.Coordinator.Err() == nil {
		ctx, done := context.WithTimeout(g.ctx, handOverLimit)
		g.Coordinator.StepAside(ctx)
		g.registrar.stopped(ctx)
		done()
	}
	g.Transport.Silence(true)
	close(g.failed)
	go g.Abort() // in a goroutine of its own, because Abort waits for the present one
}

// Failed returns a channel that is closed when this member cannot continue. See Node.Failed.
func (g *guard) Failed() <-chan struct{} { return g.failed }

// Err returns the reason why the member has failed. It returns nil until the channel of Failed is
// closed.
func (g *guard) Err() error {
	select {
	case <-g.failed:
		return g.failure
	default:
		return nil
	}
}
