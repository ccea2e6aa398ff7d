package actor

import (
	"context"
	"sync"
	"time"

	"chainmail/engine/core"
	"chainmail/internal/metadata"
)

// lazyCtx is the context of an activation or of a handler. What its Done needs is created only if
// somebody waits for it, because most do not.
type lazyCtx struct {
	context.Context // the parent
	of              *Turn
	deadline        time.Time // zero: that of the parent

	mu    sync.Mutex
	timed context.Context // nil until Done is called
	stop  context.CancelFunc
	over  bool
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
		if c.over {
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
	case c.over:
		return context.Canceled
	case !c.deadline.IsZero() && time.Now().After(c.deadline):
		return context.DeadlineExceeded
	}
	return nil
}

func (c *lazyCtx) Value(k any) any {
	if k == (turnKey{}) {
		return c.of
	}
	c.mu.Lock()
	timed := c.timed
	c.mu.Unlock()
	if timed != nil { // package context finds it here, and then needs no goroutine for a child
		return timed.Value(k)
	}
	return c.Context.Value(k)
}

// end ends the context when the handler has returned or the activation has ended, or earlier.
func (c *lazyCtx) end() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.over = true
	if c.stop != nil {
		c.stop()
	}
}

// turnCtx is the context of a handler. It has room for the turn and for what the handler changes,
// because one object is cheaper than several.
type turnCtx struct {
	lazyCtx
	turn    Turn
	changes [2]core.Change
	meta    string // of the message
}

func (c *turnCtx) Value(k any) any {
	if k == metadata.Received {
		return c.meta
	}
	return c.lazyCtx.Value(k)
}

// streamCtx is the context of a stream's handler. It lives as long as the stream, and refers to the
// turn in which the handler is currently running.
type streamCtx struct {
	context.Context
	i     *instance
	first context.Context // of the message that began the stream; only its values are used
}

func (c streamCtx) Value(k any) any {
	switch k {
	case turnKey{}:
		if t := c.i.turn.Load(); t != nil {
			return t
		}
	case metadata.Received:
		if m := c.i.running.Load(); m != nil {
			return m.meta
		}
	}
	if v := c.Context.Value(k); v != nil { // package context must not find the end of first
		return v
	}
	return c.first.Value(k)
}
