package transport

import (
	"cmp"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/internal/budget"
	"chainmail/internal/syncx"

	"github.com/hashicorp/go-hclog"
)

// Lane is an independent stream of one-way frames to a member. Each lane has its own connection,
// so lanes do not delay each other.
type Lane uint8

const (
	Messages Lane = iota
	Replication
	Bulk
	lanes
)

func (l Lane) class() Class { return ClassMessages + Class(l) }

// Peer is the member at the other end of a connection, according to its HELLO.
type Peer struct {
	Member      string
	Incarnation uint64
	Start       uint64
	Addr        string // remote address of the connection
}

func (id Identity) peer(addr string) Peer { return Peer{id.Member, id.Incarnation, id.Start, addr} }

// Handler receives frames and requests, and decides who may connect.
type Handler interface {
	// OnFrame receives a one-way frame. It is called in order for each connection. payload is
	// valid only during the call. more reports that further data is already buffered, so the
	// handler may batch its output with that for the next frame.
	OnFrame(from Peer, lane Lane, kind uint8, payload []byte, more bool)
	// OnRequest answers a request on a control connection. ctx has the caller's deadline, and is
	// cancelled when the connection ends.
	OnRequest(ctx context.Context, from Peer, kind uint8, payload []byte) ([]byte, error)
	// OnPeerDown reports that frames sent to member on the Messages lane may have been lost.
	OnPeerDown(member string)
	// OnMissed reports that frames from member on the Messages lane may have been lost. It is
	// called when the member's connection breaks, and again when the same process reconnects.
	OnMissed(member string)
	// Admit returns an error for a peer that may not connect, for example ErrRemoved for a banned
	// incarnation.
	Admit(peer Identity, class Class) error
	// ErrorCode returns the wire code for an error that OnRequest has returned.
	ErrorCode(err error) uint16
}

// Service answers the requests that arrive on one connection from a client or a member.
type Service interface {
	// Mode returns how the requests of a kind are served.
	Mode(kind uint8) Mode
	// Answer answers a request of ModeBlocking or ModePoll, as [Handler.OnRequest] does.
	Answer(ctx context.Context, kind uint8, payload []byte) ([]byte, error)
	// Start starts a request of another mode on the connection's reader goroutine, and returns
	// without waiting for the result. It must call answer exactly once, possibly before it
	// returns; answer does not block. It must not retain payload. The transport calls cancel,
	// which may be nil, when the client no longer waits for the answer.
	Start(kind uint8, payload []byte, answer func([]byte, error)) (cancel func())
	// Pause is called when no further complete request is buffered, so that the service can flush
	// the calls that arrived together as one batch.
	Pause()
}

// Mode tells how a kind of request is served: on a goroutine of its own, asynchronously, or as a
// long poll.
type Mode uint8

const (
	// ModeBlocking gives each request a goroutine of its own.
	ModeBlocking Mode = iota
	// ModeCall needs no goroutine.
	ModeCall
	// ModeWatch is like ModeCall, for long polls. They do not count against Limits.ClientCalls, but
	// have their own limit per connection: watchesPerCall times Limits.ClientCalls.
	ModeWatch
	// ModePoll is like ModeBlocking, for the requests that a client sends even while it is unused. They
	// do not keep its connection from being evicted as idle.
	ModePoll
)

