package transport

import (
	"cmp"
	"crypto/x509"
	"fmt"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

// connTable tracks all open connections of a Transport, and enforces the Limits on inbound ones.
type connTable struct {
	limits atomic.Pointer[Limits]
	stats  *counters

	mu      sync.Mutex
	refusal error // why new connections are refused: ErrClosed, errSilent, or nil
	all     map[net.Conn]*connInfo
	pending pendingConns
	arrived uint64          // number of inbound connections so far
	newer   map[string]bool // members assumed to run a newer version; see maxSkipped
}

// connInfo describes a connection, inbound or outbound, and its peer.
type connInfo struct {
	inbound  bool   // the peer opened the connection
	admitted bool   // counts against the member or client limit; see admit
	number   uint64 // arrival order of an inbound connection
	skipped  int    // number of frames for which Skipped was called

	// The remaining fields are set once the peer's HELLO has arrived.
	class     Class
	member    string // or the name of a client
	clusterID string
	chain     []*x509.Certificate // nil without TLS
	server    *controlServer      // nil unless a client is being served
}

// isClient reports whether a client opened the connection.
func (i connInfo) isClient() bool { return i.inbound && i.class == ClassClient }

// isFrom reports whether c, which i describes, is the inbound connection of p.
func (i connInfo) isFrom(c net.Conn, p Peer) bool {
	return i.inbound && i.member == p.Member && c.RemoteAddr().String() == p.Addr
}

// addOutbound tracks a connection that was dialed. If the Transport is closed or silenced,
// addOutbound closes c and returns an error.
func (t *connTable) addOutbound(c net.Conn) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.refusal != nil {
		c.Close()
		return t.refusal
	}
	t.all[c] = &connInfo{}
	return nil
}

// addInbound tracks an accepted connection as unidentified. It returns an error if a limit is
// reached, or if the Transport is closed or silenced.
func (t *connTable) addInbound(c net.Conn) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.refusal != nil {
		return t.refusal
	}
	if err := t.pending.add(c, Origin(c.RemoteAddr()), *t.limits.Load()); err != nil {
		return err
	}
	t.arrived++
	t.all[c] = &connInfo{inbound: true, number: t.arrived}
	return nil
}

// remove closes c and stops tracking it.
func (t *connTable) remove(c net.Conn) {
	c.Close()
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.all, c)
	t.pending.remove(c)
}

// identify records who c's peer is, from its handshake message and its certificate chain, and
// returns all that is known about c.
func (t *connTable) identify(c net.Conn, h hello, chain []*x509.Certificate) connInfo {
	t.mu.Lock()
	defer t.mu.Unlock()
	info := cmp.Or(t.all[c], &connInfo{}) // Close may have emptied the table
	info.class = h.class
	info.member = h.id.Member
	info.clusterID = h.id.ClusterID
	info.chain = chain
	return *info
}

// setServer records that s serves the client of the connection c.
func (t *connTable) setServer(c net.Conn, s *controlServer) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if info := t.all[c]; info != nil { // Close may have emptied the table
		info.server = s
	}
}

// admit counts c, an inbound connection whose peer has identified itself, against the connection
// limit for members or for clients. It returns ErrLimit if that limit is reached, unless a client can
// take the place of an idle one.
//
// If c's member is at Limits.OneMember, admit instead evicts that member's oldest connection in the
// class in which it has the most. A member that lost power leaves many dead connections behind,
// and should not have to wait until they time out.
func (t *connTable) admit(c net.Conn) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	limits := t.limits.Load()
	info := t.all[c]
	if info == nil { // Close has emptied the table
		return ErrClosed
	}
	var total, fromPeer int
	byClass := map[Class][]net.Conn{} // the connections of the same peer
	for conn, other := range t.all {
		// Clients and members have separate limits, so that clients cannot lock members out.
		if !other.admitted || other.isClient() != info.isClient() {
			continue
		}
		total++
		if other.member == info.member {
			fromPeer++
			byClass[other.class] = append(byClass[other.class], conn)
		}
	}
	byArrival := func(a, b net.Conn) int { return cmp.Compare(t.all[a].number, t.all[b].number) }
	switch {
	case info.isClient():
		if total >= limits.Clients && !t.evictIdleClient() {
			return fmt.Errorf("clients have %d connections in use here, and at most %d are allowed; "+
				"raise limits.client_connections, or the limit on memory or open files that lowers it: %w", total, limits.Clients, ErrLimit)
		}
	case fromPeer >= limits.OneMember:
		// One connection replaces another, so the total does not grow and needs no check.
		byCount := func(a, b []net.Conn) int { return len(a) - len(b) }
		largestClass := slices.MaxFunc(slices.Collect(maps.Values(byClass)), byCount)
		t.evict(slices.MinFunc(largestClass, byArrival))
	case total >= limits.Members && len(byClass[info.class]) > 0:
		// With few file descriptors, dead connections reach the total limit first.
		t.evict(slices.MinFunc(byClass[info.class], byArrival))
	case total >= limits.Members:
		return fmt.Errorf("members have %d connections here, and at most %d are allowed; "+
			"raise the limit on open files: %w", total, limits.Members, ErrLimit)
	}
	info.admitted = true
	t.pending.remove(c)
	return nil
}

