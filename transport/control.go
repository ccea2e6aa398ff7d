package transport

import (
	"context"
	"errors"
	"fmt"
	"net"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/internal/syncx"
)

// control is an outbound connection for requests to one address. Its class is control, or client
// if the Transport is a client's. Callers queue their requests as frames, and one writer goroutine
// sends them. So a stuck connection never blocks a caller for longer than its context allows.
type control struct {
	t        *Transport
	class    Class
	addr     string
	dialed   chan struct{} // closed when the dial has ended; raw, conn and peer are set before that
	ended    chan struct{} // closed when the connection has ended
	slots    chan struct{} // semaphore: holds one element per request in flight
	wake     chan struct{} // capacity 1; signals the writer that queue is not empty
	raw      net.Conn
	conn     net.Conn
	peer     Peer
	began    time.Time
	lastRead atomic.Int64 // when bytes last arrived, in nanoseconds since began

	mu       sync.Mutex
	lastID   uint64
	pending  map[uint64]chan frame // requests that wait for their response; each channel has capacity 1
	queue    []byte
	draining bool      // the connection is due for TLS renewal and accepts no more requests
	lastUsed time.Time // when the last request ended
	err      error     // why no more requests can be sent
}

// newControl returns a request connection to addr that is not dialed yet.
func newControl(t *Transport, addr string) *control {
	class := ClassControl
	maxInFlight := maxRequests
	if t.isClient() {
		class = ClassClient
		maxInFlight = t.conns.limits.Load().ClientCalls
	}
	return &control{
		t:        t,
		class:    class,
		addr:     addr,
		dialed:   make(chan struct{}),
		ended:    make(chan struct{}),
		slots:    make(chan struct{}, maxInFlight),
		wake:     make(chan struct{}, 1),
		pending:  map[uint64]chan frame{},
		lastUsed: time.Now(),
		began:    time.Now(),
	}
}

// errNotSent means that the connection ended before the request was queued, so another connection
// may be tried.
var errNotSent = errors.New("connection has ended")

// Request sends a request to the member that listens at addr and waits for the response. An error
// from the remote handler is returned as a *RemoteError. ErrUnreachable and ErrBusy mean that
// nothing was sent. After any other error, the request may have been executed.
func (t *Transport) Request(ctx context.Context, addr string, kind uint8, payload []byte) ([]byte, Peer, error) {
	return t.request(ctx, time.Time{}, addr, "", kind, appendPayload(payload))
}

// RequestMember sends a request to the member with the given id and waits for the response. It
// returns ErrUnknownMember if the member's address is unknown. If a different member listens
// there, it sends nothing and returns ErrWrongMember. Other errors are as for Request.
func (t *Transport) RequestMember(ctx context.Context, member string, kind uint8, payload []byte) ([]byte, error) {
	addr, err := t.resolve(member)
	if err != nil {
		return nil, err
	}
	return t.RequestAt(ctx, addr, member, kind, payload)
}

// RequestAt sends a request to a member at an address that the caller knows, and waits for the
// response. If a different member listens there, it sends nothing and returns ErrWrongMember.
func (t *Transport) RequestAt(ctx context.Context, addr, member string, kind uint8, payload []byte) ([]byte, error) {
	return t.RequestUntil(ctx, time.Time{}, addr, member, kind, appendPayload(payload))
}

// RequestUntil sends a request to a member at addr and waits for the response, but no longer than
// the given deadline, unless that is zero. Unlike the deadline of ctx, this one is not sent to the
// peer: when it passes, the request is cancelled. The function add appends the payload to the send
// queue.
func (t *Transport) RequestUntil(ctx context.Context, until time.Time,
	addr, member string, kind uint8, add func(dst []byte) []byte) ([]byte, error) {
	b, _, err := t.request(ctx, until, addr, member, kind, add)
	return b, err
}

func appendPayload(payload []byte) func([]byte) []byte {
	return func(dst []byte) []byte { return append(dst, payload...) }
}

