package transport

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"time"
)

// Limits bounds inbound connections and their requests. Zero fields take the values of
// DefaultLimits.
type Limits struct {
	Members   int // connections from all members together
	OneMember int // connections from a single member
	// Silent limits unidentified connections: those that have not sent their HELLO yet, and those
	// of clients that have not authenticated yet.
	Silent     int
	SilentFrom int // unidentified connections per remote address; the local host is exempt

	Clients     int // connections from all clients together
	ClientCalls int // concurrent requests per client connection
	ClientBytes int // total size of those requests, in bytes
}

// DefaultLimits holds the defaults for Limits. A member opens up to seven connections to each
// peer: two for Raft, one for control, one for each lane and one for heartbeats. So the Members
// limit is enough for several hundred members. It must not be tight: if heartbeat connections were
// refused, healthy members would be considered unreachable. ClientBytes fits several messages of
// the maximum size.
var DefaultLimits = Limits{Members: 4096, OneMember: 16, Silent: 64, SilentFrom: 8, Clients: 1024, ClientCalls: 1024, ClientBytes: 64 << 20}

func (l Limits) withDefaults() Limits {
	d := DefaultLimits
	return Limits{cmp.Or(l.Members, d.Members), cmp.Or(l.OneMember, d.OneMember), cmp.Or(l.Silent, d.Silent), cmp.Or(l.SilentFrom, d.SilentFrom),
		cmp.Or(l.Clients, d.Clients), cmp.Or(l.ClientCalls, d.ClientCalls), cmp.Or(l.ClientBytes, d.ClientBytes)}
}

// SetLimits replaces the limits. It does not close existing connections.
func (t *Transport) SetLimits(l Limits) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.limits = l.withDefaults()
}

// silentFor is how long a connection may stay unidentified before a new one from the same address
// can evict it. Members send their HELLO much sooner.
const silentFor = time.Second

// maxSkipped is the number of frames of unknown kinds at which a connection is closed. A newer
// version may send a few such frames during an upgrade. If a member keeps sending them after it
// has reconnected, it is assumed to run a newer version, and its connections stay open.
const maxSkipped = 3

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
	p, err := ip.Prefix(bits)
	if err != nil {
		return netip.Prefix{}
	}
	return p
}

// ownHost reports whether the other end of a connection is on this machine. Connections to any
// address of 127.0.0.0/8 come from 127.0.0.1.
func ownHost(c net.Conn) bool {
	from, ok := c.RemoteAddr().(*net.TCPAddr)
	to, _ := c.LocalAddr().(*net.TCPAddr)
	return ok && (from.IP.Equal(to.IP) || from.IP.Equal(net.IPv4(127, 0, 0, 1)))
}

// strangers tracks the unidentified inbound connections (see Limits.Silent), oldest first. It is
// guarded by Transport.mu.
type strangers struct {
	conns  []stranger
	from   map[netip.Prefix]int // number of connections by origin
	silent time.Duration        // silentFor, except in tests
}

type stranger struct {
	c     net.Conn
	from  netip.Prefix
	since time.Time
}

// enter adds c. If the total limit or the limit of c's origin is reached, enter evicts the oldest
// connection that meets one of these conditions, or returns ErrLimit if there is none:
//   - It has the same origin as c and has been unidentified for silentFor.
//   - Its origin has the most connections, and c's origin has fewer and is below its limit.
//
// Without eviction, an attacker could lock out members by holding idle connections. Members send
// their HELLO immediately, so they are rarely evicted.
func (s *strangers) enter(c net.Conn, from netip.Prefix, l Limits) error {
	mine, maximum := s.from[from], l.SilentFrom
	if !from.IsValid() || ownHost(c) {
		maximum = l.Silent
	}
	if mine >= maximum || len(s.conns) >= l.Silent {
		top := 0
		for _, n := range s.from {
			top = max(top, n)
		}
		i := slices.IndexFunc(s.conns, func(x stranger) bool {
			return x.from == from && time.Since(x.since) >= s.silent || mine < maximum && mine < top && s.from[x.from] == top
		})
		if i < 0 {
			return fmt.Errorf("%d connections have not said who they are, %d of them from %s; at most %d and %d are allowed: %w", len(s.conns), mine, from, l.Silent, maximum, ErrLimit)
		}
		out := s.conns[i].c
		s.leave(out)
		out.Close()
	}
	s.conns = append(s.conns, stranger{c, from, time.Now()})
	s.from[from]++
	return nil
}

// leave removes c if it is present.
func (s *strangers) leave(c net.Conn) {
	i := slices.IndexFunc(s.conns, func(x stranger) bool { return x.c == c })
	if i < 0 {
		return
	}
	from := s.conns[i].from
	if s.from[from]--; s.from[from] == 0 {
		delete(s.from, from)
	}
	s.conns = slices.Delete(s.conns, i, i+1)
}

// letIn registers an accepted connection as unidentified. It returns an error if a limit is
// reached, or if the Transport is closed or silenced.
func (t *Transport) letIn(c net.Conn) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return ErrClosed
	}
	if t.silent {
		return errSilent
	}
	if err := t.unknown.enter(c, Origin(c.RemoteAddr()), t.limits); err != nil {
		return err
	}
	t.arrived++
	t.conns[c] = guest{in: true, number: t.arrived}
	t.wg.Add(1)
	return nil
}

