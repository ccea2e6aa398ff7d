package core

import "time"

// SlowKey is a key for which callers at this member have waited for long.
type SlowKey struct {
	Key   Key
	Calls int           // that wait
	Age   time.Duration // of the oldest call
	Why   string        // why no member has that call; "" if one has it
}

// lateWalk is how many calls Late looks at. It is above what a member usually has, and takes about a
// millisecond.
const lateWalk = 1 << 14

// Late returns the keys of calls that have not been answered for longer than a time, the oldest
// first. It returns at most most keys. Watchers do not count, because they may wait for long.
func (c *Core) Late(longer time.Duration, maximum int) (out []SlowKey) {
	at := map[Key]int{}
	looked := 0
	for s := c.callers.order.first; s != nil && looked < lateWalk; s = s.then {
		looked++
		p := s.of
		age := time.Duration(c.now - p.came)
		if age <= longer {
			return out // later calls are younger
		}
		if p.awaitsChange() {
			continue
		}
		i, ok := at[p.Key]
		if !ok && len(out) == maximum {
			continue
		}
		if !ok {
			i = len(out)
			at[p.Key] = i
			out = append(out, SlowKey{Key: p.Key, Age: age})
			if p.waiting {
				out[i].Why = p.why
			}
		}
		out[i].Calls++
	}
	return out
}
