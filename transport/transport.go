package transport

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
)

// Lane is a separate stream of one-way frames to a member. Lanes do not delay each other.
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
	// OnFrame receives a one-way frame. It is called in order for each connection. payload is valid
	// only during the call. more reports that something behind the frame has already arrived, so it
	// is better to send the reactions to both together. If OnFrame ends its goroutine, the next
	// frame comes in a new one.
	OnFrame(from Peer, lane Lane, kind uint8, payload []byte, more bool)
	// OnRequest answers a request of the control class. ctx has the caller's deadline, and ends
	// with the connection.
	OnRequest(ctx context.Context, from Peer, kind uint8, payload []byte) ([]byte, error)
	// OnPeerDown reports that frames sent to a member in the lane Messages may have been lost.
	OnPeerDown(member string)
	// OnMissed reports that frames from a member in the lane Messages may have been lost. It is
	// called when the member's connection has broken, and again when its next one begins.
	OnMissed(member string)
	// Admit returns an error for a peer that may not connect, for example ErrRemoved for a banned
	// incarnation.
	Admit(peer Identity, class Class) error
	// ErrorCode returns the number under which an error of OnRequest is sent.
	ErrorCode(err error) uint16
}

// Answerer answers the requests of one connection, as [Handler.OnRequest] does.
type Answerer func(ctx context.Context, kind uint8, payload []byte) ([]byte, error)

// Service answers the requests of a client that has connected.
type Service struct {
	// Call begins to answer a request of the kind Calls, and does not wait. It may be nil. answer is
	// called once, perhaps before Call returns, and does not block. Call does not keep the payload.
	// cancel is called if nobody waits for the answer any more. It may be nil, too. All calls of a
	// connection begin in one goroutine.
	Call  func(payload []byte, answer func([]byte, error)) (cancel func())
	Calls uint8
	// Watch is like Call, for requests of the kind Watches. They wait for long, so they do not count
	// for Limits.ClientCalls. A connection may have watchesPerCall times as many of them.
	Watch   func(payload []byte, answer func([]byte, error)) (cancel func())
	Watches uint8
	// Pause is called when no further request has arrived yet. So calls that came together can be
	// handled together. It may be nil.
	Pause func()
	Rest  Answerer // answers requests of other kinds, each in a goroutine of its own
}

// Config has the settings of a Transport. A Transport without a Listener and a Handler is that of
// a client. It only sends requests, on connections of class client.
type Config struct {
	Listener  net.Listener
	Advertise string                                     // host:port that others dial
	Identity  func() Identity                            // called for each handshake
	Resolve   func(member string) (addr string, ok bool) // called for each dial
	Handler   Handler
	Dial      func(ctx context.Context, addr string) (net.Conn, error) // nil: TCP
	TLS       *TLS                                                     // nil: no encryption
	// ClusterKeys are secrets that the members share. If there are any, both sides of a connection
	// prove that they have one of them before they exchange anything else. The first is the one
	// that a listener proves. The others are accepted, so that a key can be replaced on one member
	// after the other.
	ClusterKeys [][]byte
	// Renew is how long a connection with TLS may last. Its successor needs a new handshake, so
	// certificates that have expired or were replaced are no longer accepted. Default 24 h.
	Renew time.Duration
	// Revoked returns an error for a member that may not connect, or for a chain with a certificate
	// that may not be used. It must not call the Transport. nil: nothing is revoked. See
	// DropRevoked.
	Revoked func(member string, chain []*x509.Certificate) error
	// Diverged is called when a peer has another ring at the same placement version. It may be nil.
	// The two then refuse all connections to each other except raft and control, through which all
	// members find out which one is wrong.
	Diverged func()
	// Clients returns what answers the requests of a client that has connected. It is called once
	// for each connection. certificate is ROLE/ID in the client's certificate, or "" if there is
	// none that names them. nil: clients are refused.
	Clients func(client Identity, certificate string) Service
	// AnyClient lets clients connect without a certificate, because Clients decides who they are.
	// It reports whether the certificate, as for Clients, or the beginning of a request shows that.
	// Until then, the client gets no place, and may send no long request.
	AnyClient func(certificate string, start []byte) bool
	// Watches is the kind of a client's requests that Service.Watch answers, or 0. The client does not
	// limit their number.
	Watches uint8
	Logger  hclog.Logger // should limit repeated lines, because anybody can cause a warning
	// HeartbeatHandler receives what heartbeats to the watched members show. nil: no heartbeats are sent. Beat
	// is the time between two heartbeats; default 200 ms.
	HeartbeatHandler HeartbeatHandler
	Beat             time.Duration

	Limits Limits
}

