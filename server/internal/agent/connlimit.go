package agent

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"

	"chainmail/internal/budget"
	"chainmail/internal/logging"
	"chainmail/transport"
)

const (
	// reserveDivisor keeps 1/reserveDivisor of the connection limit for new connections, so that health
	// checks and operators get in while callers hold all others.
	reserveDivisor = 8
	// perAddressDivisor lets one remote address hold 1/perAddressDivisor of the connection limit. One
	// client therefore cannot hold all connections, while a proxy in front of the members still gets
	// many. Loopback addresses are exempt, for a proxy on the member's host.
	perAddressDivisor = 2
)

// connState tells whether a connection can be evicted.
type connState uint8

const (
	// connNew is the state of a connection from its start, and from each request's header, until hold
	// succeeds. So it covers handshakes, unfinished headers, strangers and health checks.
	connNew  connState = iota
	connHeld           // a request of a caller is in progress; it is never evicted
	connIdle           // its last request was held
	connStates
)

// connLimiter limits the connections of an HTTP server. Who is behind a connection is known only once
// it has sent a request, so no connection is refused. At the limit, it evicts another one:
//
//   - a new one, if they exceed the reserve, so that strangers cannot evict callers
//   - otherwise an idle one. There is one, because held connections do not fill the reserve.
//
// Among those it takes the oldest of the address that has the most.
type connLimiter struct {
	log     hclog.Logger
	headers *budget.Account // for unfinished headers
	refused atomic.Uint64   // evicted connections, and requests that were not held

	mu      sync.Mutex
	maximum int
	conns   map[*limitedConn]struct{}
	total   connCounts
	from    map[netip.Prefix]*connCounts
	changes uint64 // number of changes of state so far
}

// connCounts has the number of connections in each state.
type connCounts [connStates]int

// limitedConn is a connection that counts against a connLimiter until it is closed, even if a handler
// has hijacked it.
type limitedConn struct {
	net.Conn
	limiter *connLimiter
	from    netip.Prefix // invalid for a loopback address

	headerBytes atomic.Int64 // memory for the unfinished handshake or header
	blowUp      atomic.Int64 // what each further byte adds to headerBytes; 0 once the header is complete
	isOwnUser   atomic.Bool  // see checkUser

	// Guarded by limiter.mu.
	counts *connCounts // of from
	state  connState
	since  uint64 // limiter.changes when it entered state
}

const (
	// net/http holds a header of empty fields at headerBlowUp times its size.
	headerBlowUp = 20
	// A connection that holds more than smallHeaderBytes while it waits for the rest needs memory of the budget.
	smallHeaderBytes = 40 << 10
	// maxHeaderFields bounds the memory of a complete header, which a request may hold for minutes.
	maxHeaderFields = 100
)

var errHeaderMemory = errors.New("too many connections are sending long headers")

func (c *limitedConn) Read(b []byte) (int, error) {
	if before := int(c.headerBytes.Load()); before > smallHeaderBytes {
		if !c.limiter.headers.Reserve(before, 0) {
			c.limiter.countRefusal(errHeaderMemory.Error(), c)
			return 0, errHeaderMemory
		}
		defer c.limiter.headers.Release(before)
	}
	n, err := c.Conn.Read(b)
	c.headerBytes.Add(int64(n) * c.blowUp.Load())
	return n, err
}

// countReads begins a new count of headerBytes.
func (c *limitedConn) countReads(blowUp int64) {
	c.headerBytes.Store(0)
	c.blowUp.Store(blowUp)
}

// limitHeaderFields refuses the requests with more than maxHeaderFields, and passes the others to h.
func limitHeaderFields(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if len(r.Header) > maxHeaderFields {
			w.Header().Set("Connection", "close")
			http.Error(w, fmt.Sprintf("the header has more than %d fields", maxHeaderFields), http.StatusRequestHeaderFieldsTooLarge)
			return
		}
		h.ServeHTTP(w, r)
	})
}

func (c *limitedConn) Close() error {
	defer c.limiter.remove(c) // only then is the descriptor free
	return c.Conn.Close()
}

// CloseWrite lets net/http deliver a response although the request was not read to its end.
func (c *limitedConn) CloseWrite() error {
	if tcp, ok := c.Conn.(*net.TCPConn); ok {
		return tcp.CloseWrite()
	}
	return nil
}

// limitedListener passes its connections to a connLimiter. It must be beneath TLS, because closing a
// TLS connection can block.
type limitedListener struct {
	net.Listener
	limiter *connLimiter
}

func (l limitedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	added, evicted := l.limiter.add(conn)
	if evicted != nil {
		evicted.Close()
		l.limiter.countRefusal("too many http connections are open, so an idle one is closed", evicted)
	}
	return added, nil
}

