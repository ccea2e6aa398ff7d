package transport

import (
	"context"
	"net"
	"time"
)

// StreamLayer provides Raft with the connections of class raft, which are plain byte streams after
// the handshake. The Transport tracks them and closes them all when it closes, because
// hashicorp/raft's own transport neither closes accepted connections nor waits for them.
type StreamLayer struct {
	t    *Transport
	in   chan net.Conn
	ctx  context.Context // ends when the layer or the Transport is closed
	stop context.CancelFunc
}

// RaftLayer returns the listener and dialer through which Raft uses this Transport. Every call
// returns the same one.
func (t *Transport) RaftLayer() *StreamLayer { return t.raft }

// deliver hands an inbound connection to Raft, through Accept, and reports whether Raft took it.
// It gives up after helloTimeout, for example if Raft has not started yet.
func (l *StreamLayer) deliver(c net.Conn) bool {
	select {
	case l.in <- c:
		return true
	case <-l.ctx.Done():
	case <-time.After(helloTimeout): // the dialer may have given up
	}
	return false
}

// Accept waits for a connection. After Close it returns net.ErrClosed.
func (l *StreamLayer) Accept() (net.Conn, error) {
	select {
	case c := <-l.in:
		return c, nil
	case <-l.ctx.Done():
	}
	return nil, net.ErrClosed
}

// Dial opens a raft connection to addr, which is resolved on every dial. The caller must read the
// response to each message before it writes the next one, because the connection may be replaced
// between the two (see Config.Renew).
func (l *StreamLayer) Dial(addr string, timeout time.Duration) (net.Conn, error) {
	ctx, done := context.WithTimeout(l.t.ctx, timeout)
	defer done()
	conn, err := l.dial(ctx, addr, "")
	if err != nil {
		return nil, err
	}
	return &renewedConn{streamConn: conn, addr: addr, began: time.Now()}, nil
}

func (l *StreamLayer) dial(ctx context.Context, addr, member string) (*streamConn, error) {
	conn, raw, h, err := l.t.dial(ctx, addr, ClassRaft, member)
	if err != nil {
		return nil, err
	}
	return &streamConn{Conn: conn, raw: raw, t: l.t, peer: h.id}, nil
}

// Close stops accepting connections for Raft, so that Accept returns net.ErrClosed. It leaves the
// existing ones open; Transport.Close closes them.
func (l *StreamLayer) Close() error {
	l.stop()
	return nil
}

// Addr returns the advertised address.
func (l *StreamLayer) Addr() net.Addr { return address(l.t.cfg.Advertise) }

type address string

func (a address) Network() string { return "tcp" }
func (a address) String() string  { return string(a) }

// streamConn is a connection of class raft. It informs the Transport when it is closed.
type streamConn struct {
	net.Conn
	raw        net.Conn
	t          *Transport
	peer       Identity
	renewTimer *time.Timer // closes an inbound connection that is not renewed in time; nil if outbound
}

// Member returns the id of the member at the other end. With TLS, its certificate has proved the
// id.
func (c *streamConn) Member() string { return c.peer.Member }

// ClusterID returns the cluster ID that the peer sent in the handshake, or "".
func (c *streamConn) ClusterID() string { return c.peer.ClusterID }

func (c *streamConn) Close() error {
	if c.renewTimer != nil {
		c.renewTimer.Stop()
	}
	c.t.conns.remove(c.raw)
	return nil
}

// renewedConn is an outbound raft connection. When it is due for TLS renewal, it redials between a
// response and the next request. So no message is lost, and Raft does not notice.
type renewedConn struct {
	*streamConn
	addr     string
	began    time.Time
	deadline time.Time
	answered bool // nothing was written since the last read
}

func (c *renewedConn) SetDeadline(t time.Time) error {
	c.deadline = t
	return c.streamConn.SetDeadline(t)
}

func (c *renewedConn) Read(b []byte) (int, error) {
	c.answered = true
	return c.streamConn.Read(b)
}

func (c *renewedConn) Write(b []byte) (int, error) {
	if c.answered && c.t.isDueForRenewal(c.began) {
		if err := c.renew(); err != nil {
			return 0, err
		}
	}
	c.answered = false
	return c.streamConn.Write(b)
}

func (c *renewedConn) renew() error {
	ctx, done := withDeadline(c.t.ctx, c.deadline)
	defer done()
	next, err := c.t.raft.dial(ctx, c.addr, c.peer.Member)
	if err != nil {
		return err
	}
	c.Close()
	c.streamConn = next
	c.began = time.Now()
	c.t.stats.renewed.Add(1)
	return next.SetDeadline(c.deadline)
}
