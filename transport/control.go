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
)

// control is a connection for requests to one address. It has the class control, or client if this
// is the transport of a client. Requests are queued as frames, and one writer sends them. So a
// caller never waits for a stuck connection for longer than its context allows.
type control struct {
	t     *Transport
	class Class
	addr  string
	up    chan struct{} // closed when the dial has ended; raw, conn and peer are set before that
	over  chan struct{} // closed when the connection has ended
	free  chan struct{} // one element for each request in progress
	wake  chan struct{} // capacity 1: there is something in the queue
	raw   net.Conn
	conn  net.Conn
	peer  Peer
	began time.Time
	heard atomic.Int64 // how long after began the last bytes arrived

	mu    sync.Mutex
	next  uint64
	wait  map[uint64]waiter
	alarm alarm
	queue []byte
	old   bool      // the connection needs a new handshake, and takes no more requests
	used  time.Time // when the last request ended
	err   error     // why no more requests can be sent
}

// waiter is a request that waits for its response.
type waiter struct {
	response chan frame // capacity 1; a frame of type cancel tells that the time is up
	until    time.Time  // zero: only its context ends it
}

// alarm is the one timer for the deadlines of all waiters of a connection.
type alarm struct {
	timer *time.Timer
	at    time.Time // zero: it is not set
}

// errNotSent means that the connection ended before the request was queued, so another connection
// may be tried.
var errNotSent = errors.New("connection has ended")

// Request sends a request to the member that listens at an address and waits for the response. An
// error of the handler there is a *RemoteError. After ErrUnreachable and ErrBusy, nothing was sent.
// After other errors, the request may have been carried out.
func (t *Transport) Request(ctx context.Context, addr string, kind uint8, payload []byte) ([]byte, Peer, error) {
	return t.request(ctx, time.Time{}, addr, "", kind, whole(payload))
}

// RequestMember is like Request, but finds the member by its id. If another member listens at its
// address, nothing is sent.
func (t *Transport) RequestMember(ctx context.Context, member string, kind uint8, payload []byte) ([]byte, error) {
	addr, ok := t.cfg.Resolve(member)
	if !ok {
		return nil, fmt.Errorf("member %q: %w", member, ErrUnknownMember)
	}
	b, _, err := t.request(ctx, time.Time{}, addr, member, kind, whole(payload))
	return b, err
}

// RequestAt is like RequestMember, with an address that the caller knows.
func (t *Transport) RequestAt(ctx context.Context, addr, member string, kind uint8, payload []byte) ([]byte, error) {
	return t.RequestUntil(ctx, time.Time{}, addr, member, kind, whole(payload))
}

// RequestUntil is like RequestAt, with a deadline for a context that has none. That costs much less
// than another context. Zero means no deadline. The deadline is not sent; the request is cancelled
// when it has passed. add appends the payload, as for SendFunc.
func (t *Transport) RequestUntil(ctx context.Context, until time.Time, addr, member string, kind uint8, add func(dst []byte) []byte) ([]byte, error) {
	b, _, err := t.request(ctx, until, addr, member, kind, add)
	return b, err
}

func whole(payload []byte) func([]byte) []byte {
	return func(dst []byte) []byte { return append(dst, payload...) }
}

func (t *Transport) request(ctx context.Context, until time.Time, addr, member string, kind uint8, add func([]byte) []byte) ([]byte, Peer, error) {
	for again := true; ; again = false {
		c, err := t.control(ctx, until, addr)
		if err != nil {
			return nil, Peer{}, err
		}
		if member != "" && c.peer.Member != member {
			return nil, c.peer, fmt.Errorf("wanted member %s at %s, %s answers: %w", member, addr, c.peer.Member, ErrWrongMember)
		}
		b, err := c.request(ctx, until, kind, add)
		if again && errors.Is(err, errNotSent) {
			continue
		}
		return b, c.peer, err
	}
}

// requests returns the class of the connections for requests.
func (t *Transport) requests() Class {
	if t.cfg.Listener == nil {
		return ClassClient
	}
	return ClassControl
}