// seat marks c as identified, and counts it against the limit for members or for clients. It
// returns ErrLimit if that limit is reached.
//
// If c's member is at Limits.OneMember, seat instead evicts that member's oldest connection in the
// class in which it has the most. A member that lost power leaves many dead connections behind,
// and should not have to wait until they time out.
func (t *Transport) seat(c net.Conn) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	me, ok := t.conns[c]
	if !ok {
		return ErrClosed
	}
	all, mine, ofOne := 0, 0, map[Class][]net.Conn{}
	for x, g := range t.conns {
		if !g.seated || g.client() != me.client() {
			continue
		}
		all++
		if g.member == me.member {
			mine++
			ofOne[g.class] = append(ofOne[g.class], x)
		}
	}
	switch {
	case me.client() && all >= t.limits.Clients:
		return fmt.Errorf("clients have %d connections here, and at most %d are allowed; raise limits.client_connections: %w", all, t.limits.Clients, ErrLimit)
	case me.client():
	case mine >= t.limits.OneMember:
		var maximum []net.Conn
		for _, conns := range ofOne {
			if len(conns) > len(maximum) {
				maximum = conns
			}
		}
		out := slices.MinFunc(maximum, func(a, b net.Conn) int { return cmp.Compare(t.conns[a].number, t.conns[b].number) })
		g := t.conns[out]
		g.seated = false
		t.conns[out] = g
		t.stats.refuse(ErrLimit)
		out.Close()
	case all >= t.limits.Members:
		return fmt.Errorf("members have %d connections here, and at most %d are allowed; raise limits.connections: %w", all, t.limits.Members, ErrLimit)
	}
	me.seated = true
	t.conns[c] = me
	t.unknown.leave(c)
	return nil
}

// guest describes a tracked connection, inbound or outbound, and its peer.
type guest struct {
	in     bool   // the peer opened the connection
	seated bool   // counts against the member or client limit; see seat
	number uint64 // arrival order of an inbound connection
	class  Class
	member string              // or the name of a client
	chain  []*x509.Certificate // nil without TLS

	clusterID string // from the peer's HELLO
	skipped   int    // number of frames for which Skipped was called
}

// client reports whether a client opened the connection.
func (g guest) client() bool { return g.in && g.class == ClassClient }

// know records the class, member id and certificate chain of a connection's peer. It returns an
// error if the peer is revoked.
func (t *Transport) know(conn net.Conn, class Class, member string) error {
	var chain []*x509.Certificate
	if tc, ok := conn.(*tls.Conn); ok {
		chain, conn = tc.ConnectionState().PeerCertificates, tc.NetConn()
	}
	t.mu.Lock()
	g, ok := t.conns[conn]
	g.class, g.member, g.chain = class, member, chain
	if ok {
		t.conns[conn] = g
	}
	t.mu.Unlock()
	if t.cfg.Revoked == nil {
		return nil
	}
	return t.revoked(g)
}

// revoked returns an error if the peer of a connection is revoked. For a client it checks only the
// certificates, because a client's name is not a member id.
func (t *Transport) revoked(g guest) error {
	if g.client() {
		return t.cfg.Revoked("", g.chain)
	}
	return t.cfg.Revoked(g.member, g.chain)
}

// DropRevoked closes the connections to all members that Config.Revoked now refuses.
func (t *Transport) DropRevoked() {
	t.drop(func(_ net.Conn, g guest) bool { return t.revoked(g) != nil })
}

// DropUnlisted closes the connections of members for which unlisted returns true. It keeps raft
// and control connections, which a member needs to join, and connections from clients.
func (t *Transport) DropUnlisted(unlisted func(member string) bool) {
	t.drop(func(_ net.Conn, g guest) bool {
		return g.class != ClassRaft && g.class != ClassControl && !g.client() && unlisted(g.member)
	})
}

// Reject closes the inbound connection of from, and counts it in Stats.BadFrames. The handler
// calls it when it has received an invalid frame.
func (t *Transport) Reject(from Peer) {
	t.stats.bad.Add(1)
	t.drop(func(c net.Conn, g guest) bool { return g.is(c, from) })
}

// Skipped records that the handler has ignored a frame of an unknown kind. The third such frame on
// a connection closes it, as Reject does, but only once per member.
func (t *Transport) Skipped(from Peer) {
	n := 0
	t.mu.Lock()
	for c, g := range t.conns {
		if g.is(c, from) {
			g.skipped++
			t.conns[c], n = g, g.skipped
		}
	}
	first := n >= maxSkipped && !t.later[from.Member]
	if first {
		t.later[from.Member] = true
	}
	t.mu.Unlock()
	if first {
		t.log.Warn("a member sends messages that this version does not know: upgrade this one, too", "peer", from.Member)
		t.Reject(from)
	}
}

// is reports whether c, which g describes, is the inbound connection of p.
func (g guest) is(c net.Conn, p Peer) bool {
	return g.in && g.member == p.Member && c.RemoteAddr().String() == p.Addr
}

// drop closes every connection whose peer has sent a HELLO and that matches the predicate which.
// The predicate runs with mu held, so it must not call the Transport.
func (t *Transport) drop(which func(net.Conn, guest) bool) {
	t.mu.Lock()
	var drop []net.Conn
	for c, g := range t.conns {
		if g.member != "" && which(c, g) {
			drop = append(drop, c)
		}
	}
	t.mu.Unlock()
	for _, c := range drop {
		c.Close()
	}
}