// Config configures a Transport. If Listener and Handler are both nil, the Transport is a
// client's: it only sends requests, on connections of class client.
type Config struct {
	Listener  net.Listener
	Advertise string                                     // host:port that others dial
	Identity  func() Identity                            // called for each handshake
	Resolve   func(member string) (addr string, ok bool) // called for each dial
	Handler   Handler
	Dial      func(ctx context.Context, addr string) (net.Conn, error) // nil: TCP
	TLS       *TLS                                                     // nil: no encryption
	// ClusterKeys are secrets that the members share. If there are any, both sides of a connection
	// prove that they know one of them before they exchange anything else. A listener always uses
	// the first key for its own proof. The other keys are accepted too, so that a key can be
	// rotated one member at a time.
	ClusterKeys [][]byte
	// OwnUserOnly refuses a peer that has no credentials, unless it runs on this machine as this
	// process's user or as root; see package localuser. Credentials are TLS, ClusterKeys, and what
	// AnyClient checks.
	OwnUserOnly bool
	// Renew is the maximum lifetime of a TLS connection. The replacement connection needs a new
	// handshake, which rejects certificates that have since expired or been replaced. Default 24
	// h.
	Renew time.Duration
	// Revoked returns an error if the member, or a certificate in its chain, is no longer trusted. It
	// must not call the Transport. If it is nil, nothing is revoked. See DropRevoked.
	Revoked func(member string, chain []*x509.Certificate) error
	// Diverged is called when a peer has a different ring at the same placement version. It may be
	// nil. The two members then refuse all connections to each other except raft and control,
	// which the cluster needs to find out which ring is wrong.
	Diverged func()
	// RaiseMinVersion is called with Identity.MinVersion of each member of this cluster, before the
	// handshake decides about the connection. It may be nil. If it returns true, all other
	// connections are closed, so that their peers get this member's new identity.
	RaiseMinVersion func(version uint64) (isOutdated bool)
	// Clients returns the Service for a new client connection. It is called once per connection.
	// certificate is the "ROLE/ID" from the client's certificate, or "" if there is no certificate
	// with such a name. If Clients is nil, clients are refused.
	Clients func(client Identity, certificate string) Service
	// AnyClient, if set, lets clients connect without a certificate, and leaves authentication to
	// the Service. It reports whether certificate (as for Clients) or start, the first bytes of a
	// request, authenticates the client. Until it returns true, the connection counts against
	// Limits.Silent instead of Limits.Clients, and may not send a request of more than 16 KiB.
	AnyClient func(certificate string, start []byte) bool
	// Budget has the accounts for the requests and answers of clients. If it is nil, they are not limited.
	Budget *budget.Budget
	// Watches is the kind of the long polls that this Transport sends, or 0. It does not limit how
	// many of these are in flight. A member also serves those of other members under a limit of
	// their own.
	Watches uint8
	Logger  hclog.Logger // should rate-limit repeated lines, because any peer can cause a warning
	// HeartbeatHandler receives the events of the heartbeats with the members passed to Watch. If
	// it is nil, no heartbeats are sent. Beat is the heartbeat interval; default 200 ms.
	HeartbeatHandler HeartbeatHandler
	Beat             time.Duration

	Limits Limits
}

// validate returns an error if a required field is missing, or a cluster key is too short.
func (c *Config) validate() error {
	isClient := c.Listener == nil && c.Handler == nil
	isMember := c.Listener != nil && c.Handler != nil && c.Resolve != nil
	if c.Identity == nil || !isClient && !isMember {
		return errors.New("transport: a member needs a listener, an identity, a resolver and a handler, " +
			"and a client needs an identity")
	}
	if c.TLS != nil {
		lacksName := c.TLS.Cluster == "" && !c.TLS.AnyRole // AnyRole checks no names
		if c.TLS.Roots == nil || c.TLS.Certificate == nil || lacksName {
			return errors.New("transport: TLS needs the roots, a certificate and the name of the cluster")
		}
	}
	for _, k := range c.ClusterKeys {
		if len(k) < MinClusterKey {
			return fmt.Errorf("transport: a cluster key is %d bytes, at least %d are needed", len(k), MinClusterKey)
		}
	}
	return nil
}

const (
	helloTimeout     = 5 * time.Second
	maxPingInterval  = 15 * time.Second
	idleTimeout      = 45 * time.Second
	writeTimeout     = 10 * time.Second
	minDialInterval  = minDialBackoff / 4 // between two dials of a lane, even without a backoff
	minDialBackoff   = 50 * time.Millisecond
	maxDialBackoff   = 2 * time.Second
	firstDialTimeout = time.Second      // how long queued frames wait for the first connection
	refusedBackoff   = 60 * time.Second // backoff after a refusal that is unlikely to change soon
	queueBytes       = 8 << 20          // send queue limit per member and lane
	keepBytes        = 1 << 20          // largest idle buffer that is kept after a ping
	defaultBeat      = 200 * time.Millisecond
	defaultRenew     = 24 * time.Hour
	renewGrace       = 5 * time.Minute // grace period after Config.Renew before the listener closes a connection
	maxRequests      = 64              // concurrent requests per control connection; further callers wait
	maxServed        = 4 * maxRequests // larger, because a cancelled request counts until its handler returns
)

