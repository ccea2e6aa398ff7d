package chainmailtest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"chainmail/actor"
	"chainmail/coordinator"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	actors "chainmail/internal/actors/host"
	internalmember "chainmail/internal/member"
	"chainmail/internal/raw"
	"chainmail/internal/scan"
	"chainmail/internal/syncx"
)

// clock is the clock that all members of a test cluster share. Cluster.Skip moves its time of day
// forward.
type clock struct{ skipped atomic.Int64 }

func (*clock) Now() time.Time    { return time.Now() }
func (c *clock) Wall() time.Time { return time.Now().Add(time.Duration(c.skipped.Load())) }

// Skip moves the members' time of day forward by d, without waiting that long. It stops at each time at which a
// workflow, a reminder, a delayed message or a TTL is due. There, and at the end, it waits until no workflow is
// running and all durable messages are delivered. So Skip(0) only waits for that.
//
// actor.Now and Cluster.Now include the skipped time, and time.Now does not.
func (c *Cluster) Skip(d time.Duration) {
	c.t.Helper()
	if d < 0 {
		c.t.Fatalf("chainmailtest: Skip by %s: the time must not be negative", d)
	}
	for end := c.Now().Add(d); ; {
		next := c.awaitIdle()
		if !c.Now().Before(end) {
			return
		}
		if next.IsZero() || next.After(end) {
			next = end
		}
		c.clock.skipped.Add(int64(max(next.Sub(c.Now()), 0)))
	}
}

// Now returns the members' time of day.
func (c *Cluster) Now() time.Time { return c.clock.Wall() }

// awaitIdle waits until no workflow is running and all durable messages are delivered. It returns
// the next time at which work is due, or the zero time. A listing of keys is not atomic, so it
// waits for two equal ones.
func (c *Cluster) awaitIdle() (next time.Time) {
	c.t.Helper()
	var before map[protocol.Key]string
	began := time.Now()
	c.until("workflows and durable messages are idle", func(ctx context.Context) error {
		syncx.Sleep(ctx, time.Since(began)/8) // listings are slow, so a long wait takes few
		stamps, dueAt, err := c.listIdleKeys(ctx)
		if err == nil && (before == nil || !maps.Equal(stamps, before)) {
			err = errors.New("keys are still being written")
		}
		before = stamps
		next = dueAt
		return err
	})
	return next
}

// listIdleKeys fails if any key has work to do now. Otherwise it returns the earliest time at
// which work is due, and the stamps of all workflow runs and keys with scheduled work, so that the
// caller can tell whether they still change.
func (c *Cluster) listIdleKeys(ctx context.Context) (stamps map[protocol.Key]string, next time.Time, _ error) {
	n, now, stamps := c.Any(), c.Now(), map[protocol.Key]string{}
	for _, typ := range scan.StoredTypes(coordinator.Of(n).Placement()) {
		isWorkflow := slices.ContainsFunc(c.opts.Types, func(t actor.Registered) bool {
			return t.Name() == typ && actors.TypeOf(t).IsWorkflow()
		})
		// Only with Backup does a listing have the internal pages that are checked below.
		for q, more := (raw.ListQuery{Type: typ, Limit: 1000, Backup: true}), true; more; {
			page, err := internalmember.Of(n).List(ctx, q)
			if err != nil {
				return nil, next, err
			}
			for _, x := range page.Items {
				for name, data := range x.Pages {
					dueAt := due.WallIn(data).Time()
					// The @active marker counts only for workflows. Other actors may have background
					// work that never ends.
					switch {
					case name == protocol.ActivePage && isWorkflow, strings.HasPrefix(name, protocol.PendingPrefix),
						name == protocol.DuePage && !dueAt.After(now):
						return nil, next, fmt.Errorf("%s/%s has the page %s", typ, x.Key, name)
					case name == protocol.DuePage && (next.IsZero() || dueAt.Before(next)):
						next = dueAt
					}
				}
				q.After = x.Key
				if isWorkflow || x.Pages[protocol.DuePage] != nil {
					stamps[protocol.Key{Type: typ, Name: x.Key}] = x.Stamp
				}
			}
			more = page.More
		}
	}
	return stamps, next, nil
}

// crasher kills and restarts the owner of a workflow run after each step, to test that the
// workflow survives crashes. See Options.CrashAfterEachStep.
type crasher struct {
	c *Cluster
	// lock is held until a member is back. Waiting for a sync.Mutex would stop virtual time.
	lock     chan struct{}
	crashed  map[string]bool // the IDs of steps
	isClosed bool
}

// crashDelay is the time between a step and its crash. A run's start is answered together with the
// beginning of its first step. If that answer were lost, the crashes could outlast its retries.
const crashDelay = 100 * time.Millisecond

// AfterStep restarts the member that has just run a workflow step, and waits until the cluster is
// stable again. It does so only once for each step ID.
func (k *crasher) AfterStep(owner, id string) {
	k.lock <- struct{}{}
	defer func() { <-k.lock }()
	i := slices.IndexFunc(k.c.all(), func(m member) bool { return m.id == owner && m.isActive() })
	if !k.isClosed && !k.crashed[id] && i >= 0 {
		k.crashed[id] = true
		time.Sleep(crashDelay)
		k.c.Restart(i)
		k.c.Settle()
	}
}

func (k *crasher) close() {
	k.lock <- struct{}{}
	k.isClosed = true
	<-k.lock
}