const (
	helloTimeout   = 5 * time.Second
	pingEvery      = 15 * time.Second
	deadAfter      = 45 * time.Second
	writeTimeout   = 10 * time.Second
	dialFirst      = 50 * time.Millisecond
	maxDialBackoff = 2 * time.Second
	dialSoon       = time.Second      // how long queued frames wait for the first connection
	dialRefused    = 60 * time.Second // after a refusal that will not change soon
	queueBytes     = 8 << 20          // queue of one member and lane, in bytes
	keepBytes      = 1 << 20          // memory that an empty queue keeps after a ping
	defaultBeat    = 200 * time.Millisecond
	defaultRenew   = 24 * time.Hour
	renewLate      = 5 * time.Minute // how much later the listener ends a connection that its dialer has not renewed
	maxRequests    = 64              // requests of one control connection at the same time; further callers wait
	maxServed      = 4 * maxRequests // more than maxRequests, because a cancelled request is served until its handler returns
)

// Transport has all connections of one member.
//
//	goroutine            started by        ended by                       waited for by
//	accept loop          New               closing the listener           Close
//	one a connection in  accept loop       its end, or Close closing it   Close
//	  and its reader     the one above     its connection's end           the one above
//	one a request in     its connection    the handler's return; ctx      Close
//	one a pipe out       first SendFunc    Close                          Close
//	reader of a pipe     its pipe          its connection's end           Close
//	a control's two      Request           its connection's end           Close
//	a watched member's   Watch             Watch without it, or Close     Close
//	  and its reader     the one above     its connection's end           Close
type Transport struct {
	cfg   Config
	log   hclog.Logger
	ctx   context.Context
	stop  context.CancelFunc
	wg    sync.WaitGroup
	raft  *StreamLayer
	stats counters

	wakeup    wakeup
	responses sync.Pool // channels of answered requests

	conflicts conflicts
	refused   atomic.Pointer[error] // see Refused

	mu       sync.Mutex
	closed   bool
	silent   bool // see Silence
	conns    map[net.Conn]guest
	arrived  uint64    // connections that others have opened so far
	unknown  strangers // those of them that have not sent a HELLO yet
	limits   Limits
	later    map[string]bool // members that have sent maxSkipped frames of unknown kinds
	pipes    map[pipeKey]*pipe
	controls map[string]*control
	inbound  map[pipeKey]*inbound
	watchers map[string]*watcher
	broken   map[string]bool // members whose connection in the lane Messages has broken
}

type pipeKey struct {
	member string
	lane   Lane
}

// inbound is the connection on which another member sends in one lane.
type inbound struct {
	raw  net.Conn
	done chan struct{} // closed when its last frame was handled
}

// New starts to listen if there is a listener, which from now on belongs to the Transport.
func New(cfg Config) (*Transport, error) {
	client := cfg.Listener == nil && cfg.Handler == nil
	if cfg.Identity == nil || !client && (cfg.Listener == nil || cfg.Resolve == nil || cfg.Handler == nil) {
		return nil, errors.New("transport: a member needs a listener, an identity, a resolver and a handler, and a client needs an identity")
	}
	if cfg.TLS != nil && (cfg.TLS.Roots == nil || cfg.TLS.Certificate == nil || cfg.TLS.Cluster == "" && !cfg.TLS.AnyRole) {
		return nil, errors.New("transport: TLS needs the roots, a certificate and the name of the cluster")
	}
	for _, k := range cfg.ClusterKeys {
		if len(k) < MinClusterKey {
			return nil, fmt.Errorf("transport: a cluster key has %d bytes, at least %d are needed", len(k), MinClusterKey)
		}
	}
	if cfg.Logger == nil {
		cfg.Logger = hclog.NewNullLogger()
	}
	cfg.Beat, cfg.Renew = cmp.Or(cfg.Beat, defaultBeat), cmp.Or(cfg.Renew, defaultRenew)
	if cfg.Dial == nil {
		cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, "tcp", addr)
		}
	}
	t := &Transport{cfg: cfg, log: cfg.Logger.Named("transport"), conns: map[net.Conn]guest{}, pipes: map[pipeKey]*pipe{}, controls: map[string]*control{}, inbound: map[pipeKey]*inbound{}, watchers: map[string]*watcher{}, broken: map[string]bool{}, later: map[string]bool{}}
	t.limits, t.unknown = cfg.Limits.withDefaults(), strangers{from: map[netip.Prefix]int{}, silent: silentFor}
	t.ctx, t.stop = context.WithCancel(context.Background())
	t.raft = &StreamLayer{t: t, in: make(chan net.Conn)}
	if !client {
		t.wg.Add(1)
		go t.accept()
	}
	return t, nil
}

