package core

import (
	"time"

	"chainmail/engine/protocol"
)

// SlowKey describes a key for which local calls have been pending for a long time.
type SlowKey struct {
	Key   protocol.Key
	Calls int           // number of such calls
	Age   time.Duration // of the oldest call
	Why   string        // why that call could not be routed; "" if it was delivered or sent
}

// lateWalk is the maximum number of pending calls that the search for slow keys (Core.Late)
// examines. It is more than a member usually has pending, and takes about a millisecond to scan.
const lateWalk = 1 << 14

// Late returns the keys whose calls have been pending for more than the given duration, oldest
// first, and no more than the given maximum. Watchers are excluded, because they normally wait for
// a long time.
func (c *Core) Late(longer time.Duration, maximum int) (out []SlowKey) {
	at := map[protocol.Key]int{}
	looked := 0
	for s := c.callers.order.first; s != nil && looked < lateWalk; s = s.next {
		looked++
		p := s.value
		age := time.Duration(c.env.now - p.arrived)
		if age <= longer {
			return out // later calls are younger
		}
		if protocol.MethodOf(p.Method).IsWatch {
			continue
		}
		i, ok := at[p.Key]
		if !ok && len(out) == maximum {
			// There is no room for another key, but later calls may count for the listed ones.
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
