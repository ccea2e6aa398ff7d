package dns

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"slices"
	"time"
)

// fallbackDelay is how long a dial may take before the next address of the name is tried too, as in
// package net; see RFC 8305.
const fallbackDelay = 300 * time.Millisecond

// Dialer opens TCP connections, and keeps the addresses of their host names in a Cache.
type Dialer struct {
	*Cache
	connect func(ctx context.Context, network, addr string) (net.Conn, error)
}

// NewDialer returns a Dialer that uses net.DefaultResolver. connectTimeout limits the dial of one
// address, without its lookup. 0 means no limit.
func NewDialer(connectTimeout time.Duration) *Dialer {
	lookup := func(ctx context.Context, host string) ([]string, error) {
		return net.DefaultResolver.LookupHost(ctx, host)
	}
	return &Dialer{NewCache(lookup), (&net.Dialer{Timeout: connectTimeout}).DialContext}
}

// Dial connects to addr, which is host:port. Like those of package net, its errors are *net.OpError.
func (d *Dialer) Dial(ctx context.Context, addr string) (net.Conn, error) {
	host, port, err := net.SplitHostPort(addr)
	if _, notIP := netip.ParseAddr(host); err != nil || host == "" || notIP == nil {
		return d.connect(ctx, "tcp", addr)
	}
	q := d.start(host)
	known := q.await(ctx)
	if len(known.addrs) == 0 {
		err := cmp.Or(known.err, error(&net.AddrError{Err: "no address", Addr: host}))
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: err}
	}
	return d.dialFirst(ctx, known.addrs, port, q)
}

// attempt is the outcome of the dial of one address.
type attempt struct {
	conn net.Conn
	err  error
}

// dialFirst returns the first connection to any of ips, or the first error. It dials the next one
// whenever a dial has failed or has taken fallbackDelay. If q finds new addresses meanwhile, they come
// next, because a dial to an abandoned address hangs.
func (d *Dialer) dialFirst(ctx context.Context, ips []string, port string, q *query) (net.Conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	ended := make(chan attempt)
	started, running := 0, 0
	defer func() {
		cancel()
		// Other dials may have succeeded too, and their connections would leak.
		for range running {
			if late := <-ended; late.err == nil {
				late.conn.Close()
			}
		}
	}()
	lookedUp := q.done
	if q.isDone() && slices.Equal(ips, q.addrs) { // there is no news to wait for
		lookedUp = nil
	}
	var firstErr error
	for {
		var fallback <-chan time.Time
		if started < len(ips) {
			addr := net.JoinHostPort(ips[started], port)
			started++
			running++
			go func() {
				conn, err := d.connect(ctx, "tcp", addr)
				ended <- attempt{conn, err}
			}()
			fallback = time.After(fallbackDelay)
		}
		if running == 0 {
			return nil, firstErr
		}
		select {
		case a := <-ended:
			running--
			if a.err == nil {
				return a.conn, nil
			}
			firstErr = cmp.Or(firstErr, a.err)
		case <-fallback:
		case <-lookedUp:
			lookedUp = nil
			added := slices.DeleteFunc(slices.Clone(q.addrs), func(ip string) bool { return slices.Contains(ips, ip) })
			ips = slices.Concat(ips[:started], added, ips[started:])
		}
	}
}
