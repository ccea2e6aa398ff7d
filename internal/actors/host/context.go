package host

import (
	"context"
	"sync"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
)

// lazyCtx is the context of an activation or of a handler. It creates its Done channel and timer
// on the first call of Done, because most handlers never call it.
type lazyCtx struct {
	context.Context // the parent
	of              *Turn
	deadline        time.Time // zero: use the parent's deadline

	mu    sync.Mutex
	timed context.Context // nil until Done is called
	stop  context.CancelFunc
	ended bool
}

func (c *lazyCtx) Deadline() (time.Time, bool) {
	if c.deadline.IsZero() {
		return c.Context.Deadline()
	}
	return c.deadline, true
}

func (c *lazyCtx) Done() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.timed == nil {
		if c.deadline.IsZero() {
			c.timed, c.stop = context.WithCancel(c.Context)
		} else {
			c.timed, c.stop = context.WithDeadline(c.Context, c.deadline)
		}
		if c.ended {
			c.stop()
		}
	}
	return c.timed.Done()
}

func (c *lazyCtx) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.timed != nil:
		return c.timed.Err()
	case c.Context.Err() != nil:
		return c.Context.Err()
	case c.ended:
		return context.Canceled
	case !c.deadline.IsZero() && time.Now().After(c.deadline):
		return context.DeadlineExceeded
	}
	return nil
}

func (c *lazyCtx) Value(k any) any {
	if k == (calls.HandlerKey{}) {
		return c.of
	}
	c.mu.Lock()
	timed := c.timed
	c.mu.Unlock()
	if timed != nil { // exposes timed to package context, so that child contexts need no goroutine
		return timed.Value(k)
	}
	return c.Context.Value(k)
}

// end cancels the context. It is called when the handler returns or is interrupted, or when the
// activation ends.
func (c *lazyCtx) end() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.ended = true
	if c.stop != nil {
		c.stop()
	}
}

// turnCtx is the context of a handler. It also holds the Turn and a small buffer for the handler's
// changes, so that all three take a single allocation.
type turnCtx struct {
	lazyCtx
	turn    Turn
	changes [2]protocol.Change
	meta    string // encoded metadata of the message
}

func (c *turnCtx) Value(k any) any {
	if k == calls.ReceivedMetadata {
		return c.meta
	}
	return c.lazyCtx.Value(k)
}
