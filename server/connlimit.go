package server

import (
	"net"
	"net/http"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"

	"chainmail/internal/logging"
	"chainmail/transport"
)

const (
	// connDivisor limits API connections to 1/connDivisor of the file descriptor limit, which
	// leaves the rest for the cluster port and the store.
	connDivisor = 4
	// perAddressDivisor limits one remote address to 1/perAddressDivisor of the connection limit.
	// One client therefore cannot take all connections, while a proxy in front of the members
	// still gets many. Loopback addresses are exempt, for a proxy on the member's host.
	perAddressDivisor = 2
)

// connLimiter limits the API's connections, in total and per remote address. At the total limit, a
// new connection evicts the oldest one that has not sent a request yet, so connections that never
// send anything cannot lock clients out.
type connLimiter struct {
	log     hclog.Logger
	refused atomic.Uint64

	mu      sync.Mutex
	maximum int
	all     int
	from    map[netip.Prefix]int
	silent  []net.Conn // connections that have not sent a request yet, the oldest first
}

func newConnLimiter(log hclog.Logger) *connLimiter {
	return &connLimiter{log: logging.Sampled(log), from: map[netip.Prefix]int{}}
}

func (c *connLimiter) limit() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.maximum
}

// setLimit sets the maximum number of API connections. It uses a lower one if the process's file
// descriptor limit is too small for it.
func (c *connLimiter) setLimit(maximum int, descriptors int64) {
	if descriptors/connDivisor < int64(maximum) {
		c.log.Warn("few file descriptors, so the API accepts fewer connections; "+
			"allow more, for example with LimitNOFILE in the systemd unit", "limit", descriptors, "wanted", maximum*connDivisor)
		maximum = int(descriptors / connDivisor)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.maximum = maximum
}

// trackState counts the open connections, as the http.Server.ConnState hook. It closes those that
// exceed a limit; their clients then try another member.
func (c *connLimiter) trackState(conn net.Conn, s http.ConnState) {
	from := transport.Origin(conn.RemoteAddr())
	if a, ok := conn.RemoteAddr().(*net.TCPAddr); ok && a.IP.IsLoopback() {
		from = netip.Prefix{} // exempt from the per-address limit
	}
	switch s {
	case http.StateNew:
		if out, limit := c.add(conn, from); out != nil {
			out.Close()
			c.refused.Add(1)
			c.log.Warn("http connection refused: too many are open", "peer", from.String(), "limit", limit)
		}
	case http.StateActive:
		c.mu.Lock()
		defer c.mu.Unlock()
		c.markActive(conn)
	case http.StateClosed, http.StateHijacked:
		c.remove(conn, from)
	}
}

// add registers a new connection. If that exceeds a limit, it returns the connection to close
// and the limit. Otherwise out is nil.
func (c *connLimiter) add(conn net.Conn, from netip.Prefix) (out net.Conn, limit int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.all++
	c.from[from]++
	c.silent = append(c.silent, conn)
	maxPerAddress := max(c.maximum/perAddressDivisor, 1)
	switch {
	case from.IsValid() && c.from[from] > maxPerAddress:
		out = conn
		limit = maxPerAddress
	case c.all > c.maximum:
		out = c.silent[0]
		limit = c.maximum
	default:
		return nil, 0
	}
	c.markActive(out)
	return out, limit
}

// markActive removes conn from the connections that have not sent a request yet, so that it is no
// longer a candidate for eviction. The caller must hold c.mu.
func (c *connLimiter) markActive(conn net.Conn) {
	if i := slices.Index(c.silent, conn); i >= 0 {
		c.silent = slices.Delete(c.silent, i, i+1)
	}
}

func (c *connLimiter) remove(conn net.Conn, from netip.Prefix) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.markActive(conn)
	c.all--
	c.from[from]--
	if c.from[from] == 0 {
		delete(c.from, from)
	}
}

// open returns the number of open connections.
func (c *connLimiter) open() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.all
}
