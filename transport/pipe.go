package transport

import (
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"runtime"
	"slices"
	"sync"
	"time"
)

// pipe sends the frames of one lane to one member, over one connection at a time. Frames are
// encoded directly into the queue. The writer takes the whole queue and writes it in one call, so
// frames that gather meanwhile are sent together. While the writer sleeps, a sender may write
// instead (writeNow). Only one of them writes at a time.
type pipe struct {
	t   *Transport
	key pipeKey

	mu           sync.Mutex
	queue        []byte
	spare        []byte
	sleep        bool      // the writer waits for wake; whoever sets this to false must send wake, or set it to true again
	backoffUntil time.Time // no dial before this time; frames are refused until then
	reason       error
	heard        time.Time // when the member last opened a connection to this one
	addr         string    // address of the present connection
	raw          net.Conn  // the present connection
	wake         chan struct{}
	over         chan struct{} // closed when the member has left: see RemovePeer

	direct  func(data []byte) int // writes to the present connection, see directTo; nil: not possible
	lent    bool                  // a sender is writing
	awaited bool                  // the writer waits until that sender has finished
	rest    []byte                // bytes that the socket did not accept from a sender
}

// SendFunc queues a one-way frame for a member and returns immediately. After an error (ErrBusy,
// ErrTooBig, ErrUnknownMember, ErrUnreachable or ErrClosed) the frame will not be delivered.
// Without an error it may still be lost.
//
// add appends the payload to the queue. alone reports that no other frame is about to follow. If
// nothing else is being sent to the member, the caller then writes the frame itself, as far as the
// connection accepts it immediately.
func (t *Transport) SendFunc(to string, lane Lane, kind uint8, alone bool, add func(dst []byte) []byte) error {
	p, err := t.pipe(to, lane)
	if err != nil {
		return err
	}
	return p.send(kind, alone, add)
}

func (t *Transport) pipe(to string, lane Lane) (*pipe, error) {
	k := pipeKey{to, lane}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return nil, ErrClosed
	}
	p := t.pipes[k]
	if p == nil {
		if _, ok := t.cfg.Resolve(to); !ok {
			return nil, fmt.Errorf("member %q: %w", to, ErrUnknownMember)
		}
		p = &pipe{t: t, key: k, wake: make(chan struct{}, 1), over: make(chan struct{})}
		t.pipes[k] = p
		t.wg.Add(1)
		go p.run()
	}
	return p, nil
}

func (p *pipe) send(kind uint8, alone bool, add func(dst []byte) []byte) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.reason != nil && time.Now().Before(p.backoffUntil) {
		return p.reason
	}
	start := len(p.queue)
	if start > queueBytes {
		return fmt.Errorf("member %s, %s: %d bytes wait: %w", p.key.member, p.key.lane.class(), start, ErrBusy)
	}
	q := beginFrame(p.queue, kind, oneWay, 0)
	q = add(q)
	if len(q)-start-headerSize > maxFrame {
		return fmt.Errorf("frame of %d bytes for %s, at most %d: %w", len(q)-start-headerSize, p.key.member, maxFrame, ErrTooBig)
	}
	endFrame(q, start)
	p.queue = q
	p.t.stats.out(p.key.lane, len(q)-start-headerSize)
	switch {
	case !p.sleep:
	case alone && p.direct != nil && len(q) <= directBytes:
		p.sleep = false
		p.writeNow()
	default:
		p.sleep = false
		p.wake <- struct{}{} // never blocks: the capacity is 1, and only the goroutine that has set sleep to false sends
	}
	return nil
}

// take waits until there is something to send, a ping is due, or the connection ends. In the last
// two cases it returns no data. closed reports that the transport was closed or the member
// forgotten. A due ping has priority, because a queue that never empties must not delay pings.
func (p *pipe) take(tick <-chan time.Time, dead <-chan struct{}) (data []byte, closed bool) {
	select {
	case <-tick:
		return nil, false
	case <-dead: // the queue is for the next connection
		return nil, false
	default:
	}
	for {
		p.mu.Lock()
		if p.rest != nil {
			data, p.rest = p.rest, nil
			p.mu.Unlock()
			return data, false
		}
		if len(p.queue) > 0 {
			data = p.queue
			p.queue, p.spare = p.spare[:0], nil
			p.mu.Unlock()
			return data, false
		}
		p.sleep = true
		p.mu.Unlock()
		select {
		case <-p.wake:
			runtime.Gosched() // senders that are ready to run add their frames to the same write
			continue
		case <-tick:
		case <-dead:
		case <-p.over:
			p.awake()
			return nil, true
		case <-p.t.ctx.Done():
			return nil, true
		}
		return nil, !p.awake()
	}
}