// Transport owns all connections of one member, and these goroutines:
//
//	goroutine            started by        ended by                       waited for by
//	accept loop          New               closing the listener           Close
//	inbound connection   accept loop       its end, or Close closing it   Close
//	  and its reader     the one above     its connection's end           the one above
//	  a lane's acks      the same          its connection's end           Close
//	inbound request      its connection    the handler's return; ctx      Close
//	writer of a pipe     first SendFunc    Close                          Close
//	reader of a pipe     its pipe          its connection's end           Close
//	control's two loops  Request           its connection's end           Close
//	heartbeat sender     Watch             Watch without it, or Close     Close
//	  and its reader     the one above     its connection's end           Close
type Transport struct {
	cfg   Config
	log   hclog.Logger
	ctx   context.Context
	stop  context.CancelFunc
	wg    sync.WaitGroup
	raft  *StreamLayer
	stats counters

	wakeup wakeup

	conflicts conflicts
	refused   atomic.Pointer[error] // see Refused

	conns     connTable
	uploads   sync.Map // its keys are the *controlServer that are reading a client's large request
	closeOnce sync.Once

	mu         sync.Mutex
	closed     bool
	pipes      map[pipeKey]*pipe
	controls   map[string]*control
	inbound    map[pipeKey]*inbound
	heartbeats map[string]*heartbeatSender
	broken     map[string]uint64 // by member, the Start of the process whose inbound Messages connection has broken
}

type pipeKey struct {
	member string
	lane   Lane
}

// inbound is the current connection on which another member sends one lane's frames. It is tracked
// so that a replacement can wait for its last frame, which preserves the order.
type inbound struct {
	raw  net.Conn
	done chan struct{} // closed once its last frame has been handled
}

// New returns a Transport. If cfg.Listener is set, the Transport takes ownership of it and starts
// to accept connections.
func New(cfg Config) (*Transport, error) {
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	if cfg.Logger == nil {
		cfg.Logger = hclog.NewNullLogger()
	}
	cfg.Budget = cmp.Or(cfg.Budget, new(budget.Budget))
	cfg.Beat = cmp.Or(cfg.Beat, defaultBeat)
	cfg.Renew = cmp.Or(cfg.Renew, defaultRenew)
	if cfg.Dial == nil {
		cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "tcp", addr)
		}
	}
	t := &Transport{cfg: cfg, log: cfg.Logger.Named("transport"),
		pipes: map[pipeKey]*pipe{}, controls: map[string]*control{}, heartbeats: map[string]*heartbeatSender{},
		inbound: map[pipeKey]*inbound{}, broken: map[string]uint64{}}
	t.conns = connTable{stats: &t.stats, all: map[net.Conn]*connInfo{}, newer: map[string]bool{},
		pending: pendingConns{from: map[netip.Prefix]int{}, evictAfter: evictAfter}}
	t.SetLimits(cfg.Limits)
	t.ctx, t.stop = context.WithCancel(context.Background())
	t.raft = &StreamLayer{t: t, in: make(chan net.Conn)}
	t.raft.ctx, t.raft.stop = context.WithCancel(t.ctx)
	if !t.isClient() {
		t.wg.Go(t.acceptLoop)
	}
	return t, nil
}

// Close closes the listener and every connection, including those of Raft, and waits for all
// goroutines.
func (t *Transport) Close() (err error) {
	t.closeOnce.Do(func() {
		t.mu.Lock()
		t.closed = true
		t.mu.Unlock()
		t.stop()
		if t.cfg.Listener != nil {
			err = t.cfg.Listener.Close()
		}
		t.conns.refuseAll(ErrClosed)
	})
	t.wg.Wait()
	return err
}

var errSilent = fmt.Errorf("this member cannot serve and has closed its connections: %w", ErrUnreachable)

// Silence closes all connections, including those of Raft, and prevents new ones. To other members
// it looks as if this process had exited. Frames that are sent afterwards are lost.
func (t *Transport) Silence() { t.conns.refuseAll(errSilent) }

// isClient reports whether the Transport is a client's, and not a member's.
func (t *Transport) isClient() bool { return t.cfg.Listener == nil }

// isWatchKind reports whether requests of the given kind are long polls; see Config.Watches.
func (t *Transport) isWatchKind(kind uint8) bool { return kind != 0 && kind == t.cfg.Watches }

