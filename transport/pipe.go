package transport

import (
	"context"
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

	"chainmail/internal/syncx"
)

// pipe sends the frames of one lane to one member, over one connection at a time. Senders encode
// frames directly into the queue. The writer goroutine takes the whole queue and writes it at
// once, so frames that are queued during one write are batched into the next. While the writer
// sleeps, a sender may write to the socket itself (see writeNow). Only one of them writes at a
// time.
type pipe struct {
	t   *Transport
	key pipeKey

	mu           sync.Mutex
	queue        []byte
	spare        []byte
	writerIdle   bool      // the writer waits on wake; whoever clears this must send on wake or set it again
	backoffUntil time.Time // no dial before this time; frames are refused until then
	lastErr      error     // why the last dial or connection has failed; nil once the member is reachable
	reachableAt  time.Time // when the member last opened a connection to this one
	addr         string    // address of the current connection
	raw          net.Conn  // the current connection
	peerStart    uint64    // Identity.Start of the process at the other end of raw
	wake         chan struct{}
	removed      chan struct{} // closed when the member has left: see RemovePeer

	redial   chan struct{} // capacity 1: the member was found reachable since the last dial began
	redialAt time.Time     // before this time, redial ends no pause; used only by the writer

	ended      chan struct{}      // closed when the writer has let go of raw
	cancelDial context.CancelFunc // of the last dial; nil before the first

	direct       func(data []byte) int // non-blocking write to the current connection (see directTo), or nil
	senderWrites bool                  // a sender is writing in writeNow
	writerWaits  bool                  // the writer is waiting for that sender to finish
	rest         []byte                // bytes that writeNow could not write

	written     uint64 // bytes that were written to the current connection, or are being written
	awaitsAck   bool   // the last frame has not been acknowledged
	beatsWaited int    // heartbeats answered since the last acknowledgement, while awaitsAck was set
}

// SendFunc queues a one-way frame for a member and returns immediately. After an error (ErrBusy,
// ErrTooBig, ErrUnknownMember, ErrUnreachable or ErrClosed) the frame will not be delivered.
// Without an error it may still be lost.
//
// add appends the payload to dst, which is the send queue. alone is a hint that no other frame is
// about to follow. If the connection is idle, SendFunc may then write the frame from the calling
// goroutine, without blocking.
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
		if _, err := t.resolve(to); err != nil {
			return nil, err
		}
		p = &pipe{t: t, key: k, wake: make(chan struct{}, 1), redial: make(chan struct{}, 1), removed: make(chan struct{})}
		t.pipes[k] = p
		t.wg.Go(p.run)
	}
	return p, nil
}

// Frames of up to maxSmallFrame bytes may exceed queueBytes by half. So a burst of large answers
// does not displace the small ones.
const maxSmallFrame = 16 << 10

func (p *pipe) busy() error {
	return fmt.Errorf("member %s, %s: %d bytes wait: %w", p.key.member, p.key.lane.class(), len(p.queue), ErrBusy)
}

// send queues one frame, and makes sure that somebody writes it. See SendFunc for the arguments.
func (p *pipe) send(kind uint8, alone bool, add func(dst []byte) []byte) error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.lastErr != nil && time.Now().Before(p.backoffUntil) {
		return p.lastErr // fail fast, so that frames do not pile up for an unreachable member
	}
	start := len(p.queue)
	if start > queueBytes+queueBytes/2 { // backpressure: a sender must never block
		return p.busy()
	}
	q := beginFrame(p.queue, kind, oneWay, 0)
	q = add(q)
	size := len(q) - start - headerSize
	if size > maxFrame {
		// The peer would close the connection on this frame. p.queue does not include it yet.
		return fmt.Errorf("frame of %d bytes for %s, at most %d: %w", size, p.key.member, maxFrame, ErrTooBig)
	}
	if size > maxSmallFrame && start > queueBytes {
		p.queue = q[:start] // keep the grown buffer, or each refused frame would copy the whole queue
		return p.busy()
	}
	endFrame(q, start)
	p.queue = q
	p.awaitsAck = true
	p.t.stats.out(p.key.lane, size)
	if !p.writerIdle {
		return nil // whoever is writing looks at the queue again afterwards
	}
	p.writerIdle = false
	if alone && p.direct != nil && len(q) <= directBytes {
		// There is nothing to batch this frame with, so waking the writer would only add latency.
		p.writeNow()
	} else {
		p.wake <- struct{}{} // never blocks: capacity is 1, and only the one that cleared writerIdle sends
	}
	return nil
}