// control returns the connection to an address. Concurrent callers wait for the same dial.
func (t *Transport) control(ctx context.Context, until time.Time, addr string) (*control, error) {
	t.mu.Lock()
	c := t.controls[addr]
	if c == nil {
		if t.closed {
			t.mu.Unlock()
			return nil, ErrClosed
		}
		class, maximum := t.requests(), maxRequests
		if class == ClassClient {
			maximum = t.limits.ClientCalls
		}
		c = &control{t: t, class: class, addr: addr, up: make(chan struct{}), over: make(chan struct{}), free: make(chan struct{}, maximum),
			wake: make(chan struct{}, 1), wait: map[uint64]waiter{}, used: time.Now(), began: time.Now()}
		t.controls[addr] = c
		t.wg.Add(1)
		go c.run()
	}
	t.mu.Unlock()
	if err := c.opened(ctx, until); err != nil {
		return nil, fmt.Errorf("%s at %s: %w: %w", c.class, addr, ErrUnreachable, err)
	}
	if c.conn == nil { // the dial failed: err is set before up is closed
		return nil, c.failure()
	}
	return c, nil
}

// opened waits until the dial has ended. A client does not wait long, because it can ask another
// member.
func (c *control) opened(ctx context.Context, until time.Time) error {
	select {
	case <-c.up:
		return nil
	default:
	}
	ctx, done := bounded(ctx, until)
	defer done()
	if c.class == ClassClient {
		ctx, done = context.WithTimeoutCause(ctx, hangsAfter, errors.New("it does not answer"))
		defer done()
	}
	select {
	case <-c.up:
		return nil
	case <-ctx.Done():
		return context.Cause(ctx)
	}
}

// run dials, reads until the connection ends, and then informs the callers that wait.
func (c *control) run() {
	defer c.t.wg.Done()
	defer close(c.over)
	conn, raw, h, err := c.t.dial(c.t.ctx, c.addr, c.class, "")
	if err != nil {
		switch {
		case c.t.ctx.Err() != nil:
			err = ErrClosed
		case c.class == ClassClient && !errors.Is(err, ErrUnreachable): // a client has to know that nothing was sent
			err = fmt.Errorf("%w: %w", ErrUnreachable, err)
		}
		c.end(err)
		close(c.up)
		return
	}
	c.conn, c.raw, c.peer = conn, raw, h.id.peer(c.addr)
	close(c.up)
	c.t.wg.Add(1)
	go c.send()
	err = c.read()
	c.t.stats.lost(err)
	c.t.untrack(raw)
	c.end(fmt.Errorf("%s connection to %s: %w", c.class, c.addr, err))
}

func (c *control) read() error {
	fr := newFrameReader(hearing{c.conn, c}, limit(c.class))
	for {
		f, err := fr.next()
		if err != nil {
			return err
		}
		switch f.typ {
		case pong:
			continue
		case response, failure:
		default:
			return fmt.Errorf("frame of type %d: %w", f.typ, ErrFrame)
		}
		f.payload = append([]byte(nil), f.payload...)
		c.mu.Lock()
		ch := c.wait[f.correlation].response
		delete(c.wait, f.correlation)
		if len(c.wait) == 0 {
			c.used = time.Now()
		}
		c.mu.Unlock()
		if ch != nil { // nil: its caller has given up
			ch <- f
		}
	}
}

// end removes the connection from use and fails the open requests.
func (c *control) end(err error) {
	c.t.mu.Lock()
	if c.t.controls[c.addr] == c {
		delete(c.t.controls, c.addr)
	}
	c.t.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil {
		c.err = err
	}
	if c.alarm.timer != nil {
		c.alarm.timer.Stop()
	}
	for id, w := range c.wait {
		close(w.response)
		delete(c.wait, id)
	}
}

