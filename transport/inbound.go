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

// Limits bound the connections that others open. Zero fields take the values of DefaultLimits.
type Limits struct {
	Members   int // connections of members
	OneMember int // the same, of one member
	// Silent connections have not sent their HELLO yet, or are of clients that have not shown yet
	// that they may call.
	Silent     int
	SilentFrom int // the same, from one remote address; this machine's own members may have all

	Clients     int // connections of clients
	ClientCalls int // requests of one connection of a client that are being answered
	ClientBytes int // their total size
}

// DefaultLimits has the defaults of Limits. A member opens up to seven connections to another one:
// two for Raft, one for control, one for each lane and one for heartbeats. Members has room for those
// of several hundred members. If heartbeats were refused, healthy members would count as lost.
// ClientBytes has room for several of the largest messages.
var DefaultLimits = Limits{Members: 4096, OneMember: 16, Silent: 64, SilentFrom: 8, Clients: 1024, ClientCalls: 1024, ClientBytes: 64 << 20}

func (l Limits) withDefaults() Limits {
	d := DefaultLimits
	return Limits{cmp.Or(l.Members, d.Members), cmp.Or(l.OneMember, d.OneMember), cmp.Or(l.Silent, d.Silent), cmp.Or(l.SilentFrom, d.SilentFrom),
		cmp.Or(l.Clients, d.Clients), cmp.Or(l.ClientCalls, d.ClientCalls), cmp.Or(l.ClientBytes, d.ClientBytes)}
}

// SetLimits replaces the limits. Open connections stay.
func (t *Transport) SetLimits(l Limits) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.limits = l.withDefaults()
}

// After silentFor without a HELLO, a connection may be replaced by a new one from the same address.
// Members send their HELLO much sooner.
const silentFor = time.Second

// maxSkipped is the number of frames of unknown kinds at which a connection is closed. A few may
// come from a later version during an upgrade. If the member then goes on, it certainly has one,
// and its connections stay.
const maxSkipped = 3

// Origin returns the addresses from which one host can connect: its IPv4 address, or its IPv6
// network of 64 bits, in which it can choose any address. If the address is not an IP address, the
// result is not valid. Such connections are limited only in total.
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

// strangers has the connections that have not said who they are, in the order in which they came.
// The Transport's mutex guards it.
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

// enter adds a connection, or returns why there is no room for it. If its origin has all the places
// that it may have, its oldest connection gives way, if that was silent for long. If all places are
// taken, the oldest connection of the origin with the most also gives way, if the new one's origin
// has fewer. Otherwise somebody with many silent connections could keep members out, which send
// their HELLO immediately.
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

// leave removes a connection, unless it was removed before.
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

// letIn registers an accepted connection, or returns why there is no room for it.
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

// seat takes a place for a connection of another member or of a client, which is no stranger from
// now on. It returns an error if there is none. A member that already has all places of one member
// loses the oldest connection of the class that has the most. After a power failure, it has many
// that are dead, and must not wait until that is found out.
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

// guest is what is known about a connection: whether another member opened it, and who is at the
// other end.
type guest struct {
	in     bool
	seated bool   // see seat
	number uint64 // later connections have higher ones
	class  Class
	member string              // or the name of a client
	chain  []*x509.Certificate // nil without TLS

	clusterID string // in its HELLO
	skipped   int    // frames for which Skipped was called
}

// client reports whether a client opened the connection.
func (g guest) client() bool { return g.in && g.class == ClassClient }

// know records who is at the other end of a connection, and returns an error if that member is
// revoked.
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

// revoked returns an error if the member or client at the other end of a connection is revoked. The
// names of clients are not ids of members.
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

// DropUnlisted closes the connections to members that the log no longer lists, except those that a
// member needs to join. Connections that clients have opened stay.
func (t *Transport) DropUnlisted(unlisted func(member string) bool) {
	t.drop(func(_ net.Conn, g guest) bool {
		return g.class != ClassRaft && g.class != ClassControl && !g.client() && unlisted(g.member)
	})
}

// Reject closes the connection on which a frame came that breaks a rule of the handler, and counts
// it like a frame that breaks a rule of this package.
func (t *Transport) Reject(from Peer) {
	t.stats.bad.Add(1)
	t.drop(func(c net.Conn, g guest) bool { return g.is(c, from) })
}

// Skipped counts a frame that the handler has skipped, because it does not know what kind it is.
// The third one closes its connection, as Reject does. That happens once for each member.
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

// is reports whether c, about which g is known, is the connection that a peer has opened.
func (g guest) is(c net.Conn, p Peer) bool {
	return g.in && g.member == p.Member && c.RemoteAddr().String() == p.Addr
}

// drop closes the connections to known members for which which returns true. which must not call
// the Transport.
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
