package transport

import (
	"cmp"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"
)

// Limits bounds inbound connections and their requests. Zero fields take the values of
// DefaultLimits. Only tests change OneMember.
type Limits struct {
	Members   int // connections from all members together
	OneMember int // connections from a single member
	// Silent limits unidentified connections: those that have not sent their HELLO yet, and those
	// of clients that have not authenticated yet.
	Silent     int
	SilentFrom int // unidentified connections per remote address; the local host is exempt

	Clients     int // connections from all clients together
	ClientCalls int // concurrent requests per client connection
}

// DefaultLimits holds the defaults for Limits. A member opens up to seven connections to each
// peer: two for Raft, one for control, one for each lane and one for heartbeats. So the Members
// limit is enough for several hundred members. It must not be tight: if heartbeat connections were
// refused, healthy members would be considered unreachable.
var DefaultLimits = Limits{
	Members: 4096, OneMember: 16,
	Silent: 64, SilentFrom: 8,
	Clients: 1024, ClientCalls: 1024,
}

func (l Limits) withDefaults() Limits {
	d := DefaultLimits
	return Limits{
		Members:     cmp.Or(l.Members, d.Members),
		OneMember:   cmp.Or(l.OneMember, d.OneMember),
		Silent:      cmp.Or(l.Silent, d.Silent),
		SilentFrom:  cmp.Or(l.SilentFrom, d.SilentFrom),
		Clients:     cmp.Or(l.Clients, d.Clients),
		ClientCalls: cmp.Or(l.ClientCalls, d.ClientCalls),
	}
}

// SetLimits replaces the limits on inbound connections and their requests. It does not close
// existing connections.
func (t *Transport) SetLimits(l Limits) { t.conns.limits.Store(new(l.withDefaults())) }

// evictAfter is how long a connection may stay unidentified before a new one from the same address
// can evict it. Members send their HELLO much sooner.
const evictAfter = time.Second

// Origin returns the prefix that identifies a remote host for per-host limits: its IPv4 address,
// or its IPv6 /64 network, because a host can choose any address in that network. If a is not a
// TCP address, Origin returns an invalid prefix, and only the total limit applies to the
// connection.
func Origin(a net.Addr) netip.Prefix {
	t, ok := a.(*net.TCPAddr)
	if !ok {
		return netip.Prefix{}
	}
	ip := t.AddrPort().Addr().Unmap().WithZone("")
	bits := 64
	if ip.Is4() {
		bits = 32
	}
	p, _ := ip.Prefix(bits) // the invalid prefix after an error
	return p
}

// isLocalHost reports whether the other end of a connection is on this machine. Connections to any
// address of 127.0.0.0/8 come from 127.0.0.1.
func isLocalHost(c net.Conn) bool {
	from, ok := c.RemoteAddr().(*net.TCPAddr)
	to, _ := c.LocalAddr().(*net.TCPAddr)
	return ok && (from.IP.Equal(to.IP) || from.IP.Equal(net.IPv4(127, 0, 0, 1)))
}

// pendingConns tracks the inbound connections whose peers have not identified themselves yet,
// oldest first, in order to limit their number (see Limits.Silent). It is guarded by connTable.mu.
type pendingConns struct {
	conns      []pendingConn
	from       map[netip.Prefix]int // number of connections by origin
	evictAfter time.Duration        // tests replace the default
}

type pendingConn struct {
	c     net.Conn
	from  netip.Prefix
	since time.Time
}

// add starts to track c, a new inbound connection whose peer has not identified itself yet. If the
// total limit or the limit for c's origin (its remote host) is reached, add evicts the oldest
// connection that meets one of these conditions, or returns ErrLimit if there is none:
//   - It has the same origin as c and has been unidentified for evictAfter.
//   - Its origin has the most connections, and c's origin has fewer and is below its limit.
//
// Without eviction, an attacker could lock out members by holding idle connections. Members send
// their HELLO immediately, so they are rarely evicted.
func (s *pendingConns) add(c net.Conn, from netip.Prefix, l Limits) error {
	count := s.from[from]
	maximum := l.SilentFrom
	if !from.IsValid() || isLocalHost(c) {
		// Many members may share such an origin and start together, so only the total limit
		// applies.
		maximum = l.Silent
	}
	if count >= maximum || len(s.conns) >= l.Silent {
		highest := 0
		for _, n := range s.from {
			highest = max(highest, n)
		}
		mayEvictOthers := count < maximum && count < highest
		i := slices.IndexFunc(s.conns, func(x pendingConn) bool {
			ownAndOverdue := x.from == from && time.Since(x.since) >= s.evictAfter
			return ownAndOverdue || mayEvictOthers && s.from[x.from] == highest
		})
		if i < 0 {
			return fmt.Errorf("%d connections have not identified themselves, %d of them from %s; "+
				"at most %d and %d are allowed: %w", len(s.conns), count, from, l.Silent, maximum, ErrLimit)
		}
		evicted := s.conns[i].c
		s.remove(evicted)
		evicted.Close()
	}
	s.conns = append(s.conns, pendingConn{c, from, time.Now()})
	s.from[from]++
	return nil
}

// remove stops counting c as an unidentified connection. It does nothing if c is not one.
func (s *pendingConns) remove(c net.Conn) {
	i := slices.IndexFunc(s.conns, func(x pendingConn) bool { return x.c == c })
	if i < 0 {
		return
	}
	from := s.conns[i].from
	s.from[from]--
	if s.from[from] == 0 {
		delete(s.from, from)
	}
	s.conns = slices.Delete(s.conns, i, i+1)
}
