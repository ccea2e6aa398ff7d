package transport

import (
	"context"
	"net"
	"sync/atomic"
	"time"

	"chainmail/internal/syncx"
)

// A lane can be dead while heartbeats pass: a firewall has dropped one connection, or a path drops
// large packets. So the receiver acknowledges data, and the sender counts the heartbeats that are
// answered while it waits for an acknowledgement. Unlike a timeout, that count does not grow while
// either process is paused, or while the whole link is down.
const (
	// ackDelay is how long a receiver collects data for one acknowledgement.
	ackDelay = 500 * time.Millisecond
	// ackTimeout is for how long heartbeats must have been answered before a lane is stalled.
	ackTimeout = 5 * time.Second
	// probeBytes is the payload of the ping that tests a failed lane. It fills even a jumbo frame.
	probeBytes = 16 << 10
)

// ackingConn is the inbound connection of a lane. It acknowledges bytes rather than frames, so that
// a large frame on a slow link is not mistaken for a stall.
type ackingConn struct {
	net.Conn
	read    atomic.Uint64 // bytes since the handshake
	arrived chan struct{} // capacity 1; signals that read has grown
}

func (c *ackingConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if n > 0 {
		c.read.Add(uint64(n))
		syncx.Signal(c.arrived)
	}
	return n, err
}

// acknowledge sends a pong within ackDelay of each read, until ctx ends.
func (c *ackingConn) acknowledge(ctx context.Context) {
	for {
		select {
		case <-c.arrived:
		case <-ctx.Done():
			return
		}
		if !syncx.Sleep(ctx, ackDelay) {
			return
		}
		if writeAll(c.Conn, appendFrame(nil, frame{typ: pong, correlation: c.read.Load()})) != nil {
			return
		}
	}
}

// checkLanes is called for each heartbeat that a member has answered. It reports whether a lane to
// that member is stalled.
func (t *Transport) checkLanes(member string) (isStalled bool) {
	for _, p := range t.pipesTo(member) {
		if p.checkProgress() {
			isStalled = true
		}
	}
	return isStalled
}

// checkProgress counts an answered heartbeat, and reports whether the lane is stalled. It replaces a
// stalled connection, because a new one may work.
func (p *pipe) checkProgress() (isStalled bool) {
	limit := max(int(ackTimeout/p.t.cfg.Beat), 1)
	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.awaitsAck {
		return false
	}
	p.beatsWaited++
	switch {
	case p.raw == nil:
		p.probe()
	case p.beatsWaited%limit == 0:
		p.raw.Close()
	}
	return p.beatsWaited >= limit
}

// appendPing appends a ping to data, which the writer goroutine is about to send.
func (p *pipe) appendPing(data []byte) []byte {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.written += headerSize
	p.awaitsAck = true
	return appendFrame(data, frame{typ: ping})
}

// probe makes a lane without a connection dial and send a ping. Nothing else may be sent on it for
// long, above all once calls avoid it. The caller holds mu.
func (p *pipe) probe() {
	if !p.writerIdle || time.Now().Before(p.backoffUntil) {
		return
	}
	p.queue = appendFrame(p.queue, frame{typ: ping, payload: make([]byte, probeBytes)})
	p.writerIdle = false
	p.wake <- struct{}{} // never blocks: capacity is 1, and only the one that cleared writerIdle sends
}

// readAcks reads pongs, the only frames that the other side of a lane may send.
func (p *pipe) readAcks(conn net.Conn) error {
	fr := newFrameReader(conn, 0)
	for {
		f, err := fr.next()
		if err != nil {
			return err
		}
		if f.typ != pong {
			return ErrFrame
		}
		p.mu.Lock()
		p.awaitsAck = f.correlation < p.written || len(p.queue) > 0
		p.beatsWaited = 0
		p.mu.Unlock()
	}
}