// retire removes the connection from use if it was idle for a while or needs a new handshake. It
// reports whether the connection may be closed, because no request waits for its response.
func (c *control) retire() bool {
	c.t.mu.Lock()
	defer c.t.mu.Unlock()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.old = c.old || c.t.aged(c.began); !c.old && (len(c.wait) > 0 || time.Since(c.used) < deadAfter) {
		return false
	}
	if c.t.controls[c.addr] == c {
		delete(c.t.controls, c.addr)
	}
	if len(c.wait) > 0 {
		return false
	}
	c.err = fmt.Errorf("control connection to %s was idle or old: %w", c.addr, ErrUnreachable)
	return true
}

// A member that hangs keeps its connections. Other members take its keys over, so a client must not
// wait for it until its calls have failed. Therefore a client pings often while requests wait.
const (
	clientPing = 500 * time.Millisecond
	// hangsAfter is how long a member may be silent after a client's ping. It has a second more
	// for each writeStep bytes that were sent since then.
	hangsAfter = 1500 * time.Millisecond
)

// hearing notes when bytes arrive on a connection.
type hearing struct {
	net.Conn
	c *control
}

func (h hearing) Read(b []byte) (int, error) {
	n, err := h.Conn.Read(b)
	if n > 0 {
		h.c.heard.Store(int64(time.Since(h.c.began)))
	}
	return n, err
}

// vigil is what the writer of a client's connection knows about its pings.
type vigil struct {
	pinged time.Duration // how long after control.began the last ping was sent
	wrote  int           // bytes since then
}

// look reports whether the other side hangs, and whether another ping is due.
func (v *vigil) look(c *control) (hangs, due bool) {
	now := time.Since(c.began)
	if time.Duration(c.heard.Load()) < v.pinged {
		silent := (now - v.pinged).Round(clientPing) // a tick that is a little early must not cost another one
		return silent >= hangsAfter+time.Duration(v.wrote/writeStep)*time.Second, false
	}
	c.mu.Lock()
	waits := len(c.wait) > 0
	c.mu.Unlock()
	if waits || now-v.pinged >= pingEvery {
		*v = vigil{pinged: now}
		return false, true
	}
	return false, false
}

// send writes the queued frames, and sends pings.
func (c *control) send() {
	defer c.t.wg.Done()
	defer c.raw.Close() // this also ends the reader, which cleans up
	every := c.t.pingTick()
	if c.class == ClassClient {
		every = min(every, clientPing)
	}
	tick := time.NewTicker(every)
	defer tick.Stop()
	var spare []byte
	var v vigil
	for {
		select {
		case <-c.wake:
			runtime.Gosched() // callers that are ready to run may queue more, and then all of it is sent together
		case <-tick.C:
			if c.retire() {
				return
			}
			if c.class == ClassClient {
				hangs, due := v.look(c)
				if hangs {
					return
				}
				if !due {
					continue
				}
			}
			c.push(frame{typ: ping})
		case <-c.over:
			return
		}
		c.mu.Lock()
		data := c.queue
		c.queue = spare[:0]
		c.mu.Unlock()
		if writeAll(c.conn, data) != nil {
			return
		}
		v.wrote += len(data)
		spare = nil
		if cap(data) <= maxControl {
			spare = data
		}
	}
}

func (c *control) push(f frame) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.queue = appendFrame(c.queue, f)
	c.awake()
}

// awake wakes the writer. The caller holds mu.
func (c *control) awake() {
	select {
	case c.wake <- struct{}{}:
	default: // it will see this too
	}
}

func (c *control) failure() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// ended returns the error for a request whose context ended after it was sent. The cause is only
// quoted, because it may be the error of another request that was not sent.
func ended(ctx context.Context) error {
	if cause := context.Cause(ctx); cause != ctx.Err() {
		return fmt.Errorf("%w: %v", ctx.Err(), cause)
	}
	return ctx.Err()
}