// awake marks the writer as awake and removes a wake that came meanwhile. If a sender is writing,
// awake waits for it. It returns false if the transport is closed first.
func (p *pipe) awake() bool {
	p.mu.Lock()
	pending := !p.sleep
	p.awaited, p.sleep = p.lent, false
	p.mu.Unlock()
	if !pending {
		return true
	}
	select {
	case <-p.wake:
		return true
	case <-p.t.ctx.Done():
		return false
	}
}

// give hands back a buffer for the next queue.
func (p *pipe) give(b []byte) {
	p.mu.Lock()
	p.spare = b[:0]
	p.mu.Unlock()
}

// shrink frees large buffers that are not in use. It is called for each ping and after each
// connection. A transfer empties the queue many times a second, so it keeps its memory until then.
func (p *pipe) shrink() {
	p.mu.Lock()
	defer p.mu.Unlock()
	if cap(p.spare) > keepBytes {
		p.spare = nil
	}
	if cap(p.queue) > keepBytes && len(p.queue) == 0 {
		p.queue = nil
	}
}

func (p *pipe) run() {
	defer p.t.wg.Done()
	fails := 0
	for {
		p.shrink()
		data, closed := p.take(nil, nil)
		if closed {
			return
		}
		conn, raw, addr, err := p.connectSoon()
		if err == nil {
			begin := time.Now()
			err = p.pump(conn, raw, addr, data)
			p.t.untrack(raw)
			if errors.Is(err, errAged) {
				p.t.stats.renewed.Add(1)
				fails = 0
				continue
			}
			if time.Since(begin) > maxDialBackoff {
				fails = -1 // the connection had worked, so try again immediately
			}
		}
		if p.t.ctx.Err() != nil || p.removed() {
			return
		}
		fails++
		p.failed(err, fails)
	}
}

// RemovePeer closes the connections to a member that has left the cluster, and ends their goroutines.
// Config.Resolve must no longer know the member. Sending to it then fails with ErrUnknownMember.
func (t *Transport) RemovePeer(member string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for lane := range lanes {
		k := pipeKey{member, lane}
		if p := t.pipes[k]; p != nil {
			delete(t.pipes, k)
			close(p.over)
		}
	}
	delete(t.broken, member)
}

func (p *pipe) removed() bool {
	select {
	case <-p.over:
		return true
	default:
		return false
	}
}

// hears allows sending to a member immediately, because the member has just opened a connection and
// so is reachable. Otherwise, after it was away, answers to it would be refused until the next
// attempt is due.
func (t *Transport) hears(member string) {
	for lane := range lanes {
		t.mu.Lock()
		p := t.pipes[pipeKey{member, lane}]
		t.mu.Unlock()
		if p != nil {
			p.mu.Lock()
			p.heard, p.backoffUntil, p.reason = time.Now(), time.Time{}, nil
			p.mu.Unlock()
		}
	}
}

// isBack reports whether the member has connected a moment ago. A failed attempt or an ended
// connection then belonged to its previous run. The caller holds mu.
func (p *pipe) isBack() bool { return time.Since(p.heard) < dialSoon }

// connectSoon tries to connect for a while, so that frames sent while a member starts are not lost.
func (p *pipe) connectSoon() (conn, raw net.Conn, addr string, err error) {
	begin, wait := time.Now(), dialFirst/4
	for {
		conn, raw, addr, err = p.connect()
		p.mu.Lock()
		failedBefore := p.reason != nil // earlier attempts have failed too
		back := p.isBack()
		p.mu.Unlock()
		if err == nil || p.t.ctx.Err() != nil || !back && (failedBefore || permanent(err) || time.Since(begin) > dialSoon) {
			return conn, raw, addr, err
		}
		select {
		case <-time.After(wait):
			wait = min(2*wait, dialFirst*4)
		case <-p.t.ctx.Done():
		}
	}
}

func (p *pipe) connect() (conn, raw net.Conn, addr string, err error) {
	addr, ok := p.t.cfg.Resolve(p.key.member)
	if !ok {
		return nil, nil, "", fmt.Errorf("member %q: %w", p.key.member, ErrUnknownMember)
	}
	conn, raw, _, err = p.t.dial(p.t.ctx, addr, p.key.lane.class(), p.key.member)
	return conn, raw, addr, err
}