// Close closes the listener and every connection, including those of Raft, and waits for all
// goroutines.
func (t *Transport) Close() error {
	t.mu.Lock()
	if t.closed {
		t.mu.Unlock()
		t.wg.Wait()
		return nil
	}
	t.closed = true
	conns := t.conns
	t.conns = map[net.Conn]guest{}
	t.mu.Unlock()
	t.stop()
	var err error
	if t.cfg.Listener != nil {
		err = t.cfg.Listener.Close()
	}
	for c := range conns {
		c.Close()
	}
	t.wg.Wait()
	return err
}

// aged reports whether a connection that began at the given time needs a new handshake.
func (t *Transport) aged(began time.Time) bool {
	return t.cfg.TLS != nil && time.Since(began) >= t.cfg.Renew
}

// pingTick returns the interval at which a connection is checked for a due ping or renewal.
func (t *Transport) pingTick() time.Duration { return min(pingEvery, t.cfg.Renew) }

// track registers a connection that this member has opened, so that Close closes it. It returns
// false if the Transport is closed or silent.
func (t *Transport) track(c net.Conn) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed || t.silent {
		c.Close()
		return false
	}
	t.conns[c] = guest{}
	return true
}

func (t *Transport) untrack(c net.Conn) {
	c.Close()
	t.mu.Lock()
	defer t.mu.Unlock()
	delete(t.conns, c)
}

func (t *Transport) accept() {
	defer t.wg.Done()
	for {
		c, err := t.cfg.Listener.Accept()
		if err != nil {
			if t.ctx.Err() != nil {
				return
			}
			t.log.Warn("accept failed", "error", err)
			select {
			case <-t.ctx.Done():
				return
			case <-time.After(dialFirst):
			}
			continue
		}
		c = quick(c, &t.wakeup)
		if err := t.letIn(c); err != nil {
			t.stats.refuse(err)
			t.log.Debug("connection refused", "peer", c.RemoteAddr().String(), "error", err)
			c.Close()
			continue
		}
		go t.serve(c)
	}
}

// serve handles one accepted connection until it ends.
func (t *Transport) serve(c net.Conn) {
	defer t.wg.Done()
	defer func() {
		if p := recover(); p != nil {
			t.panicked("panic in a connection", c.RemoteAddr().String(), p)
		}
	}()
	defer func() {
		t.mu.Lock()
		t.unknown.leave(c)
		t.mu.Unlock()
	}()
	keep := false
	defer func() {
		if !keep {
			t.untrack(c)
		}
	}()
	conn, h, err := t.welcome(c)
	if err != nil {
		t.stats.refuse(err)
		t.logRefusal("connection refused", c.RemoteAddr().String(), err)
		return
	}
	var late *time.Timer
	if t.cfg.TLS != nil {
		late = time.AfterFunc(t.cfg.Renew+renewLate, func() { c.Close() })
		defer func() {
			if !keep {
				late.Stop()
			}
		}()
	}
	peer := h.id.peer(c.RemoteAddr().String())
	switch h.class {
	case ClassRaft:
		keep = t.raft.deliver(&streamConn{Conn: conn, raw: c, t: t, peer: h.id, late: late})
	case ClassControl:
		t.serveControl(conn, c, peer)
	case ClassClient:
		t.serveClient(conn, c, h.id)
	case ClassHeartbeat:
		t.serveHeartbeats(conn, peer)
	default:
		lane := Lane(h.class - ClassMessages)
		done := t.takeOver(c, pipeKey{peer.Member, lane})
		defer done()
		t.hears(peer.Member)
		if lane == Messages {
			t.unbroken(peer.Member)
		}
		renewed := t.serveFrames(conn, peer, lane) == io.EOF && t.cfg.TLS != nil
		if lane == Messages && !renewed {
			t.broke(peer.Member)
		}
	}
}

// broke notes that the connection has broken on which a member sends in the lane Messages.
func (t *Transport) broke(member string) {
	t.mu.Lock()
	t.broken[member] = true
	t.mu.Unlock()
	t.cfg.Handler.OnMissed(member)
}

// unbroken notes that the member has such a connection again.
func (t *Transport) unbroken(member string) {
	t.mu.Lock()
	was := t.broken[member]
	delete(t.broken, member)
	t.mu.Unlock()
	if was {
		t.cfg.Handler.OnMissed(member)
	}
}