// take waits until frames are queued, and returns them for the writer goroutine to send. It
// returns no data if a ping is due (tick) or the connection has ended (dead). The result closed
// reports that the Transport was closed or the member removed. A due ping has priority, so that a
// queue that never empties cannot starve pings.
func (p *pipe) take(tick <-chan time.Time, dead <-chan struct{}) (data []byte, closed bool) {
	select {
	case <-tick:
		return nil, false
	case <-dead: // leave the queue for the next connection
		return nil, false
	default:
	}
	for {
		p.mu.Lock()
		if p.rest != nil {
			// A sender has left a frame half written, so its rest must precede the queue.
			data = p.rest
			p.rest = nil
			p.mu.Unlock()
			return data, false
		}
		if len(p.queue) > 0 {
			data = p.takeQueue()
			p.mu.Unlock()
			return data, false
		}
		p.writerIdle = true
		p.mu.Unlock()
		select {
		case <-p.wake:
			runtime.Gosched() // lets runnable senders add their frames to this write
			continue
		case <-tick:
		case <-dead:
		case <-p.removed: // the member has left the cluster
			p.reclaimSocket()
			return nil, true
		case <-p.t.ctx.Done():
			return nil, true
		}
		// A sender may be writing to the socket. Wait for it, or a ping could land inside its
		// frame.
		isOpen := p.reclaimSocket()
		return nil, !isOpen
	}
}

// takeQueue returns the queued frames, and makes the spare buffer the new queue. The caller holds
// mu.
func (p *pipe) takeQueue() []byte {
	data := p.queue
	p.written += uint64(len(data))
	p.queue = p.spare[:0]
	p.spare = nil
	return data
}

// reclaimSocket takes back the right to write to the socket, when the writer goroutine has woken
// for a reason other than a sender's signal. If a sender cleared writerIdle first, reclaimSocket
// consumes that sender's signal, which may mean waiting for its direct write to finish. It returns
// false if the transport is closed first.
func (p *pipe) reclaimSocket() bool {
	p.mu.Lock()
	signalPending := !p.writerIdle
	p.writerWaits = p.senderWrites
	p.writerIdle = false
	p.mu.Unlock()
	if !signalPending {
		return true
	}
	select {
	case <-p.wake:
		return true
	case <-p.t.ctx.Done():
		return false
	}
}

// recycle returns a written buffer for reuse as the next queue.
func (p *pipe) recycle(b []byte) {
	p.mu.Lock()
	p.spare = b[:0]
	p.mu.Unlock()
}

// shrink frees large buffers that are not in use. It is called only at each ping and after each
// connection, because a bulk transfer empties the queue many times a second and should reuse its
// buffers.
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

// run is the writer goroutine. It dials only when there are frames to send, and writes to each
// connection until that ends.
func (p *pipe) run() {
	fails := 0 // consecutive failures, which determine the backoff
	for {
		p.shrink()
		data, closed := p.take(nil, nil)
		if closed {
			return
		}
		conn, raw, peer, err := p.dialWithRetry()
		if err == nil {
			begin := time.Now()
			err = p.writeLoop(conn, raw, peer, data)
			p.t.conns.remove(raw)
			if errors.Is(err, errRenewed) {
				// No frame was lost, so keep the queue and report no failure.
				p.t.stats.renewed.Add(1)
				fails = 0
				continue
			}
			if time.Since(begin) > maxDialBackoff {
				fails = -1 // the connection had worked, so try again immediately
			}
		}
		if p.t.ctx.Err() != nil || p.isRemoved() {
			return // this side has closed the connection, which is no failure of the member
		}
		fails++
		p.handleFailure(err, fails)
		if fails > 0 {
			// An inbound connection cancels the backoff. Two members whose connections end at once
			// would otherwise redial each other without a pause.
			p.pause(minDialInterval)
		}
	}
}

// RemovePeer closes the outbound lane connections to a member that has left the cluster, and stops
// their goroutines. Config.Resolve must no longer know the member. Sending to it then fails with
// ErrUnknownMember.
func (t *Transport) RemovePeer(member string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for lane := range lanes {
		k := pipeKey{member, lane}
		if p := t.pipes[k]; p != nil {
			delete(t.pipes, k)
			close(p.removed)
		}
	}
	delete(t.broken, member)
}