// Readdress closes connections whose member has a new address according to Config.Resolve. The
// process at the old address may still run and answer pings. The next frames go to the new address.
func (t *Transport) Readdress() {
	t.mu.Lock()
	pipes := slices.Collect(maps.Values(t.pipes))
	t.mu.Unlock()
	for _, p := range pipes {
		p.mu.Lock()
		if addr, ok := t.cfg.Resolve(p.key.member); ok && p.raw != nil && addr != p.addr {
			p.raw.Close()
		}
		p.mu.Unlock()
	}
}

// failed drops the queue after a failed connection. The senders must send again or give up. If the
// member has just returned, the queue is kept.
func (p *pipe) failed(err error, fails int) {
	var wait time.Duration
	if fails > 0 {
		wait = min(dialFirst<<min(fails-1, 10), maxDialBackoff)
	}
	if permanent(err) {
		wait = dialRefused
	}
	p.mu.Lock()
	if !p.isBack() {
		p.queue = p.queue[:0]
		p.backoffUntil = time.Now().Add(wait/2 + rand.N(wait/2+1))
		p.reason = fmt.Errorf("member %s, %s: %w", p.key.member, p.key.lane.class(), err)
		if !errors.Is(err, ErrUnreachable) && !permanent(err) {
			p.reason = fmt.Errorf("member %s, %s: %w: %w", p.key.member, p.key.lane.class(), ErrUnreachable, err)
		}
	}
	p.mu.Unlock()
	p.t.stats.reconnect()
	p.t.log.Debug("connection failed", "peer", p.key.member, "lane", p.key.lane.class().String(), "attempt", fails, "error", err)
	if p.key.lane == Messages {
		p.t.cfg.Handler.OnPeerDown(p.key.member)
	}
}

// pump writes the queue to a connection until it fails.
func (p *pipe) pump(conn, raw net.Conn, addr string, data []byte) error {
	p.mu.Lock()
	p.reason = nil
	p.direct, p.addr, p.raw = directTo(conn), addr, raw
	now, ok := p.t.cfg.Resolve(p.key.member)
	moved := ok && now != addr // the address changed before Readdress could see this connection
	p.mu.Unlock()
	if moved {
		raw.Close()
	}
	var lost error // set before dead is closed
	dead := make(chan struct{})
	p.t.wg.Add(1)
	go func() {
		defer p.t.wg.Done()
		defer close(dead)
		lost = readPongs(conn)
		raw.Close()
	}()
	defer func() {
		p.mu.Lock()
		p.direct, p.rest, p.raw = nil, nil, nil
		p.mu.Unlock()
		raw.Close()
		<-dead
	}()
	began := time.Now()
	tick := time.NewTicker(p.t.pingTick())
	defer tick.Stop()
	for {
		if err := writeAll(conn, data); err != nil {
			return err
		}
		p.give(data)
		var closed bool
		if data, closed = p.take(tick.C, dead); closed {
			return ErrClosed
		}
		select {
		case <-dead:
			return lost
		default:
		}
		if data == nil {
			p.shrink()
			data = p.takeRest()
			if p.t.aged(began) {
				return finish(conn, data, dead)
			}
			data = appendFrame(data, frame{typ: ping})
		}
	}
}

// errAged means that a connection was ended in order, to be replaced by a new one. Nothing is lost.
var errAged = errors.New("connection needs a new handshake")

// finish writes the rest and waits until the other side has handled all frames and closes the
// connection.
func finish(conn net.Conn, rest []byte, dead <-chan struct{}) error {
	if err := writeAll(conn, rest); err != nil {
		return err
	}
	if err := conn.(*tls.Conn).CloseWrite(); err != nil {
		return err
	}
	select {
	case <-dead:
		return errAged
	case <-time.After(writeTimeout):
		return fmt.Errorf("the other side does not finish: %w", ErrUnreachable)
	}
}

// readPongs reads pongs, the only frames that the other side of a one-way connection may send.
func readPongs(conn net.Conn) error {
	fr := newFrameReader(conn, 0)
	for {
		f, err := fr.next()
		if err != nil {
			return err
		}
		if f.typ != pong {
			return ErrFrame
		}
	}
}
