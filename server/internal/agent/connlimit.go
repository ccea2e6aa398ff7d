package agent

import (
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/internal/budget"
	"chainmail/internal/logging"
)

const (
	// reserveDivisor keeps 1/reserveDivisor of the connection limit for new connections, so that health
	// checks and operators get in while callers hold all others. Reads leave as much again to writes.
	reserveDivisor = 8
	// perAddressDivisor lets one remote address hold 1/perAddressDivisor of the connection limit. One
	// client therefore cannot hold all connections, while a proxy in front of the members still gets
	// many. Loopback addresses are exempt, for a proxy on the member's host.
	perAddressDivisor = 2
	// A caller has stalled once it has blocked a write for writeStallTime.
	writeStallTime = 2 * time.Second
)

// connState tells whether a connection can be evicted, and which limit it counts against.
type connState uint8

const (
	// connNew is the state of a connection from its start, and from each request's header, until hold
	// succeeds. So it covers handshakes, unfinished headers, strangers and health checks.
	connNew connState = iota
	// In these three states, a request is held. See connLimiter for when it is evicted.
	connReading   // GET or HEAD, which may be a long poll
	connWriting   // another method
	connStreaming // a response without an end, or a hijacked connection
	connIdle      // its last request was held
	connStates
)

func (s connState) isHeld() bool { return s != connNew && s != connIdle }

// connCounts has the number of slots in each state.
type connCounts [connStates]int

// connLimits are the limits of one HTTP server.
type connLimits struct {
	total    int // all connections
	requests int // those that are no streams; at most total
	streams  int // leaves a part of total to requests
}

// slot is the place of a connection in a connLimiter. A request of HTTP/2 has one too, because it
// takes about as much memory.
type slot struct {
	peer  net.Addr
	from  netip.Prefix // invalid for a loopback address
	close func() error // evicts it, without blocking

	awaitsBody atomic.Bool  // the body of its request has not arrived completely
	isReading  atomic.Bool  // net/http also reads after the body, to notice a disconnect
	writeBegan atomic.Int64 // Unix time in nanoseconds; 0 between writes

	// Guarded by connLimiter.mu.
	counts *connCounts // of from
	state  connState
	since  uint64 // connLimiter.changes when it entered state
}

// hasStalled reports whether the request waits for its caller, to send its body or to read its response.
func (s *slot) hasStalled(now time.Time) bool {
	began := s.writeBegan.Load()
	return s.isReading.Load() && s.awaitsBody.Load() || began != 0 && now.Sub(time.Unix(0, began)) >= writeStallTime
}

// connLimiter limits the connections of an HTTP server. Who is behind a connection is known only once
// it has sent a request, so no connection is refused. At the limit, it evicts another one:
//
//   - a new one, if they exceed the reserve, so that strangers cannot evict callers
//   - otherwise an idle one. There is one, because held connections do not fill the reserve.
//
// If too many requests are held, a further one evicts one whose caller has stalled, or else is refused.
// A stream may also evict one of an address that exceeds its share. The victim is always the oldest of the
// address that has the most.
type connLimiter struct {
	log     hclog.Logger
	headers *budget.Arrivals // for unfinished headers
	refused atomic.Uint64    // evicted connections, and requests that were not held

	mu      sync.Mutex
	limits  connLimits
	slots   map[*slot]struct{}
	total   connCounts
	from    map[netip.Prefix]*connCounts
	changes uint64 // number of changes of state so far
}

func newConnLimiter(log hclog.Logger, headers *budget.Arrivals, limits connLimits) *connLimiter {
	return &connLimiter{log: logging.Sampled(log), headers: headers, limits: limits,
		slots: map[*slot]struct{}{}, from: map[netip.Prefix]*connCounts{}}
}

// limit returns the maximum number of connections that are no streams.
func (l *connLimiter) limit() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.limits.requests
}

// setLimits replaces the limits. It closes no connection.
func (l *connLimiter) setLimits(limits connLimits) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.limits = limits
}

// counts returns the number of open connections in each state.
func (l *connLimiter) counts() connCounts {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.total
}

// add registers a new slot, and evicts another one if the limit is reached.
func (l *connLimiter) add(s *slot) {
	l.mu.Lock()
	var evicted *slot
	if len(l.slots)-l.total[connStreaming] >= l.capacity() {
		state := connIdle // there is none only if the limit was lowered
		if l.total[connNew] >= l.reserve() {
			state = connNew
		}
		evicted = l.takeVictim(func(other *slot) bool { return other.state == state })
	}
	if l.from[s.from] == nil {
		l.from[s.from] = new(connCounts)
	}
	s.counts = l.from[s.from]
	l.slots[s] = struct{}{}
	l.count(s, 1)
	l.setState(s, connNew)
	l.mu.Unlock()
	l.evict(evicted, "too many http connections are open, so an idle one is closed")
}

// beginRequest records that the header of a request has arrived.
func (l *connLimiter) beginRequest(s *slot) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.setState(s, connNew)
}

