package agent

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"sync/atomic"
	"time"

	"chainmail/internal/budget"
	"chainmail/transport"
)

const (
	// net/http holds a header of empty fields at headerBlowUp times its size.
	headerBlowUp = 20
	// A connection that holds more than smallHeaderBytes while it waits for the rest needs memory of the budget.
	smallHeaderBytes = 40 << 10
)

var errHeaderMemory = errors.New("too many connections are sending long headers")

// limitedListener passes its connections to a connLimiter. It must be beneath TLS, because closing a
// TLS connection can block.
type limitedListener struct {
	net.Listener
	limiter *connLimiter
}

func (l limitedListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return newLimitedConn(conn, l.limiter), nil
}

// limitedConn is a connection that has a slot of a connLimiter until it is closed, even if a handler
// has hijacked it.
type limitedConn struct {
	net.Conn
	slot
	limiter *connLimiter

	headerBytes atomic.Int64 // memory for the unfinished handshake or header
	blowUp      atomic.Int64 // what each further byte adds to headerBytes; 0 once the header is complete
	headerBegan time.Time    // when headerBytes became large; used only by Read
	isOwnUser   atomic.Bool  // see checkUser
}

func newLimitedConn(conn net.Conn, l *connLimiter) *limitedConn {
	c := &limitedConn{Conn: conn, limiter: l}
	c.peer = conn.RemoteAddr()
	c.close = conn.Close
	if a, ok := c.peer.(*net.TCPAddr); ok && !a.IP.IsLoopback() {
		c.from = transport.Origin(a)
	}
	l.add(&c.slot)
	return c
}

func (c *limitedConn) Read(b []byte) (n int, err error) {
	c.isReading.Store(true) // here, because net/http also waits for a body that the handler ignores
	defer c.isReading.Store(false)
	if c.headerBytes.Load() > smallHeaderBytes {
		n, err = c.readLongHeader(b)
	} else {
		c.headerBegan = time.Time{}
		n, err = c.Conn.Read(b)
	}
	c.headerBytes.Add(int64(n) * c.blowUp.Load())
	return n, err
}

// readLongHeader holds memory of the budget while it waits for more of a header.
func (c *limitedConn) readLongHeader(b []byte) (int, error) {
	if c.headerBegan.IsZero() {
		c.headerBegan = time.Now()
	}
	memory := budget.Arrival{Account: c.limiter.headers, Began: c.headerBegan, Interrupt: func() bool {
		c.Conn.Close()
		return true
	}}
	defer memory.Close()
	if memory.Grow(int(c.headerBytes.Load())) {
		if n, err := c.Conn.Read(b); memory.Finish() {
			return n, err
		}
	}
	c.limiter.countRefusal(errHeaderMemory.Error(), &c.slot)
	c.Conn.Close() // or net/http would answer 400, which blames the request
	return 0, errHeaderMemory
}

// countReads begins a new count of headerBytes.
func (c *limitedConn) countReads(blowUp int64) {
	c.headerBytes.Store(0)
	c.blowUp.Store(blowUp)
}

func (c *limitedConn) Write(b []byte) (int, error) {
	c.writeBegan.Store(time.Now().UnixNano())
	defer c.writeBegan.Store(0)
	return c.Conn.Write(b)
}

func (c *limitedConn) Close() error {
	defer c.limiter.remove(&c.slot) // only then is the descriptor free
	return c.Conn.Close()
}

// CloseWrite lets net/http deliver a response although the request was not read to its end.
func (c *limitedConn) CloseWrite() error {
	if tcp, ok := c.Conn.(*net.TCPConn); ok {
		return tcp.CloseWrite()
	}
	return nil
}

// connKey is the key of the *limitedConn in the context of a request.
type connKey struct{}

// withConn is the http.Server.ConnContext hook.
func withConn(ctx context.Context, conn net.Conn) context.Context {
	return context.WithValue(ctx, connKey{}, beneathTLS(conn))
}

func beneathTLS(conn net.Conn) *limitedConn {
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn()
	}
	return conn.(*limitedConn)
}

// trackState is the http.Server.ConnState hook.
func trackState(conn net.Conn, s http.ConnState) {
	c := beneathTLS(conn)
	switch _, isTLS := conn.(*tls.Conn); {
	case s == http.StateNew && isTLS: // until the handshake ends
		c.countReads(1)
	case s == http.StateNew, s == http.StateIdle:
		c.countReads(headerBlowUp)
	default: // net/http keeps reading during a request, and cancels it if a read fails
		c.countReads(0)
	}
	c.awaitsBody.Store(false)
	switch s {
	case http.StateActive:
		c.limiter.beginRequest(&c.slot)
	case http.StateIdle:
		c.limiter.endRequest(&c.slot)
	}
}