func (t *Transport) request(ctx context.Context, until time.Time,
	addr, member string, kind uint8, add func([]byte) []byte) ([]byte, Peer, error) {
	for attempt := 1; ; attempt++ {
		c, err := t.control(ctx, until, addr)
		if err != nil {
			return nil, Peer{}, err
		}
		if member != "" && c.peer.Member != member {
			err := fmt.Errorf("wanted member %s at %s, %s answers: %w", member, addr, c.peer.Member, ErrWrongMember)
			return nil, c.peer, err
		}
		b, err := c.request(ctx, until, kind, add)
		if attempt == 1 && errors.Is(err, errNotSent) {
			// The connection has ended since it was looked up. Nothing was sent, so a retry cannot
			// run the request twice.
			continue
		}
		return b, c.peer, err
	}
}

// control returns the request connection to addr, and dials it if necessary. Concurrent callers
// share one dial.
func (t *Transport) control(ctx context.Context, until time.Time, addr string) (*control, error) {
	t.mu.Lock()
	c := t.controls[addr]
	if c == nil {
		if t.closed { // Close may already be waiting for the goroutines, so start no more
			t.mu.Unlock()
			return nil, ErrClosed
		}
		c = newControl(t, addr)
		t.controls[addr] = c
		t.wg.Go(c.run)
	}
	t.mu.Unlock()
	if err := c.awaitDial(ctx, until); err != nil {
		return nil, fmt.Errorf("%s at %s: %w: %w", c.class, addr, ErrUnreachable, err)
	}
	if c.conn == nil { // the dial has failed, and has set c.err
		return nil, c.failure()
	}
	return c, nil
}