// endRequest records that a response has been sent.
func (l *connLimiter) endRequest(s *slot) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if s.state.isHeld() {
		l.setState(s, connIdle)
	}
}

// hold moves s to a held state until its response has been sent. It returns false if too many slots are
// held, in total or by the address of s.
func (l *connLimiter) hold(s *slot, state connState) bool {
	l.mu.Lock()
	var evicted []*slot
	isFull, isAddressFull := l.isFull(s, state)
	for isFull || isAddressFull {
		now := time.Now()
		victim := l.takeVictim(func(other *slot) bool {
			sharesLimit := other.state.isHeld() && (other.state == connStreaming) == (state == connStreaming)
			return sharesLimit && other.hasStalled(now) && (!isAddressFull || other.from == s.from)
		})
		if victim == nil && state == connStreaming {
			victim = l.takeVictim(func(other *slot) bool {
				return other.state == connStreaming && other.from != s.from && l.exceedsStreamQuota(other)
			})
		}
		if victim == nil {
			break
		}
		evicted = append(evicted, victim)
		isFull, isAddressFull = l.isFull(s, state)
	}
	isHeld := !isFull && !isAddressFull
	if isHeld {
		l.setState(s, state)
	}
	l.mu.Unlock()
	for _, victim := range evicted {
		l.evict(victim, "too many http requests are in progress, so one is closed")
	}
	if !isHeld {
		l.countRefusal("too many http requests are in progress", s)
	}
	return isHeld
}

// protectConn protects a connection of HTTP/2 like the request that it has just been admitted for.
func (l *connLimiter) protectConn(conn *slot, state connState) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if conn.state != connStreaming { // a stream outlasts the requests beside it
		l.setState(conn, state)
	}
}

// isFull reports whether all addresses together, and that of s, have reached their limits for a held
// state. The caller holds mu.
func (l *connLimiter) isFull(s *slot, state connState) (inTotal, forAddress bool) {
	if state == connStreaming {
		return l.total[connStreaming] >= max(l.limits.streams, 1), false
	}
	reaches := func(c *connCounts, limit int) bool {
		limit = max(limit, 1)
		// Long polls must not lock out writers.
		if state == connReading && c[connReading] >= limit-limit/(reserveDivisor-1) {
			return true
		}
		return c[connReading]+c[connWriting] >= limit
	}
	return reaches(&l.total, l.capacity()-l.reserve()), s.from.IsValid() && reaches(s.counts, l.capacity()/perAddressDivisor)
}

// exceedsStreamQuota reports whether the remote address of s has more than two thirds of the streams. It may
// have all, because it may be a proxy, but only until other addresses need them. The caller holds mu.
func (l *connLimiter) exceedsStreamQuota(s *slot) bool {
	return s.from.IsValid() && s.counts[connStreaming] > max(l.limits.streams*2/3, 1)
}

// capacity returns the number of slots for all but streams. The caller holds mu.
func (l *connLimiter) capacity() int {
	return min(l.limits.requests, l.limits.total-l.total[connStreaming])
}

// reserve returns the number of slots that are kept for new connections. The caller holds mu.
func (l *connLimiter) reserve() int { return max(l.limits.requests/reserveDivisor, 1) }

// takeVictim removes and returns the slot to evict among the candidates, or nil. The caller holds mu.
func (l *connLimiter) takeVictim(isCandidate func(*slot) bool) (worst *slot) {
	for s := range l.slots {
		switch {
		case !isCandidate(s):
		case worst == nil, s.counts[s.state] > worst.counts[worst.state]:
			worst = s
		case s.counts[s.state] == worst.counts[worst.state] && s.since < worst.since:
			worst = s
		}
	}
	l.forget(worst)
	return worst
}

// evict closes a result of takeVictim.
func (l *connLimiter) evict(s *slot, message string) {
	if s != nil {
		s.close()
		l.countRefusal(message, s)
	}
}

func (l *connLimiter) countRefusal(message string, s *slot) {
	l.refused.Add(1)
	l.log.Warn(message, "peer", s.peer, "limit", l.limit())
}

// setState changes the state of s, unless it has been removed. The caller holds mu.
func (l *connLimiter) setState(s *slot, state connState) {
	if _, isOpen := l.slots[s]; !isOpen {
		return
	}
	l.changes++
	l.count(s, -1)
	s.state = state
	s.since = l.changes
	l.count(s, 1)
}

// count adds n to the numbers of slots in the state of s. The caller holds mu.
func (l *connLimiter) count(s *slot, n int) {
	l.total[s.state] += n
	s.counts[s.state] += n
}

func (l *connLimiter) remove(s *slot) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.forget(s)
}

// forget removes s, which may be nil or removed already. The caller holds mu.
func (l *connLimiter) forget(s *slot) {
	if _, isOpen := l.slots[s]; !isOpen {
		return
	}
	delete(l.slots, s)
	l.count(s, -1)
	if *s.counts == (connCounts{}) {
		delete(l.from, s.from)
	}
}