// minIdleTime is how long a client's connection must have been idle before it can be evicted. An
// evicted client connects again, so without this time idle clients would keep evicting each other.
const minIdleTime = 10 * time.Second

// evictIdleClient evicts the connection of the client that has been idle for longest, and reports
// whether there was one. The caller holds mu.
func (t *connTable) evictIdleClient() bool {
	var idlest net.Conn
	longest := minIdleTime
	for c, info := range t.all {
		if !info.admitted || info.server == nil {
			continue
		}
		if idle := info.server.idleFor(); idle >= longest {
			idlest = c
			longest = idle
		}
	}
	if idlest == nil {
		return false
	}
	t.evict(idlest)
	return true
}

// evict closes an admitted connection, so that another one can take its place. The caller holds mu.
func (t *connTable) evict(c net.Conn) {
	t.all[c].admitted = false
	t.stats.countRefusal(ErrLimit)
	c.Close()
}

// refuseAll closes all connections, and refuses new ones with the given reason. ErrClosed is final.
func (t *connTable) refuseAll(reason error) {
	t.mu.Lock()
	conns := slices.Collect(maps.Keys(t.all))
	if reason == ErrClosed {
		clear(t.all)
	}
	if t.refusal != ErrClosed {
		t.refusal = reason
	}
	t.mu.Unlock()
	for _, c := range conns {
		c.Close()
	}
}

// drop closes every connection that matches the given predicate, among those whose peer has
// identified itself.
func (t *connTable) drop(which func(net.Conn, connInfo) bool) {
	t.mu.Lock()
	identified := map[net.Conn]connInfo{}
	for c, info := range t.all {
		if info.member != "" {
			identified[c] = *info
		}
	}
	t.mu.Unlock()
	for c, info := range identified { // without the lock, because which may verify certificates
		if which(c, info) {
			c.Close()
		}
	}
}

// maxSkipped is the number of frames of unknown kinds at which a connection is closed. A newer
// version may send a few such frames during an upgrade. If a member keeps sending them after it
// has reconnected, it is assumed to run a newer version, and its connections stay open.
const maxSkipped = 3

// countSkipped counts a frame of an unknown kind on a peer's inbound connection. It reports
// whether the connection has had so many (maxSkipped) that it should be closed, but does so only
// once per member.
func (t *connTable) countSkipped(from Peer) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for c, info := range t.all {
		if !info.isFrom(c, from) {
			continue
		}
		info.skipped++
		if info.skipped >= maxSkipped && !t.newer[from.Member] {
			t.newer[from.Member] = true
			return true
		}
	}
	return false
}

// checkRevoked returns an error if the peer of a connection is revoked. For a client it checks only
// the certificates, because a client's name is not a member id.
func (t *Transport) checkRevoked(info connInfo) error {
	switch {
	case t.cfg.Revoked == nil:
		return nil
	case info.isClient():
		return t.cfg.Revoked("", info.chain)
	}
	return t.cfg.Revoked(info.member, info.chain)
}

// DropRevoked closes the connections of all peers whose member ID or certificate is now revoked,
// according to Config.Revoked.
func (t *Transport) DropRevoked() {
	t.conns.drop(func(_ net.Conn, info connInfo) bool { return t.checkRevoked(info) != nil })
}

// DropUnlisted disconnects the members that the placement does not list, as reported by the given
// function. It keeps raft and control connections, which a member needs to join, and connections
// from clients.
func (t *Transport) DropUnlisted(unlisted func(member string) bool) {
	t.conns.drop(func(_ net.Conn, info connInfo) bool {
		return !info.class.isForJoining() && !info.isClient() && unlisted(info.member)
	})
}

// DropInbound closes all connections that a member which has left has opened. It may hang, and
// those of Raft have no timeout.
func (t *Transport) DropInbound(member string) {
	t.conns.drop(func(_ net.Conn, info connInfo) bool { return info.inbound && !info.isClient() && info.member == member })
	t.conns.mu.Lock()
	defer t.conns.mu.Unlock()
	delete(t.conns.newer, member)
}

// Reject closes the inbound connection of a peer that has sent an invalid frame, and counts it in
// Stats.BadFrames. The Handler calls it.
func (t *Transport) Reject(from Peer) {
	t.stats.bad.Add(1)
	t.conns.drop(func(c net.Conn, info connInfo) bool { return info.isFrom(c, from) })
}

// Skipped records that the handler has ignored a frame of an unknown kind. The third such frame on
// a connection closes it, as Reject does, but only once per member.
func (t *Transport) Skipped(from Peer) {
	if t.conns.countSkipped(from) {
		t.log.Warn("a member sends messages that this version does not know: upgrade this one, too",
			"peer", from.Member)
		t.Reject(from)
	}
}