// takeOver closes the connection on which the member sent before, and waits until its last frame
// was handled. Otherwise frames of the old and the new connection would be handled in any order.
func (t *Transport) takeOver(c net.Conn, k pipeKey) (done func()) {
	in := &inbound{raw: c, done: make(chan struct{})}
	t.mu.Lock()
	old := t.inbound[k]
	t.inbound[k] = in
	t.mu.Unlock()
	if old != nil {
		old.raw.Close()
		<-old.done // its handler returns, as at Close
	}
	return func() {
		t.mu.Lock()
		if t.inbound[k] == in {
			delete(t.inbound, k)
		}
		t.mu.Unlock()
		close(in.done)
	}
}

// welcome does the listener's side of the handshake.
func (t *Transport) welcome(c net.Conn) (net.Conn, hello, error) {
	c.SetDeadline(time.Now().Add(helloTimeout))
	conn := c
	if t.cfg.TLS != nil {
		tc := tls.Server(c, t.cfg.TLS.server(t.cfg.AnyClient != nil))
		if err := tc.HandshakeContext(t.ctx); err != nil {
			return nil, hello{}, refuseTLS(c, err)
		}
		conn = tc
	}
	var h hello
	err := t.demandProof(conn)
	if err == nil {
		h, err = readHello(conn)
	}
	if err != nil && !refusal(err) {
		return nil, h, err
	}
	self := t.cfg.Identity()
	if err == nil {
		err = h.meets(self)
	}
	if err == nil {
		err = t.checkCertificate(conn, h)
	}
	if err == nil {
		if err := t.checkCluster(c, "", h); err != nil {
			conn.Write(hello{protocol, protocol, h.class, t.cfg.Identity()}.append(nil)) // the dialer finds the same conflict
			return nil, h, err
		}
		err = t.validatePeer(conn, self, h)
	}
	if err == nil && (h.class != ClassClient || t.cfg.AnyClient == nil) { // otherwise the client has to show first that it may call
		err = t.seat(c)
	}
	if err != nil {
		conn.Write(appendRefused(nil, err))
		return nil, h, err
	}
	_, err = conn.Write(hello{protocol, protocol, h.class, self}.append(nil))
	c.SetDeadline(time.Time{})
	return conn, h, err
}

// checkCertificate checks that the peer's certificate has the name in its HELLO, if TLS is used.
func (t *Transport) checkCertificate(conn net.Conn, h hello) error {
	tc, ok := conn.(*tls.Conn)
	if !ok {
		return nil
	}
	role := RoleMember
	if h.class == ClassClient && t.cfg.Listener != nil {
		role = RoleClient
	}
	if shown := tc.ConnectionState().PeerCertificates; len(shown) > 0 {
		return t.cfg.TLS.check(shown[0], role, h.id.Member)
	}
	if role != RoleClient {
		return fmt.Errorf("%s has no certificate, and a %s needs one: %w", h.id.Member, role, ErrWrongMember)
	}
	return nil
}

// validatePeer checks whether a peer of this member's cluster may open or accept a connection.
func (t *Transport) validatePeer(conn net.Conn, self Identity, h hello) error {
	peer, class := h.id, h.class
	if err := t.know(conn, class, peer.Member); err != nil {
		return err
	}
	early := class == ClassRaft || class == ClassControl
	switch {
	case class == ClassClient: // it has no ring, and the log does not list it
		if t.cfg.Listener != nil && t.cfg.Clients == nil {
			return fmt.Errorf("member %s serves no clients here: %w", self.Member, ErrUnlisted)
		}
		return nil
	case !early && (self.ClusterID == "" || peer.ClusterID == ""):
		return fmt.Errorf("peer %s, member %s: %w", peer.Member, self.Member, ErrNoCluster)
	case self.Version == peer.Version && self.Version != 0 && self.RingDigest != peer.RingDigest &&
		t.cfg.Handler.Admit(peer, ClassMessages) == nil: // the rings of a process that is not admitted mean nothing
		err := fmt.Errorf("peer %s has ring %x at placement version %d, member %s has %x: %w", peer.Member, peer.RingDigest, peer.Version, self.Member, self.RingDigest, ErrRingDiverged)
		t.diverged(peer.Member, err)
		if !early {
			return err
		}
	}
	return t.cfg.Handler.Admit(peer, class)
}

func (t *Transport) diverged(peer string, err error) {
	t.log.Error("peer has a different ring", "peer", peer, "error", err)
	if t.cfg.Diverged != nil {
		t.cfg.Diverged()
	}
}

