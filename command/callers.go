package command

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
	// connDivisor limits the connections of the API to 1/connDivisor of the file descriptors, so that
	// some are left for the cluster port and the store.
	connDivisor = 4
	// perAddressDivisor limits the connections of one remote address to 1/perAddressDivisor of all. So one client
	// cannot take all, and a proxy in front of the members still has many. Loopback addresses can
	// have all, for a proxy on the member's machine.
	perAddressDivisor = 2
)

// callers counts the connections of the API, in total and by remote address. When all are taken, a
// new connection replaces the oldest one that has not sent a request. So idle connections cannot
// keep callers out.
type callers struct {
	log     hclog.Logger
	refused atomic.Uint64

	mu      sync.Mutex
	maximum int
	all     int
	from    map[netip.Prefix]int
	silent  []net.Conn // connections that have not sent a request yet, the oldest first
}

func newCallers(log hclog.Logger) *callers {
	return &callers{log: logging.Sampled(log), from: map[netip.Prefix]int{}}
}

func (c *callers) limit() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.maximum
}

// setLimit sets how many connections are allowed, in a process that may have so many file
// descriptors.
func (c *callers) setLimit(maximum int, descriptors int64) {
	if descriptors/connDivisor < int64(maximum) {
		c.log.Warn("few file descriptors, so the API accepts fewer connections; allow more, for example with LimitNOFILE in the systemd unit",
			"limit", descriptors, "wanted", maximum*connDivisor)
		maximum = int(descriptors / connDivisor)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.maximum = maximum
}

// count is the server's ConnState hook. It closes connections beyond the limits, and their clients
// try another member.
func (c *callers) count(conn net.Conn, s http.ConnState) {
	from := transport.Origin(conn.RemoteAddr())
	if a, ok := conn.RemoteAddr().(*net.TCPAddr); ok && a.IP.IsLoopback() {
		from = netip.Prefix{} // bounded only in total
	}
	switch s {
	case http.StateNew:
		if out, limit := c.enter(conn, from); out != nil {
			out.Close()
			c.refused.Add(1)
			c.log.Warn("http connection refused: too many are open", "peer", from.String(), "limit", limit)
		}
	case http.StateActive:
		c.mu.Lock()
		defer c.mu.Unlock()
		c.heard(conn)
	case http.StateClosed, http.StateHijacked:
		c.leave(conn, from)
	}
}

// enter counts a connection. If that exceeds a limit, enter returns the limit and the connection to
// close.
func (c *callers) enter(conn net.Conn, from netip.Prefix) (out net.Conn, limit int) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.all++
	c.from[from]++
	c.silent = append(c.silent, conn)
	maxPerAddress := max(c.maximum/perAddressDivisor, 1)
	switch {
	case from.IsValid() && c.from[from] > maxPerAddress:
		out, limit = conn, maxPerAddress
	case c.all > c.maximum:
		out, limit = c.silent[0], c.maximum
	default:
		return nil, 0
	}
	c.heard(out)
	return out, limit
}

// heard removes a connection from the silent ones. The caller holds c.mu.
func (c *callers) heard(conn net.Conn) {
	if i := slices.Index(c.silent, conn); i >= 0 {
		c.silent = slices.Delete(c.silent, i, i+1)
	}
}

func (c *callers) leave(conn net.Conn, from netip.Prefix) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.heard(conn)
	c.all--
	if c.from[from]--; c.from[from] == 0 {
		delete(c.from, from)
	}
}

// open returns the number of connections.
func (c *callers) open() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.all
}
