package chainmailtest

import (
	"io"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// conn is one end of an in-memory connection between two hosts of a Network.
type conn struct {
	host          *host
	in, out       *pipe
	local, remote netAddr
}

// Read reads what the other end has sent. With the methods below, it implements net.Conn.
func (c *conn) Read(b []byte) (int, error)  { return c.in.read(b) }
func (c *conn) Write(b []byte) (int, error) { return c.out.write(b) }
func (c *conn) LocalAddr() net.Addr         { return c.local }
func (c *conn) RemoteAddr() net.Addr        { return c.remote }

func (c *conn) Close() error {
	c.host.mu.Lock()
	delete(c.host.conns, c)
	c.host.mu.Unlock()
	c.closePipes()
	return nil
}

func (c *conn) closePipes() {
	c.out.closeWrite()
	c.in.closeRead()
}

func (c *conn) SetDeadline(t time.Time) error {
	c.SetReadDeadline(t)
	return c.SetWriteDeadline(t)
}

func (c *conn) SetReadDeadline(t time.Time) error {
	c.in.setDeadline(&c.in.readDeadline, t)
	return nil
}
func (c *conn) SetWriteDeadline(t time.Time) error {
	c.out.setDeadline(&c.out.writeDeadline, t)
	return nil
}

// pipeBytes is the buffer size of one direction of a connection. Write blocks while the buffer is
// full.
const pipeBytes = 256 << 10

// pipe is one direction of a connection. It is buffered, and can be delayed or blocked.
type pipe struct {
	n       *Network
	link    link
	back    *pipe
	out, in *direction // of the writer's and the reader's host

	spareTimer atomic.Pointer[time.Timer] // stopped; see wait

	mu            sync.Mutex
	open          bool
	delay         time.Duration
	chunks        []chunk
	size          int
	writerClosed  bool // the writer has closed the connection
	readerClosed  bool // the reader has closed the connection
	readDeadline  time.Time
	writeDeadline time.Time
	changed       chan struct{} // nil while nobody waits
}

// chunk is the data of one Write, buffered in a pipe until it is delivered. A chunk without data
// marks EOF.
type chunk struct {
	due  time.Time // delivery time; zero means immediately
	data []byte
}

// newPipes creates both directions of a connection.
func (n *Network) newPipes(a, b string) (there, back *pipe) {
	n.mu.Lock()
	defer n.mu.Unlock()
	there = &pipe{n: n, link: link{a, b}}
	back = &pipe{n: n, link: link{b, a}}
	there.back, back.back = back, there
	for _, l := range []*pipe{there, back} {
		l.open, l.delay = n.open(l.link), n.delayOf(l.link)
		l.out, l.in = &n.cardOf(l.link.from).out, &n.cardOf(l.link.to).in
		n.pipes[l] = true
	}
	return there, back
}

// do calls f with mu held, and then wakes all goroutines that wait on the pipe.
func (l *pipe) do(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f()
	l.wake()
}

// wake wakes all waiting goroutines. The caller holds mu.
func (l *pipe) wake() {
	if l.changed != nil {
		close(l.changed)
		l.changed = nil
	}
}

// setDeadline sets *end, the pipe's read or write deadline, to t. It wakes blocked goroutines only
// if the deadline moves earlier; they notice a later one when the old one has passed.
func (l *pipe) setDeadline(end *time.Time, t time.Time) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !t.IsZero() && (end.IsZero() || t.Before(*end)) {
		l.wake()
	}
	*end = t
}

func (l *pipe) isOpen() bool { l.mu.Lock(); defer l.mu.Unlock(); return l.open }

// set opens or blocks the pipe and sets its delay. It also wakes the writer of the opposite
// direction, which may now find out that its reader has closed the connection.
func (l *pipe) set(open bool, delay time.Duration) {
	l.do(func() {
		l.open = open
		l.delay = delay
	})
	l.back.do(func() {})
}

