package coordinator

import (
	"cmp"
	"maps"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
)

const (
	// DefaultCommands is the default of Config.Commands. A member normally sends a few commands a
	// second. A broken one could keep the Raft log busy.
	DefaultCommands = 20
	// commandBurst is how many commands a member can send at once.
	commandBurst = 500
	// maxLimiters is the number of per-member limiters above which idle ones are evicted.
	maxLimiters = 1024
)

// commandLimiter limits the rate at which each member sends commands for the Raft log.
type commandLimiter struct {
	refused atomic.Uint64

	mu       sync.Mutex
	limit    rate.Limit
	byMember map[string]*rate.Limiter
}

// SetCommands replaces Config.Commands. 0 means the default.
func (c *requestHandler) SetCommands(perSecond int) {
	c.limiter.set(cmp.Or(perSecond, DefaultCommands))
}

// RefusedCommands returns how many requests were refused because of Config.Commands.
func (c *requestHandler) RefusedCommands() uint64 { return c.limiter.refused.Load() }

// set changes the rate, and must be called before allow. A new rate resets every member to a full
// burst.
func (l *commandLimiter) set(perSecond int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if limit := rate.Limit(perSecond); limit != l.limit {
		l.limit, l.byMember = limit, map[string]*rate.Limiter{}
	}
}

// allow counts a command, and reports whether its sender may send it now.
func (l *commandLimiter) allow(member string, now time.Time) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.byMember) > maxLimiters {
		maps.DeleteFunc(l.byMember, func(_ string, x *rate.Limiter) bool { return x.TokensAt(now) >= commandBurst })
	}
	if l.byMember[member] == nil {
		l.byMember[member] = rate.NewLimiter(l.limit, commandBurst)
	}
	if !l.byMember[member].AllowN(now, 1) {
		l.refused.Add(1)
		return false
	}
	return true
}