func newConnLimiter(log hclog.Logger, headers *budget.Account, maximum int) *connLimiter {
	return &connLimiter{log: logging.Sampled(log), headers: headers, maximum: maximum,
		conns: map[*limitedConn]struct{}{}, from: map[netip.Prefix]*connCounts{}}
}

func (l *connLimiter) limit() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.maximum
}

// setLimit sets the maximum number of connections. It closes none.
func (l *connLimiter) setLimit(maximum int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.maximum = maximum
}

// open returns the number of open connections.
func (l *connLimiter) open() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.conns)
}

// connKey is the key of the *limitedConn in the context of a request.
type connKey struct{}

// withConn is the http.Server.ConnContext hook.
func withConn(ctx context.Context, conn net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, beneathTLS(conn))
}

func beneathTLS(conn net.Conn) *limitedConn {
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn()
	}
	return conn.(*limitedConn)
}

// trackState is the http.Server.ConnState hook.
func (l *connLimiter) trackState(conn net.Conn, s http.ConnState) {
	c := beneathTLS(conn)
	switch _, isTLS := conn.(*tls.Conn); {
	case s == http.StateNew && isTLS: // until the handshake ends
		c.countReads(1)
	case s == http.StateNew, s == http.StateIdle:
		c.countReads(headerBlowUp)
	default: // net/http keeps reading during a request, and cancels it if a read fails
		c.countReads(0)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case s == http.StateActive:
		l.setState(c, connNew)
	case s == http.StateIdle && c.state == connHeld:
		l.setState(c, connIdle)
	}
}

// hold protects the connection of r from eviction until the response has been sent. It returns false if
// too many connections are held, in total or by r's address.
func (l *connLimiter) hold(r *http.Request) bool {
	c := r.Context().Value(connKey{}).(*limitedConn)
	l.mu.Lock()
	isFull := l.total[connHeld] >= max(l.maximum-l.reserve(), 1)
	isAddressFull := c.from.IsValid() && c.counts[connHeld] >= max(l.maximum/perAddressDivisor, 1)
	isHeld := !isFull && !isAddressFull
	if isHeld {
		l.setState(c, connHeld)
	}
	l.mu.Unlock()
	if !isHeld {
		l.countRefusal("too many http requests are in progress", c)
	}
	return isHeld
}

func (l *connLimiter) countRefusal(message string, c *limitedConn) {
	l.refused.Add(1)
	l.log.Warn(message, "peer", c.RemoteAddr(), "limit", l.limit())
}

// reserve returns the number of connections that are kept for new ones. The caller holds mu.
func (l *connLimiter) reserve() int { return max(l.maximum/reserveDivisor, 1) }

// add registers a new connection. It also returns the connection that the caller must close, or nil.
func (l *connLimiter) add(conn net.Conn) (added, evicted *limitedConn) {
	c := &limitedConn{Conn: conn, limiter: l}
	if a, ok := conn.RemoteAddr().(*net.TCPAddr); ok && !a.IP.IsLoopback() {
		c.from = transport.Origin(a)
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	switch {
	case len(l.conns) < l.maximum:
	case l.total[connNew] >= l.reserve():
		evicted = l.victim(connNew)
	default:
		evicted = l.victim(connIdle) // there is none only if the limit was lowered
	}
	if l.from[c.from] == nil {
		l.from[c.from] = new(connCounts)
	}
	c.counts = l.from[c.from]
	l.conns[c] = struct{}{}
	l.count(c, 1)
	l.setState(c, connNew)
	return c, evicted
}

// victim returns the connection in the given state to evict, or nil. The caller holds mu.
func (l *connLimiter) victim(s connState) (worst *limitedConn) {
	for c := range l.conns {
		switch {
		case c.state != s:
		case worst == nil, c.counts[s] > worst.counts[s]:
			worst = c
		case c.counts[s] == worst.counts[s] && c.since < worst.since:
			worst = c
		}
	}
	return worst
}

// setState changes the state of c, unless it is closed. The caller holds mu.
func (l *connLimiter) setState(c *limitedConn, s connState) {
	if _, isOpen := l.conns[c]; !isOpen {
		return
	}
	l.changes++
	l.count(c, -1)
	c.state = s
	c.since = l.changes
	l.count(c, 1)
}

// count adds n to the numbers of connections in the state of c. The caller holds mu.
func (l *connLimiter) count(c *limitedConn, n int) {
	l.total[c.state] += n
	c.counts[c.state] += n
}

func (l *connLimiter) remove(c *limitedConn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if _, isOpen := l.conns[c]; !isOpen {
		return
	}
	delete(l.conns, c)
	l.count(c, -1)
	if *c.counts == (connCounts{}) {
		delete(l.from, c.from)
	}
}