// closeWrite closes the writing end. The reader gets all data written so far, and then EOF.
func (l *pipe) closeWrite() {
	l.do(func() {
		if !l.writerClosed {
			l.writerClosed = true
			l.chunks = append(l.chunks, chunk{due: l.due(0)})
		}
	})
}

// closeRead closes the reading end and discards buffered data.
func (l *pipe) closeRead() {
	l.do(func() {
		l.readerClosed = true
		l.chunks = nil
	})
	l.n.mu.Lock()
	delete(l.n.pipes, l)
	l.n.mu.Unlock()
}

// due returns the delivery time for n bytes that are written now. It is never before that of earlier
// data. The caller holds mu.
func (l *pipe) due(n int) (at time.Time) {
	if d := l.delay + max(l.out.pass(n), l.in.pass(n)); d > 0 {
		at = time.Now().Add(d)
	}
	if k := len(l.chunks); k > 0 && l.chunks[k-1].due.After(at) {
		at = l.chunks[k-1].due
	}
	return at
}

func isPast(t time.Time) bool { return !t.IsZero() && !time.Now().Before(t) }

func (l *pipe) read(b []byte) (int, error) {
	for {
		l.mu.Lock()
		end := l.readDeadline
		switch {
		case l.readerClosed:
			l.mu.Unlock()
			return 0, net.ErrClosed
		case isPast(end):
			l.mu.Unlock()
			return 0, os.ErrDeadlineExceeded
		case l.open && len(l.chunks) > 0 && (l.chunks[0].due.IsZero() || isPast(l.chunks[0].due)):
			defer l.mu.Unlock()
			return l.take(b)
		case l.open && len(l.chunks) > 0 && (end.IsZero() || l.chunks[0].due.Before(end)):
			end = l.chunks[0].due
		}
		l.wait(end)
	}
}

// take copies delivered data from the first chunk into b. The caller holds mu.
func (l *pipe) take(b []byte) (int, error) {
	p := &l.chunks[0]
	if len(p.data) == 0 {
		return 0, io.EOF
	}
	k := copy(b, p.data)
	p.data = p.data[k:]
	if l.size >= pipeBytes {
		l.wake()
	}
	l.size -= k
	if len(p.data) == 0 {
		l.chunks = l.chunks[1:]
	}
	return k, nil
}

func (l *pipe) write(b []byte) (n int, err error) {
	for len(b) > 0 {
		backOpen := l.back.isOpen() // the reader's Close is reported over the opposite direction
		l.mu.Lock()
		switch {
		case l.writerClosed:
			l.mu.Unlock()
			return n, net.ErrClosed
		case l.readerClosed && backOpen:
			l.mu.Unlock()
			return n, syscall.EPIPE
		case isPast(l.writeDeadline):
			l.mu.Unlock()
			return n, os.ErrDeadlineExceeded
		case l.size >= pipeBytes:
			l.wait(l.writeDeadline) // releases mu
			continue
		}
		k := min(len(b), pipeBytes-l.size)
		l.chunks = append(l.chunks, chunk{l.due(k), append([]byte(nil), b[:k]...)})
		l.size += k
		l.wake()
		l.mu.Unlock()
		n = n + k
		b = b[k:]
	}
	return n, nil
}

// wait blocks until the pipe changes, or until the deadline end if that is not zero. The caller
// holds mu. wait releases it and returns without it.
func (l *pipe) wait(end time.Time) {
	if l.changed == nil {
		l.changed = make(chan struct{})
	}
	changed := l.changed
	l.mu.Unlock()
	if end.IsZero() {
		<-changed
		return
	}
	// In virtual time a stopped timer takes memory until it is due. A new one for each wait would look
	// like a leak of megabytes.
	t := l.spareTimer.Swap(nil)
	if t == nil {
		t = time.NewTimer(0)
	}
	t.Reset(time.Until(end))
	select {
	case <-changed:
	case <-t.C:
	}
	t.Stop()
	l.spareTimer.Store(t)
}