// resolve returns the address of a member, or ErrUnknownMember.
func (t *Transport) resolve(member string) (string, error) {
	addr, ok := t.cfg.Resolve(member)
	if !ok {
		return "", fmt.Errorf("member %q: %w", member, ErrUnknownMember)
	}
	return addr, nil
}

// isDueForRenewal reports whether a TLS connection opened at began is due for renewal; see
// Config.Renew.
func (t *Transport) isDueForRenewal(began time.Time) bool {
	return t.cfg.TLS != nil && time.Since(began) >= t.cfg.Renew
}

// pingInterval returns the interval at which a connection is checked for a due ping or renewal.
func (t *Transport) pingInterval() time.Duration { return min(maxPingInterval, t.cfg.Renew) }

func (t *Transport) acceptLoop() {
	for {
		c, err := t.cfg.Listener.Accept()
		if err != nil {
			if t.ctx.Err() != nil {
				return
			}
			// The cause may pass, like a lack of file descriptors. Pause, so that the loop does
			// not spin.
			t.log.Warn("accept failed", "error", err)
			syncx.Sleep(t.ctx, minDialBackoff)
			continue
		}
		c = newSocket(c, &t.wakeup)
		if err := t.conns.addInbound(c); err != nil {
			t.stats.countRefusal(err)
			t.log.Debug("connection refused", "peer", c.RemoteAddr().String(), "error", err)
			c.Close()
			continue
		}
		t.wg.Go(func() { t.serve(c) })
	}
}

// serve handles one accepted connection until it ends.
func (t *Transport) serve(c net.Conn) {
	defer func() {
		if p := recover(); p != nil {
			t.logPanic("panic in a connection", c.RemoteAddr().String(), p)
		}
	}()
	raftOwnsConn := false // if so, the connection outlives this function, and Raft closes it
	defer func() {
		if !raftOwnsConn {
			t.conns.remove(c)
		}
	}()
	hs := &handshake{t: t, raw: c, conn: c}
	if err := hs.accept(); err != nil {
		t.stats.countRefusal(err)
		t.logRefusal("connection refused", c.RemoteAddr().String(), err)
		return
	}
	var renewTimer *time.Timer
	if t.cfg.TLS != nil {
		// Certificates are verified only in the handshake. A dialer that never renews its
		// connection must not keep its access after its certificate has expired.
		renewTimer = time.AfterFunc(t.cfg.Renew+renewGrace, func() { c.Close() })
		defer func() {
			if !raftOwnsConn {
				renewTimer.Stop()
			}
		}()
	}
	conn := hs.conn
	h := hs.peer
	peer := h.id.peer(c.RemoteAddr().String())
	switch h.class {
	case ClassRaft:
		raftOwnsConn = t.raft.deliver(&streamConn{Conn: conn, raw: c, t: t, peer: h.id, renewTimer: renewTimer})
	case ClassControl:
		t.serveControl(conn, c, peer)
	case ClassClient:
		t.serveClient(conn, c, h.id)
	case ClassHeartbeat:
		t.serveHeartbeats(conn, peer)
	default:
		t.serveLane(conn, c, peer, Lane(h.class-ClassMessages))
	}
}

// serveLane passes the one-way frames of an inbound connection to the Handler, until it ends.
func (t *Transport) serveLane(conn, raw net.Conn, peer Peer, lane Lane) {
	done := t.takeOver(raw, pipeKey{peer.Member, lane})
	defer done()
	t.clearBackoff(peer.Member)
	t.dropFormerProcess(peer.Member, peer.Start) // before any of its requests is answered
	if lane == Messages {
		t.noteReconnected(peer)
	}
	acking := &ackingConn{Conn: conn, arrived: make(chan struct{}, 1)}
	ctx, stop := context.WithCancel(t.ctx)
	defer stop()
	t.wg.Go(func() { acking.acknowledge(ctx) })
	fr := newFrameReader(acking, maxFrame)
	err := t.runReadLoop(peer, func() error { return t.readFrames(fr, peer, lane) })
	// A dialer that renews a TLS connection ends it between two frames, and loses none.
	renewed := err == io.EOF && t.cfg.TLS != nil
	if lane == Messages && !renewed {
		t.noteBroken(peer)
	}
}