// dial opens a connection and does the handshake. member is the expected member, or "" for any. The
// handshake itself needs only a deadline, because Close closes every tracked connection.
func (t *Transport) dial(ctx context.Context, addr string, class Class, member string) (net.Conn, net.Conn, hello, error) {
	ctx, done := context.WithTimeout(ctx, helloTimeout)
	defer done()
	raw, err := t.cfg.Dial(ctx, addr)
	if err != nil {
		return nil, nil, hello{}, fmt.Errorf("%w: %w", ErrUnreachable, err)
	}
	if raw = quick(raw, &t.wakeup); !t.track(raw) {
		return nil, nil, hello{}, t.notTracked()
	}
	conn, h, err := t.greet(ctx, raw, addr, class, member)
	if err != nil {
		t.untrack(raw)
		if Lasting(err) {
			t.refused.Store(&err)
		}
		t.logRefusal("connection to a member failed", addr, err)
		if !refusal(err) {
			err = fmt.Errorf("%w: %w", ErrUnreachable, err)
		}
		return nil, nil, h, fmt.Errorf("%s at %s: %w", class, addr, err)
	}
	t.refused.Store(nil)
	return conn, raw, h, nil
}

func (t *Transport) greet(ctx context.Context, raw net.Conn, addr string, class Class, member string) (net.Conn, hello, error) {
	end, _ := ctx.Deadline()
	raw.SetDeadline(end)
	conn := raw
	if t.cfg.TLS != nil {
		tc := tls.Client(raw, t.cfg.TLS.client())
		if err := tc.HandshakeContext(ctx); err != nil {
			return nil, hello{}, certificate(err)
		}
		conn = tc
	}
	self := t.cfg.Identity()
	h, err := t.introduce(conn, class, self)
	if err != nil && t.cfg.TLS != nil && !refusal(err) {
		err = certificate(err)
	}
	if errors.Is(err, ErrRingDiverged) {
		t.diverged(member, err)
	}
	if err != nil {
		return nil, h, err
	}
	if h.class != class {
		return nil, h, fmt.Errorf("asked for %s, the answer is %s: %w", class, h.class, ErrFrame)
	}
	if err := h.meets(self); err != nil {
		return nil, h, err
	}
	if err := t.checkCertificate(conn, h); err != nil {
		return nil, h, err
	}
	if err := t.checkCluster(raw, addr, h); err != nil {
		return nil, h, err
	}
	if member != "" && h.id.Member != member {
		return nil, h, fmt.Errorf("wanted member %s, %s answered: %w", member, h.id.Member, ErrWrongMember)
	}
	if err := t.validatePeer(conn, self, h); err != nil {
		return nil, h, err
	}
	raw.SetDeadline(time.Time{})
	return conn, h, nil
}

// introduce proves the cluster key, sends the HELLO and reads the answer.
func (t *Transport) introduce(conn net.Conn, class Class, self Identity) (hello, error) {
	if err := t.prove(conn); err != nil {
		return hello{}, err
	}
	_, lost := conn.Write(hello{protocol, protocol, class, self}.append(nil))
	// Read even after a failed write: a listener that refuses the certificate says so and closes.
	h, err := readAnswer(conn)
	if err == nil {
		err = lost
	}
	return h, err
}

// serveFrames handles the frames of a connection, and returns why it has ended.
func (t *Transport) serveFrames(conn net.Conn, peer Peer, lane Lane) error {
	fr := newFrameReader(conn, limit(lane.class()))
	return t.untilReturn(peer, func() error { return t.readFrames(fr, conn, peer, lane) })
}

// untilReturn calls read in a goroutine of its own, and again whenever that goroutine ends before
// read has returned. A reader may run an actor's handler, and that may call runtime.Goexit.
func (t *Transport) untilReturn(peer Peer, read func() error) (err error) {
	for returned := false; !returned; {
		ended := make(chan struct{})
		go func() {
			defer close(ended)
			defer func() {
				if p := recover(); p != nil {
					t.panicked("panic in a connection", peer.Addr, p)
					err, returned = fmt.Errorf("panic: %v", p), true
				}
			}()
			err, returned = read(), true
		}()
		<-ended
	}
	return err
}

func (t *Transport) readFrames(fr *frameReader, conn net.Conn, peer Peer, lane Lane) error {
	for t.ctx.Err() == nil { // without this check, buffered frames could delay Close for long
		f, err := fr.next()
		if err != nil {
			t.stats.lost(err)
			return err
		}
		switch f.typ {
		case oneWay:
			t.stats.in(lane, len(f.payload))
			t.cfg.Handler.OnFrame(peer, lane, f.kind, f.payload, fr.r.Buffered() > 0)
		case ping:
			if err := writeAll(conn, appendFrame(nil, frame{typ: pong})); err != nil {
				return err
			}
		default:
			t.stats.lost(ErrFrame)
			return ErrFrame
		}
	}
	return ErrClosed
}
