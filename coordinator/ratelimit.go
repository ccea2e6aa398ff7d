package coordinator

import (
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
)

const (
	// commandsPerSecond limits the requests that each other member may send for the Raft log. A
	// member normally sends a few in a second. A broken one could keep the Raft log busy.
	commandsPerSecond = 20
	// commandBurst is how many commands a member can send at once.
	commandBurst = 500
	// maxLimiters is the number of per-member limiters above which idle ones are evicted.
	maxLimiters = 1024
)

// commandLimiter limits the rate at which each member sends commands for the Raft log.
type commandLimiter struct {
	refused atomic.Uint64

	mu       sync.Mutex
	byMember map[string]*rate.Limiter
}

// RefusedCommands returns how many requests of other members were refused because they exceeded
// the rate limit.
func (c *requestHandler) RefusedCommands() uint64 { return c.limiter.refused.Load() }

// allow counts a command, and reports whether its sender may send it now.
func (l *commandLimiter) allow(member string, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.byMember == nil {
		l.byMember = map[string]*rate.Limiter{}
	}
	if len(l.byMember) > maxLimiters {
		l.evictIdle(now)
	}
	if l.byMember[member] == nil {
		l.byMember[member] = rate.NewLimiter(commandsPerSecond, commandBurst)
	}
	if !l.byMember[member].AllowN(now, 1) {
		l.refused.Add(1)
		return false
	}
	return true
}

// prune frees the limiters of idle members, and so of those that have left.
func (l *commandLimiter) prune(now time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.evictIdle(now)
}

// evictIdle deletes the limiters that are as good as new. The caller holds mu.
func (l *commandLimiter) evictIdle(now time.Time) {
	maps.DeleteFunc(l.byMember, func(_ string, x *rate.Limiter) bool { return x.TokensAt(now) >= commandBurst })
}