// noteBroken records that a member's inbound connection for callers' messages has broken, and
// tells the Handler that frames may have been lost.
func (t *Transport) noteBroken(peer Peer) {
	t.mu.Lock()
	// No call waits at an unknown member, and RemovePeer may have been called for it already.
	if _, isKnown := t.cfg.Resolve(peer.Member); isKnown {
		t.broken[peer.Member] = peer.Start
	}
	t.mu.Unlock()
	t.cfg.Handler.OnMissed(peer.Member)
}

// noteReconnected records that a member has opened a new connection for callers' messages. If the
// previous one of that process had broken, it tells the Handler again that frames may have been lost.
//
// A new process has lost none. It connects to send its first answer, and that call would be repeated.
func (t *Transport) noteReconnected(peer Peer) {
	t.mu.Lock()
	start, wasBroken := t.broken[peer.Member]
	delete(t.broken, peer.Member)
	t.mu.Unlock()
	if wasBroken && start == peer.Start {
		t.cfg.Handler.OnMissed(peer.Member)
	}
}

// takeOver makes c the inbound connection for a member and lane. It closes the previous connection
// and waits until its last frame has been handled. Otherwise frames of the two connections could
// be reordered. The caller calls done after it has handled the last frame of c.
func (t *Transport) takeOver(c net.Conn, k pipeKey) (done func()) {
	in := &inbound{raw: c, done: make(chan struct{})}
	t.mu.Lock()
	old := t.inbound[k]
	t.inbound[k] = in
	t.mu.Unlock()
	if old != nil {
		old.raw.Close()
		<-old.done // like Close, this relies on the frame handler returning
	}
	return func() {
		t.mu.Lock()
		if t.inbound[k] == in { // otherwise a newer connection has taken over
			delete(t.inbound, k)
		}
		t.mu.Unlock()
		close(in.done)
	}
}

// dial opens a connection and performs the handshake. member is the expected peer, or "" for any.
// It returns the connection to use and the raw one beneath TLS. The handshake needs only a
// deadline and no cancellation, because Close closes every tracked connection.
func (t *Transport) dial(ctx context.Context,
	addr string, class Class, member string) (net.Conn, net.Conn, hello, error) {
	ctx, done := context.WithTimeout(ctx, helloTimeout)
	defer done()
	raw, err := t.cfg.Dial(ctx, addr)
	if err != nil {
		return nil, nil, hello{}, fmt.Errorf("%w: %w", ErrUnreachable, err)
	}
	raw = newSocket(raw, &t.wakeup)
	if err := t.conns.addOutbound(raw); err != nil {
		return nil, nil, hello{}, err
	}
	hs := &handshake{t: t, raw: raw, conn: raw, addr: addr}
	if err := hs.open(ctx, class, member); err != nil {
		t.conns.remove(raw)
		if Lasting(err) { // an operator must fix it, so keep it for Refused
			t.refused.Store(&err)
		}
		t.logRefusal("connection to a member failed", addr, err)
		if !isRefusal(err) { // callers treat a broken handshake like a failed dial
			err = fmt.Errorf("%w: %w", ErrUnreachable, err)
		}
		return nil, nil, hs.peer, fmt.Errorf("%s at %s: %w", class, addr, err)
	}
	t.refused.Store(nil)
	return hs.conn, raw, hs.peer, nil
}

// runReadLoop runs a connection's read loop, and returns its error. A panic is logged and returned as an
// error.
func (t *Transport) runReadLoop(peer Peer, read func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			t.logPanic("panic in a connection", peer.Addr, p)
			err = fmt.Errorf("panic: %v", p)
		}
	}()
	return read()
}

// readFrames handles the frames of a lane's connection, and returns the error that ended it.
func (t *Transport) readFrames(fr *frameReader, peer Peer, lane Lane) error {
	for t.ctx.Err() == nil { // without this check, buffered frames could delay Close for long
		f, err := fr.next()
		if err != nil {
			t.stats.countIfBadFrame(err)
			return err
		}
		switch f.typ {
		case oneWay:
			t.stats.in(lane, len(f.payload))
			t.cfg.Handler.OnFrame(peer, lane, f.kind, f.payload, fr.r.Buffered() > 0)
		case ping: // ackingConn answers it
		default:
			t.stats.countIfBadFrame(ErrFrame)
			return ErrFrame
		}
	}
	return ErrClosed
}