// awaitDial waits until the dial has succeeded or failed. A client waits for at most hungTimeout,
// because it can try another member.
func (c *control) awaitDial(ctx context.Context, until time.Time) error {
	select {
	case <-c.dialed: // the usual case needs no timer
		return nil
	default:
	}
	ctx, done := withDeadline(ctx, until)
	defer done()
	if c.class == ClassClient {
		ctx, done = context.WithTimeoutCause(ctx, hungTimeout, errors.New("it does not answer"))
		defer done()
	}
	select {
	case <-c.dialed:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// run dials, reads responses until the connection ends, and then fails the pending requests.
func (c *control) run() {
	defer close(c.ended)
	conn, raw, h, err := c.t.dial(c.t.ctx, c.addr, c.class, "")
	if err != nil {
		switch {
		case c.t.ctx.Err() != nil:
			err = ErrClosed
		case c.class == ClassClient && !errors.Is(err, ErrUnreachable): // tell the client that nothing was sent
			err = fmt.Errorf("%w: %w", ErrUnreachable, err)
		}
		c.end(err)
		close(c.dialed)
		return
	}
	c.conn = conn
	c.raw = raw
	c.peer = h.id.peer(c.addr)
	close(c.dialed)
	c.t.wg.Go(c.writeLoop)
	err = c.readLoop()
	c.t.stats.countIfBadFrame(err)
	c.t.conns.remove(raw)
	c.end(fmt.Errorf("%s connection to %s: %w", c.class, c.addr, err))
}

// readLoop passes each response to the request that waits for it, and returns the error that has
// ended the connection.
func (c *control) readLoop() error {
	fr := newFrameReader(readTracker{c.conn, c}, maxPayloadOf(c.class))
	for {
		f, err := fr.next()
		if err != nil {
			return err
		}
		switch f.typ {
		case pong:
			continue // it only shows that the peer is alive, which readTracker has recorded
		case response, failure:
		default:
			return fmt.Errorf("frame of type %d: %w", f.typ, ErrFrame)
		}
		f.payload = append([]byte(nil), f.payload...) // the reader reuses its buffer for the next frame
		c.mu.Lock()
		ch := c.pending[f.correlation]
		delete(c.pending, f.correlation)
		if len(c.pending) == 0 {
			c.lastUsed = time.Now() // the idle timeout begins; see retire
		}
		c.mu.Unlock()
		if ch != nil { // nil: its caller has given up
			ch <- f
		}
	}
}

// end removes the connection from the Transport and fails all pending requests.
func (c *control) end(err error) {
	c.t.mu.Lock()
	if c.t.controls[c.addr] == c { // a retired connection may already have a successor
		delete(c.t.controls, c.addr)
	}
	c.t.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil {
		c.err = err
	}
	for id, ch := range c.pending {
		close(ch)
		delete(c.pending, id)
	}
}

// retire stops new requests from using the connection if it has been idle for idleTimeout or is due
// for TLS renewal. It reports whether the connection can be closed now: it is retired, and no
// request is pending.
func (c *control) retire() bool {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.t.isDueForRenewal(c.began) {
		c.draining = true
	}
	isIdle := len(c.pending) == 0 && time.Since(c.lastUsed) >= idleTimeout
	if !c.draining && !isIdle {
		return false
	}
	if c.t.controls[c.addr] == c {
		delete(c.t.controls, c.addr)
	}
	if len(c.pending) > 0 {
		return false // closing now would leave the outcome of these requests unknown
	}
	c.err = fmt.Errorf("control connection to %s was idle or old: %w", c.addr, ErrUnreachable)
	return true
}

// A hung member keeps its connections open while other members take over its keys. A client must
// notice that before its calls time out, so it pings every clientPingInterval while requests are
// pending.
const (
	clientPingInterval = 500 * time.Millisecond
	// hungTimeout is how long a client waits for any data after a ping before it considers the
	// member hung. The timeout grows by a second for every writeStep bytes written since the ping.
	hungTimeout = 1500 * time.Millisecond
)

// readTracker wraps a connection to record in control.lastRead when bytes last arrived.
type readTracker struct {
	net.Conn
	c *control
}

func (h readTracker) Read(b []byte) (int, error) {
	n, err := h.Conn.Read(b)
	if n > 0 {
		h.c.lastRead.Store(int64(time.Since(h.c.began)))
	}
	return n, err
}

// pingState tracks a client's last ping to a member, so that the client can detect that the member
// hangs.
type pingState struct {
	pinged time.Duration // when the last ping was sent, relative to control.began
	wrote  int           // bytes written since that ping
}

// check reports whether the peer is hung, and whether another ping is due. If one is due, check
// records it as sent.
func (v *pingState) check(c *control) (hangs, due bool) {
	now := time.Since(c.began)
	if unanswered := time.Duration(c.lastRead.Load()) < v.pinged; unanswered {
		// Round, so that a slightly early tick does not delay detection.
		silent := (now - v.pinged).Round(clientPingInterval)
		timeout := hungTimeout + time.Duration(v.wrote/writeStep)*time.Second
		return silent >= timeout, false
	}
	c.mu.Lock()
	hasPending := len(c.pending) > 0
	c.mu.Unlock()
	if hasPending || now-v.pinged >= maxPingInterval {
		*v = pingState{pinged: now}
		return false, true
	}
	return false, false
}

// writeLoop writes the queued frames, and sends pings.
func (c *control) writeLoop() {
	defer c.raw.Close() // this also ends the reader, which cleans up
	interval := c.t.pingInterval()
	if c.class == ClassClient {
		// A client must notice a hung member before its calls time out.
		interval = min(interval, clientPingInterval)
	}
	tick := time.NewTicker(interval)
	defer tick.Stop()
	var spare []byte
	var pings pingState
	for {
		select {
		case <-c.wake:
			runtime.Gosched() // lets runnable callers add their requests to this write
		case <-tick.C:
			if c.retire() { // it is idle or due for TLS renewal, and no request is pending
				return
			}
			if c.class == ClassClient {
				// A client has no failure detector, so it uses pings to notice a hung member.
				hangs, due := pings.check(c)
				if hangs {
					return // fails the pending requests, so that their callers can try another member
				}
				if !due {
					continue
				}
			}
			c.push(frame{typ: ping})
		case <-c.ended:
			return
		}
		// Swap the buffers, so that callers can queue requests during the write.
		c.mu.Lock()
		data := c.queue
		c.queue = spare[:0]
		c.mu.Unlock()
		if writeAll(c.conn, data) != nil {
			return
		}
		pings.wrote += len(data)
		spare = nil
		if cap(data) <= maxControl { // an idle connection must not keep a large buffer
			spare = data
		}
	}
}

func (c *control) push(f frame) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.queue = appendFrame(c.queue, f)
	syncx.Signal(c.wake)
}

func (c *control) failure() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// contextError returns the error for a request whose context ended after it was sent. The
// context's cause is included as text but not wrapped. It may be another request's error, such as
// ErrUnreachable, which would wrongly tell the caller that nothing was sent.
func contextError(ctx context.Context) error {
	if cause := context.Cause(ctx); cause != ctx.Err() {
		return fmt.Errorf("%w: %v", ctx.Err(), cause)
	}
	return ctx.Err()
}

// request sends one request on this connection, and waits for its response.
func (c *control) request(ctx context.Context, until time.Time, kind uint8, add func([]byte) []byte) ([]byte, error) {
	if !c.t.isWatchKind(kind) { // long polls take no slot, because they would crowd out other requests
		if err := c.acquireSlot(ctx, until); err != nil {
			return nil, err
		}
		defer func() { <-c.slots }()
	}
	if ctx.Err() != nil {
		// Nothing was sent, so the caller can still be told that the request has not run.
		return nil, fmt.Errorf("request to %s is too late: %w: %w", c.addr, ErrUnreachable, context.Cause(ctx))
	}
	id, ch, err := c.enqueue(ctx, kind, add)
	if err != nil {
		return nil, err
	}
	ctx, done := withDeadline(ctx, until)
	defer done()
	select {
	case f, open := <-ch:
		if !open { // the connection has ended, and the request may have run
			return nil, c.failure()
		}
		if f.typ == failure {
			return nil, parseFailure(f.payload)
		}
		return f.payload, nil
	case <-ctx.Done():
		c.abandon(id)
		return nil, contextError(ctx)
	}
}

// abandon stops waiting for a request, and sends a cancel frame to the peer.
func (c *control) abandon(id uint64) {
	c.mu.Lock()
	delete(c.pending, id)
	c.lastUsed = time.Now()
	c.mu.Unlock()
	c.push(frame{typ: cancel, correlation: id})
}

// acquireSlot acquires a slot for a request in flight. It returns ErrBusy if ctx ends or until
// passes first. It need not watch for the end of the connection, because all pending requests then
// fail and release their slots.
func (c *control) acquireSlot(ctx context.Context, until time.Time) error {
	select {
	case c.slots <- struct{}{}: // the usual case needs no timer
		return nil
	default:
	}
	ctx, done := withDeadline(ctx, until)
	defer done()
	select {
	case c.slots <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%d requests to %s are on their way: %w: %w",
			cap(c.slots), c.addr, ErrBusy, context.Cause(ctx))
	}
}

