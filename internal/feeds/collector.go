package feeds

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/kinds"
)

const (
	// idleFeedTTL is how long a feed goes on without a watcher.
	idleFeedTTL = time.Hour
	// maxConcurrentAsks is how many keys a collector asks at the same time.
	maxConcurrentAsks = 1024
	// gatherTimeout is how long the changes of other keys wait for a key that is busy or unavailable.
	gatherTimeout = 20 * time.Millisecond
)

// collector delivers the changes of keys to their feed. It runs at the owner of the feed.
type collector struct {
	keeper  *Keeper
	of      core.Watched
	ctx     context.Context
	stop    context.CancelFunc
	wg      sync.WaitGroup
	watched atomic.Bool // a watcher has asked since run last looked

	asked   map[string]bool // keys that have not answered yet; only run uses it
	answers chan taskResult // capacity maxConcurrentAsks, so that sending never blocks
}

// taskResult is the answer of a task's key.
type taskResult struct {
	task    kinds.Task
	changes []byte
	err     error
}

func newCollector(k *Keeper, of core.Watched) *collector {
	c := &collector{keeper: k, of: of, asked: map[string]bool{}, answers: make(chan taskResult, maxConcurrentAsks)}
	c.ctx, c.stop = context.WithCancel(k.ctx)
	return c
}

// run works until the feed or its activation ends.
func (c *collector) run() {
	defer c.wg.Wait()
	last, watched := "", time.Now()
	for c.ctx.Err() == nil && !c.keeper.cluster.Ended(c.of.ID) {
		tasks, err := c.tasks(last)
		if len(tasks) > 0 {
			last = tasks[len(tasks)-1].Name
			c.start(tasks)
			err = c.deliver()
		}
		if c.watched.Swap(false) {
			watched = time.Now()
		} else if time.Since(watched) > idleFeedTTL {
			err = c.end()
		}
		if err != nil { // the feed keeps the tasks
			pause(c.ctx)
		}
	}
}

// end removes the feed. It does not wait long if Raft has no leader, because a watcher may come
// back.
func (c *collector) end() error {
	ctx, done := context.WithTimeout(c.ctx, time.Second)
	defer done()
	return c.keeper.cluster.End(ctx, c.of.ID)
}

// tasks returns the tasks after the one with a name. It waits for some seconds if there are none.
func (c *collector) tasks(after string) ([]kinds.Task, error) {
	b, err := c.keeper.cluster.Ask(c.ctx, c.of.Feed(), kinds.FeedWork, []byte(after))
	if err != nil {
		return nil, err
	}
	return kinds.ParseTasks(b)
}

func (c *collector) start(tasks []kinds.Task) {
	for _, t := range tasks {
		if !c.asked[t.Key] && len(c.asked) < maxConcurrentAsks {
			c.asked[t.Key] = true
			c.wg.Go(func() { c.take(t) })
		}
	}
}

func (c *collector) take(t kinds.Task) {
	changes, err := c.keeper.cluster.Ask(c.ctx, core.Key{Type: c.of.Type, Name: t.Key}, core.OutboxMethod, t.Message(c.of.ID))
	if err != nil {
		pause(c.ctx)
	}
	c.answers <- taskResult{t, changes, err}
}

// deliver sends the answers of the keys to the feed. Slow keys are left to a later call.
func (c *collector) deliver() error {
	for {
		body := c.gather()
		if len(body) == 0 {
			return nil
		}
		if _, err := c.keeper.cluster.Ask(c.ctx, c.of.Feed(), kinds.FeedDone, body); err != nil || len(body) < kinds.FeedBatch {
			return err
		}
	}
}

func (c *collector) gather() (body []byte) {
	slow := time.After(gatherTimeout)
	for len(c.asked) > 0 && len(body) < kinds.FeedBatch {
		select {
		case x := <-c.answers:
			if delete(c.asked, x.task.Key); x.err == nil {
				body = kinds.AppendDone(body, &x.task, x.changes)
			}
		case <-slow:
			return body
		}
	}
	return body
}
