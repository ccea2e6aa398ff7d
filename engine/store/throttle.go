package store

import (
	"sync/atomic"
	"time"
)

// throttle slows writes down while they are faster than checkpoints. Otherwise they would fill the WAL,
// and one of them would wait for seconds. Other members would take that for a disk that hangs.
type throttle struct {
	left  atomic.Int64  // the part of the running checkpoint that is not done, in throttleParts
	moved chan struct{} // capacity 1: left has changed
}

const (
	throttleParts = 1 << 16
	// maxThrottleDelay is the longest delay of one write. A checkpoint that hangs stops writes only when the
	// WAL is full.
	maxThrottleDelay = 2 * checkpointTime
)

func (p *throttle) set(left, total int) {
	p.left.Store(int64(left) * throttleParts / int64(total))
	select {
	case p.moved <- struct{}{}:
	default:
	}
}

// ahead reports whether writes have used too much of a file of the WAL. They may use the first half
// immediately, and the second one as the checkpoint of the other file advances.
func (p *throttle) ahead(used, size int64) bool {
	return min(used, size) > size-size*p.left.Load()/(2*throttleParts)
}

// wait delays a write while writes are ahead.
func (p *throttle) wait(used, size int64) {
	if !p.ahead(used, size) {
		return
	}
	for maximum := time.After(maxThrottleDelay); p.ahead(used, size); {
		select {
		case <-p.moved:
		case <-maximum:
			return
		}
	}
}