func (c *control) request(ctx context.Context, until time.Time, kind uint8, add func([]byte) []byte) ([]byte, error) {
	if kind == 0 || kind != c.t.cfg.Watches {
		if err := c.enter(ctx, until); err != nil {
			return nil, err
		}
		defer func() { <-c.free }()
	}
	if ctx.Err() != nil {
		return nil, fmt.Errorf("request to %s is too late: %w: %w", c.addr, ErrUnreachable, context.Cause(ctx))
	}
	id, ch, err := c.ask(ctx, until, kind, add)
	if err != nil {
		return nil, err
	}
	var f frame
	var open bool
	if done := ctx.Done(); done == nil { // saves the select
		f, open = <-ch
	} else {
		select {
		case f, open = <-ch:
		case <-done:
			c.giveUp(id)
			return nil, ended(ctx)
		}
	}
	if !open {
		return nil, c.failure()
	}
	switch c.t.responses.Put(ch); f.typ {
	case response:
		return f.payload, nil
	case failure:
		return nil, parseFailure(f.payload)
	}
	c.giveUp(id)
	return nil, context.DeadlineExceeded
}

// giveUp tells the other side that nobody waits for a response any more.
func (c *control) giveUp(id uint64) {
	c.mu.Lock()
	delete(c.wait, id)
	c.used = time.Now()
	c.mu.Unlock()
	c.push(frame{typ: cancel, correlation: id})
}

// enter waits until fewer requests are in progress than the connection allows. They all end with the
// connection.
func (c *control) enter(ctx context.Context, until time.Time) error {
	select {
	case c.free <- struct{}{}:
		return nil
	default:
	}
	ctx, done := bounded(ctx, until)
	defer done()
	select {
	case c.free <- struct{}{}:
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%d requests to %s are on their way: %w: %w", cap(c.free), c.addr, ErrBusy, context.Cause(ctx))
	}
}

func bounded(ctx context.Context, until time.Time) (context.Context, context.CancelFunc) {
	if until.IsZero() {
		return ctx, func() {}
	}
	return context.WithDeadline(ctx, until)
}

// watch makes sure that the alarm is not later than a deadline. The caller holds mu.
func (c *control) watch(until time.Time) {
	a := &c.alarm
	switch {
	case until.IsZero() || !a.at.IsZero() && !until.Before(a.at):
		return
	case a.timer == nil:
		a.timer = time.AfterFunc(time.Until(until), c.expire)
	default:
		a.timer.Reset(time.Until(until))
	}
	a.at = until
}

// expire ends the requests whose time is up.
func (c *control) expire() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.alarm.at = time.Time{}
	for id, w := range c.wait {
		if w.until.IsZero() || time.Until(w.until) > 0 {
			c.watch(w.until)
			continue
		}
		delete(c.wait, id)
		w.response <- frame{typ: cancel} // never blocks: only who removes a waiter sends to it
	}
}

// ask queues a request. It returns the request's number and the channel for the response. add
// writes directly into the queue, so it runs under the lock.
func (c *control) ask(ctx context.Context, until time.Time, kind uint8, add func([]byte) []byte) (uint64, chan frame, error) {
	var left time.Duration
	if d, ok := ctx.Deadline(); ok {
		left = max(time.Until(d), time.Millisecond)
	}
	ch, _ := c.t.responses.Get().(chan frame)
	if ch == nil {
		ch = make(chan frame, 1)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return 0, nil, fmt.Errorf("%w: %w: %w", ErrUnreachable, errNotSent, c.err)
	}
	if c.old {
		return 0, nil, fmt.Errorf("%w: %w: it needs a new handshake", ErrUnreachable, errNotSent)
	}
	if len(c.queue) > queueBytes {
		return 0, nil, fmt.Errorf("requests to %s: %d bytes wait: %w", c.addr, len(c.queue), ErrBusy)
	}
	c.next++
	start := len(c.queue)
	q := add(appendRequest(beginFrame(c.queue, kind, request, c.next), left, nil))
	if size := len(q) - start - headerSize; size > limit(c.class) {
		return 0, nil, fmt.Errorf("request of %d bytes, at most %d: %w", size, limit(c.class), ErrTooBig)
	}
	endFrame(q, start)
	c.queue, c.wait[c.next] = q, waiter{ch, until}
	c.watch(until)
	if start == 0 { // otherwise the writer was woken for the frames before
		c.awake()
	}
	return c.next, ch, nil
}
