package engine

import (
	"math"
	"sync"

	"chainmail/engine/core"
)

// calls are the open calls of callers at this member. Whoever removes a call sends its answer, so
// each call gets exactly one.
type calls struct {
	mu    sync.Mutex
	last  uint64 // the last id
	open  int    // calls in near and far
	ended bool
	// Most calls are in near, at their id modulo its length. That is faster than a map. A call is
	// in far if an older one has its place.
	near  [nearCalls]openCall
	far   map[uint64]openCall
	spare sync.Pool // channels of answered calls: empty, and nobody else uses them
}

// nearCalls is a few times the number of calls that a busy worker has open.
const nearCalls = 512

type openCall struct {
	id     uint64            // 0: an unused place
	answer chan core.Result  // capacity 1, so that sending never blocks; nil: reply takes the answer
	reply  func(core.Result) // does not block
	in     *core.Call        // with reply
	until  core.Time
}

func (x *openCall) end(r *core.Result) {
	if x.reply != nil {
		x.reply(*r)
		reuse(x.in, r.Code) // last, because r may be a part of it
	} else {
		x.answer <- *r
	}
}

// begin registers a call and returns how many are open. The id is 0 if the engine has ended.
func (c *calls) begin(x openCall) (id uint64, n int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.ended {
		return 0, 0
	}
	c.last++
	c.open++
	x.id = c.last
	if place := &c.near[x.id%nearCalls]; place.id == 0 {
		*place = x
		return x.id, c.open
	}
	if c.far == nil {
		c.far = map[uint64]openCall{}
	}
	c.far[x.id] = x
	return x.id, c.open
}

// number returns an id for a message that nobody waits for.
func (c *calls) number() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.last++
	return c.last
}

// channel returns a channel for an answer. free takes it back.
func (c *calls) channel() chan core.Result {
	if answer, ok := c.spare.Get().(chan core.Result); ok {
		return answer
	}
	return make(chan core.Result, 1)
}

func (c *calls) free(answer chan core.Result) { c.spare.Put(answer) }

// take removes a call. It reports whether the call was still open.
func (c *calls) take(id uint64) (x openCall, open bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.remove(id)
}

// remove is take for a caller that holds mu.
func (c *calls) remove(id uint64) (x openCall, open bool) {
	if place := &c.near[id%nearCalls]; place.id == id && id != 0 {
		x, *place, open = *place, openCall{}, true
	} else if x, open = c.far[id]; open {
		delete(c.far, id)
	}
	if open {
		c.open--
	}
	return x, open
}

func (c *calls) answer(id uint64, r *core.Result) {
	if x, open := c.take(id); open {
		x.end(r)
	}
}

// expire answers the calls whose time was up before now.
func (c *calls) expire(now core.Time, r *core.Result) {
	c.mu.Lock()
	defer c.mu.Unlock()
	check := func(x openCall) {
		if x.id != 0 && x.until < now {
			c.remove(x.id)
			x.end(r)
		}
	}
	for _, x := range c.far {
		check(x)
	}
	for i := 0; i < nearCalls && c.open > 0; i++ {
		check(c.near[i])
	}
}

// end answers all open calls. After it, begin accepts no new ones.
func (c *calls) end(r *core.Result) {
	c.mu.Lock()
	c.ended = true
	c.mu.Unlock()
	c.expire(math.MaxInt64, r)
}
