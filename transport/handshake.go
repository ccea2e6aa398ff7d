package transport

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"time"
)

// handshake is one side of the handshake on a new connection; see the package comment.
type handshake struct {
	t    *Transport
	raw  net.Conn
	conn net.Conn // raw, or the TLS connection above it
	addr string   // the address that was dialed; "" on the listener's side
	peer hello    // set once the peer's HELLO has arrived
	info connInfo // set by checkCluster
}

// accept performs the listener's side of the handshake.
func (h *handshake) accept() error {
	cfg := &h.t.cfg
	h.raw.SetDeadline(time.Now().Add(helloTimeout))
	if cfg.TLS != nil {
		tc := tls.Server(h.raw, cfg.TLS.server(cfg.clientAuth()))
		if err := tc.HandshakeContext(h.t.ctx); err != nil {
			return h.refuseTLS(err)
		}
		h.conn = tc
	}
	err := demandProof(h.conn, cfg.ClusterKeys)
	if err == nil {
		h.peer, err = readHello(h.conn)
	}
	if isRefusal(err) {
		return h.refuse(err)
	}
	if err != nil {
		return err // the connection has failed, so nobody would read a refusal
	}
	self := cfg.Identity()
	if err := h.checkProtocolAndCertificate(self); err != nil {
		return h.refuse(err)
	}
	if err := h.checkUser(); err != nil {
		return h.refuse(err)
	}
	if err := h.checkCluster(); err != nil {
		h.sendHello(h.peer.class, cfg.Identity()) // lets the dialer detect the conflict too
		return err
	}
	err = h.authorize(self)
	if isAny(err, ErrRemoved, ErrUnlisted) && h.peer.id.isOutdatedBy(self) {
		// Nobody dials a member that was declared lost and removed, so it must learn that here.
		h.sendHello(h.peer.class, self)
		return err
	}
	if err != nil {
		return h.refuse(err)
	}
	// With AnyClient, a client gets its slot only after a request has authenticated it. Otherwise
	// anybody could use up the slots.
	authenticatesLater := h.peer.class == ClassClient && cfg.AnyClient != nil
	if !authenticatesLater {
		if err := h.t.conns.admit(h.raw); err != nil {
			return h.refuse(err)
		}
	}
	err = h.sendHello(h.peer.class, self)
	h.raw.SetDeadline(time.Time{})
	return err
}

// refuse tells the dialer why its connection is refused, and returns that reason.
func (h *handshake) refuse(reason error) error {
	if errors.Is(reason, errHTTPDialer) {
		refuseHTTP(h.conn)
	} else {
		h.conn.Write(appendRefused(nil, reason))
	}
	return reason
}

// open performs the dialer's side of the handshake. member is the expected peer, or "" for any.
func (h *handshake) open(ctx context.Context, class Class, member string) error {
	cfg := &h.t.cfg
	end, _ := ctx.Deadline()
	h.raw.SetDeadline(end)
	if cfg.TLS != nil {
		tc := tls.Client(h.raw, cfg.TLS.client())
		if err := tc.HandshakeContext(ctx); err != nil {
			return certificateError(err)
		}
		h.conn = tc
	}
	self := cfg.Identity()
	err := h.exchangeHellos(class, self)
	if err != nil && cfg.TLS != nil && !isRefusal(err) {
		// In TLS 1.3, the dialer finishes its handshake before the listener checks its
		// certificate. So a rejection arrives only with the first read.
		err = certificateError(err)
	}
	if errors.Is(err, ErrRingDiverged) {
		// The listener has found the difference, but this member may be the one that is wrong.
		h.reportDiverged(member, err)
	}
	if err != nil {
		return err
	}
	if h.peer.class != class {
		return fmt.Errorf("asked for %s, the answer is %s: %w", class, h.peer.class, ErrFrame)
	}
	// Trust is mutual: the dialer makes the same checks as the listener.
	if err := h.checkProtocolAndCertificate(self); err != nil {
		return err
	}
	if err := h.checkCluster(); err != nil {
		return err
	}
	if member != "" && h.peer.id.Member != member {
		// Another member has this address now. It must not get the frames of the one that had it.
		return fmt.Errorf("wanted member %s, %s answered: %w", member, h.peer.id.Member, ErrWrongMember)
	}
	if err := h.authorize(self); err != nil {
		return err
	}
	// Another user may have taken the port of a member that is down. This comes last, because a
	// listener that reports a conflict has closed its socket, which then has no user.
	if err := h.checkUser(); err != nil {
		return err
	}
	h.raw.SetDeadline(time.Time{})
	return nil
}

// exchangeHellos runs the cluster key exchange, sends the HELLO and reads the listener's answer.
func (h *handshake) exchangeHellos(class Class, self Identity) (err error) {
	if err := prove(h.conn, h.t.cfg.ClusterKeys); err != nil {
		return err
	}
	writeErr := h.sendHello(class, self)
	// Read even after a failed write: a listener that rejects the certificate sends the reason
	// before it closes the connection.
	h.peer, err = readAnswer(h.conn)
	return cmp.Or(err, writeErr)
}

