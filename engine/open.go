package engine

import (
	"math"
	"sync"

	"chainmail/engine/core"
)

// calls are the open calls of callers at this member. Whoever removes a call sends its answer, so
// each call gets exactly one.
//
// The low half of a call's id is its place in a list, which is faster than a map. The high half
// counts the calls, so that a late answer does not reach the next call in that place.
type calls struct {
	mu     sync.Mutex
	count  uint32
	open   []openCall // an unused place has the id 0
	unused []uint32
	ended  bool
	spare  sync.Pool // channels of answered calls: empty, and nobody else uses them
}

// noPlace is in the ids of messages that nobody waits for.
const noPlace = math.MaxUint32

type openCall struct {
	id     uint64
	answer chan core.Result  // capacity 1, so that sending never blocks; nil: reply takes the answer
	reply  func(core.Result) // does not block
	in     *core.Call        // with reply
	until  core.Time
}

func (x *openCall) end(r *core.Result) {
	if x.reply != nil {
		reuse(x.in, r.Code)
		x.reply(*r)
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
	place := uint32(len(c.open))
	if last := len(c.unused) - 1; last >= 0 {
		place, c.unused = c.unused[last], c.unused[:last]
	} else {
		c.open = append(c.open, openCall{})
	}
	x.id = c.nextID(place)
	c.open[place] = x
	return x.id, len(c.open) - len(c.unused)
}

// number returns an id for a message that nobody waits for.
func (c *calls) number() uint64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.nextID(noPlace)
}

// nextID never returns 0. The caller holds mu.
func (c *calls) nextID(place uint32) uint64 {
	c.count = max(c.count+1, 1)
	return uint64(c.count)<<32 | uint64(place)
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
	place := uint32(id)
	if id == 0 || uint64(place) >= uint64(len(c.open)) || c.open[place].id != id {
		return x, false
	}
	x, c.open[place] = c.open[place], openCall{}
	c.unused = append(c.unused, place)
	return x, true
}

func (c *calls) answer(id uint64, r *core.Result) {
	if x, open := c.take(id); open {
		x.end(r)
	}
}

// placesKept is how many places stay when no call is open. expire looks at each of them.
const placesKept = 1024

// expire answers the calls whose time was up before now.
func (c *calls) expire(now core.Time, r *core.Result) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for i := range c.open {
		if c.open[i].until >= now {
			continue
		}
		if x, open := c.remove(c.open[i].id); open {
			x.end(r)
		}
	}
	if len(c.open) > placesKept && len(c.unused) == len(c.open) {
		c.open, c.unused = nil, nil
	}
}

// end answers all open calls. After it, begin accepts no new ones.
func (c *calls) end(r *core.Result) {
	c.mu.Lock()
	c.ended = true
	c.mu.Unlock()
	c.expire(math.MaxInt64, r)
}