func (p *pipe) isRemoved() bool {
	select {
	case <-p.removed:
		return true
	default:
		return false
	}
}

// clearBackoff clears the backoff of all lanes to a member that has just been found reachable,
// because a connection to or from it was opened. Otherwise replies to a member that has come back
// would be refused until the backoff expires.
func (t *Transport) clearBackoff(member string) {
	for _, p := range t.pipesTo(member) {
		p.mu.Lock()
		p.reachableAt = time.Now()
		p.backoffUntil = time.Time{}
		p.lastErr = nil
		p.mu.Unlock()
		syncx.Signal(p.redial)
	}
}

// dropFormerProcess closes the lanes to a member that lead to a process whose Start is not the given one.
// It waits until no frame can be written to them. If the former process has vanished with its address,
// as a pod does, they would stay open for seconds. Answers to the new process would be lost in them,
// and nobody would report that loss to the new process.
func (t *Transport) dropFormerProcess(member string, start uint64) {
	for _, p := range t.pipesTo(member) {
		p.mu.Lock()
		raw, ended := p.raw, p.ended
		isFormer := raw != nil && p.peerStart != start
		p.mu.Unlock()
		if isFormer {
			raw.Close()
			<-ended
		}
	}
}

// restartDials makes the lanes that are connecting to a member begin again. It is called when a
// heartbeat connection has been opened. An earlier dial may hang at an address that the member has left.
func (t *Transport) restartDials(member string) {
	for _, p := range t.pipesTo(member) {
		p.mu.Lock()
		if p.cancelDial != nil {
			p.cancelDial()
		}
		p.mu.Unlock()
	}
}

// pipesTo returns the send queues that exist for a member, at most one for each lane.
func (t *Transport) pipesTo(member string) (pipes []*pipe) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for lane := range lanes {
		if p := t.pipes[pipeKey{member, lane}]; p != nil {
			pipes = append(pipes, p)
		}
	}
	return pipes
}

// isBack reports whether the member has just become reachable again: a connection to or from it
// was opened within the last firstDialTimeout. If so, a failed dial or a closed connection is
// attributed to the member's previous process. The caller holds mu.
func (p *pipe) isBack() bool { return time.Since(p.reachableAt) < firstDialTimeout }

// dialWithRetry dials, and retries for about firstDialTimeout so that frames sent while the member
// starts are not lost. It does not retry after a permanent error or if the pipe was already
// failing, unless the member has just come back (see isBack).
func (p *pipe) dialWithRetry() (conn, raw net.Conn, peer Peer, err error) {
	begin := time.Now()
	backoff := syncx.Backoff{First: minDialInterval, Max: 4 * minDialBackoff}
	for try := 0; ; try++ {
		conn, raw, peer, err = p.dial()
		p.mu.Lock()
		failedBefore := p.lastErr != nil // earlier attempts have failed too
		back := p.isBack()
		p.mu.Unlock()
		mayBeStarting := !failedBefore && !isPermanent(err) && time.Since(begin) <= firstDialTimeout
		worthRetrying := back || mayBeStarting
		if err == nil || p.t.ctx.Err() != nil || !worthRetrying {
			return conn, raw, peer, err
		}
		p.pause(backoff.Delay(try))
	}
}

// minRedialInterval is the least time between two pauses of a lane that end early. Each dial may in
// turn end a pause of the member, so the two would otherwise drive each other.
const minRedialInterval = 2 * minDialBackoff

// pause waits for d before the next dial, or until the member is found reachable. Its heartbeats
// pass from then on, so calls count on this lane.
func (p *pipe) pause(d time.Duration) {
	fixed := min(d, max(time.Until(p.redialAt), 0))
	syncx.Sleep(p.t.ctx, fixed)
	if fixed == d {
		return
	}
	select {
	case <-p.redial:
		p.redialAt = time.Now().Add(minRedialInterval)
	case <-time.After(d - fixed):
	case <-p.t.ctx.Done():
	}
}

// dial makes one attempt to connect, which restartDials may end. peer has the address that was dialed.
func (p *pipe) dial() (conn, raw net.Conn, peer Peer, err error) {
	select {
	case <-p.redial: // this dial answers it
	default:
	}
	addr, err := p.t.resolve(p.key.member)
	if err != nil {
		return nil, nil, Peer{}, err
	}
	ctx, cancel := context.WithCancel(p.t.ctx)
	defer cancel()
	p.mu.Lock()
	p.cancelDial = cancel
	p.mu.Unlock()
	conn, raw, h, err := p.t.dial(ctx, addr, p.key.lane.class(), p.key.member)
	return conn, raw, h.id.peer(addr), err
}