func (h *handshake) sendHello(class Class, self Identity) error {
	_, err := h.conn.Write(hello{protocol, protocol, class, self}.append(nil))
	return err
}

// checkProtocolAndCertificate checks that the peer supports the protocol of this member and, if
// TLS is used, that its certificate has the name in its HELLO.
func (h *handshake) checkProtocolAndCertificate(self Identity) error {
	name := h.peer.id.Member
	if h.peer.lowest > protocol || h.peer.highest < protocol {
		return fmt.Errorf("peer %s supports protocols %d to %d, but member %s only %d: %w",
			name, h.peer.lowest, h.peer.highest, self.Member, protocol, ErrProtocol)
	}
	if h.t.cfg.TLS == nil {
		return nil
	}
	role := RoleMember
	if h.peer.class == ClassClient && !h.t.isClient() { // a client's peer is always a member
		role = RoleClient
	}
	if chain := peerCertificates(h.conn); len(chain) > 0 {
		return h.t.cfg.TLS.check(chain[0], role, name)
	}
	if role != RoleClient {
		// With Config.AnyClient, TLS lets anybody in without a certificate. Only clients may use
		// that.
		return fmt.Errorf("%s has no certificate, and a %s needs one: %w", name, role, ErrWrongMember)
	}
	return nil
}

// checkCluster returns an error (a Conflict) if the peer belongs to another cluster or follows
// another Raft log. It also records who the peer is.
func (h *handshake) checkCluster() error {
	// Record the peer's cluster ID before reading our own. If ours is set concurrently, then
	// either the check below sees it, or DropOtherClusters sees this connection. The same holds
	// for authorize and DropRevoked.
	h.info = h.t.conns.identify(h.raw, h.peer, peerCertificates(h.conn))
	h.learnMinVersion()
	self := h.t.cfg.Identity()
	peer := h.peer.id
	if !self.conflictsWith(peer) {
		h.t.conflicts.resolve(h.addr)
		return nil
	}
	c := Conflict{Member: peer.Member, Address: h.addr, ClusterID: peer.ClusterID, Own: self.ClusterID}
	if h.addr == "" { // the port of an inbound connection differs each time
		c.Address = hostOf(h.raw.RemoteAddr().String())
	}
	// A client with a wrong address does not show that the members of two clusters meet.
	fromClient := h.addr == "" && h.peer.class == ClassClient
	if !fromClient {
		h.t.conflicts.add(c)
	}
	return c
}

// learnMinVersion passes the peer's minimum version on, if the peer is a member of this cluster.
func (h *handshake) learnMinVersion() {
	cfg := &h.t.cfg
	peer := h.peer.id
	isOwnCluster := peer.ClusterID != "" && peer.ClusterID == cfg.Identity().ClusterID
	isMember := isOwnCluster && h.peer.class != ClassClient && h.t.checkRevoked(h.info) == nil
	if isMember && cfg.RaiseMinVersion != nil && cfg.RaiseMinVersion(peer.MinVersion) {
		h.t.conns.drop(func(c net.Conn, _ connInfo) bool { return c != h.raw })
	}
}

// authorize checks whether a peer of this member's cluster may open or accept a connection.
func (h *handshake) authorize(self Identity) error {
	cfg := &h.t.cfg
	peer := h.peer.id
	class := h.peer.class
	if err := h.t.checkRevoked(h.info); err != nil {
		return err
	}
	bothHaveJoined := self.ClusterID != "" && peer.ClusterID != ""
	ringsDiffer := self.Version != 0 && self.Version == peer.Version && self.RingDigest != peer.RingDigest
	switch {
	case class == ClassClient: // a client has no ring and is not in the placement
		if !h.t.isClient() && cfg.Clients == nil {
			return fmt.Errorf("member %s serves no clients here: %w", self.Member, ErrUnlisted)
		}
		return nil
	case !bothHaveJoined && !class.isForJoining():
		// Without both cluster IDs, checkCluster could not rule out that the peer is of another
		// cluster.
		return fmt.Errorf("peer %s, member %s: %w", peer.Member, self.Member, ErrNoCluster)
	case ringsDiffer && cfg.Handler.Admit(peer, ClassMessages) == nil:
		// The two would compute different replica sets, whose quorums need not overlap. The rings
		// of a process that may only join do not matter.
		err := fmt.Errorf("peer %s has ring %x at placement version %d, member %s has %x: %w",
			peer.Member, peer.RingDigest, peer.Version, self.Member, self.RingDigest, ErrRingDiverged)
		h.reportDiverged(peer.Member, err)
		if !class.isForJoining() { // Raft and requests are needed to find out which ring is wrong
			return err
		}
	}
	return cfg.Handler.Admit(peer, class)
}

func (h *handshake) reportDiverged(peer string, err error) {
	h.t.log.Error("peer has a different ring", "peer", peer, "error", err)
	if h.t.cfg.Diverged != nil {
		h.t.cfg.Diverged()
	}
}