func withDeadline(ctx context.Context, until time.Time) (context.Context, context.CancelFunc) {
	if until.IsZero() {
		return ctx, func() {}
	}
	return context.WithDeadline(ctx, until)
}

// enqueue queues a request, and returns its correlation ID and the channel for the response. add
// writes directly into the queue, so it is called with mu held.
func (c *control) enqueue(ctx context.Context, kind uint8, add func([]byte) []byte) (uint64, chan frame, error) {
	var left time.Duration
	if d, ok := ctx.Deadline(); ok {
		left = max(time.Until(d), time.Millisecond) // 0 would mean no deadline
	}
	ch := make(chan frame, 1)
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		// The connection has ended, so nothing would answer or fail this request.
		return 0, nil, fmt.Errorf("%w: %w: %w", ErrUnreachable, errNotSent, c.err)
	}
	if c.draining {
		// The connection must drain, or steady traffic would put off its TLS renewal forever.
		return 0, nil, fmt.Errorf("%w: %w: it needs a new handshake", ErrUnreachable, errNotSent)
	}
	if len(c.queue) > queueBytes { // backpressure: the peer reads too slowly
		return 0, nil, fmt.Errorf("requests to %s: %d bytes wait: %w", c.addr, len(c.queue), ErrBusy)
	}
	c.lastID++
	start := len(c.queue)
	q := beginFrame(c.queue, kind, request, c.lastID)
	q = appendRequest(q, left, nil)
	q = add(q)
	if size := len(q) - start - headerSize; size > maxPayloadOf(c.class) {
		// The peer would close the connection on this frame. c.queue does not include it yet.
		return 0, nil, fmt.Errorf("request of %d bytes, at most %d: %w", size, maxPayloadOf(c.class), ErrTooBig)
	}
	endFrame(q, start)
	c.queue = q
	c.pending[c.lastID] = ch
	if start == 0 { // otherwise an earlier frame has already woken the writer
		syncx.Signal(c.wake)
	}
	return c.lastID, ch, nil
}