// Readdress closes the lane connections whose member has a new address according to
// Config.Resolve, so that the next frames go there. They might not fail by themselves, because the
// process at the old address may still run and answer pings.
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

// handleFailure handles a failed dial or connection. It drops the queued frames and starts a
// backoff, unless the member has just come back (see isBack). Senders must resend or give up.
// fails is the number of consecutive failures.
func (p *pipe) handleFailure(err error, fails int) {
	var wait time.Duration
	if fails > 0 {
		wait = syncx.Backoff{First: minDialBackoff, Max: maxDialBackoff}.Delay(fails - 1)
	}
	if isPermanent(err) {
		wait = refusedBackoff
	}
	p.mu.Lock()
	if !p.isBack() {
		p.queue = p.queue[:0]
		p.backoffUntil = time.Now().Add(wait/2 + rand.N(wait/2+1)) // jitter keeps members from dialing in step
		p.lastErr = fmt.Errorf("member %s, %s: %w", p.key.member, p.key.lane.class(), err)
		if !errors.Is(err, ErrUnreachable) && !isPermanent(err) {
			p.lastErr = fmt.Errorf("member %s, %s: %w: %w", p.key.member, p.key.lane.class(), ErrUnreachable, err)
		}
	}
	p.mu.Unlock()
	p.t.stats.reconnects.Add(1)
	p.t.log.Debug("connection failed",
		"peer", p.key.member, "lane", p.key.lane.class().String(), "attempt", fails, "error", err)
	if p.key.lane == Messages {
		p.t.cfg.Handler.OnPeerDown(p.key.member)
	}
}

// writeLoop writes the queue to a connection until it fails.
func (p *pipe) writeLoop(conn, raw net.Conn, peer Peer, data []byte) error {
	ended := make(chan struct{})
	defer close(ended)
	p.mu.Lock()
	p.lastErr = nil
	p.direct = directTo(conn)
	p.addr = peer.Addr
	p.raw = raw
	p.peerStart = peer.Start
	p.ended = ended
	p.written = uint64(len(data))
	current, ok := p.t.cfg.Resolve(p.key.member)
	moved := ok && current != peer.Addr // the address changed before Readdress could see this connection
	p.mu.Unlock()
	if moved {
		raw.Close()
	}
	var readErr error // set before dead is closed
	dead := make(chan struct{})
	p.t.wg.Go(func() {
		defer close(dead)
		readErr = p.readAcks(conn)
		raw.Close() // ends a write that is blocked
	})
	defer func() {
		p.mu.Lock()
		p.direct = nil
		p.raw = nil
		p.rest = nil // the next connection must not begin in the middle of a frame
		p.mu.Unlock()
		raw.Close()
		<-dead
	}()
	began := time.Now()
	tick := time.NewTicker(p.t.pingInterval())
	defer tick.Stop()
	for {
		if err := writeAll(conn, data); err != nil {
			return err
		}
		p.recycle(data)
		var closed bool
		data, closed = p.take(tick.C, dead)
		if closed {
			return ErrClosed
		}
		select {
		case <-dead:
			return readErr
		default:
		}
		if pingIsDue := data == nil; pingIsDue {
			p.shrink()
			data = p.takeRest() // complete a sender's half-written frame first
			if p.t.isDueForRenewal(began) {
				return closeForRenewal(conn, data, dead)
			}
			data = p.appendPing(data)
		}
	}
}

// errRenewed means that a connection was closed gracefully for TLS renewal. No frames were lost.
var errRenewed = errors.New("connection needs a new handshake")

// closeForRenewal closes a TLS connection gracefully, so that it can be renewed without losing
// frames. It writes the remaining bytes, closes the write side, and waits until the peer has
// handled all frames and closed its side. It returns errRenewed on success.
func closeForRenewal(conn net.Conn, rest []byte, dead <-chan struct{}) error {
	if err := writeAll(conn, rest); err != nil {
		return err
	}
	if err := conn.(*tls.Conn).CloseWrite(); err != nil {
		return err
	}
	select {
	case <-dead:
		return errRenewed
	case <-time.After(writeTimeout):
		return fmt.Errorf("the other side does not finish: %w", ErrUnreachable)
	}
}
