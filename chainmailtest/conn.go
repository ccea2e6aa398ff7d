package chainmailtest

import (
	"io"
	"net"
	"os"
	"sync"
	"syscall"
	"time"
)

// conn is one end of a connection.
type conn struct {
	host          *host
	in, out       *line
	local, remote netAddr
}

// Read implements net.Conn, like the methods below.
func (c *conn) Read(b []byte) (int, error)  { return c.in.read(b) }
func (c *conn) Write(b []byte) (int, error) { return c.out.write(b) }
func (c *conn) LocalAddr() net.Addr         { return c.local }
func (c *conn) RemoteAddr() net.Addr        { return c.remote }

func (c *conn) Close() error {
	c.host.mu.Lock()
	delete(c.host.conns, c)
	c.host.mu.Unlock()
	c.shut()
	return nil
}

func (c *conn) shut() {
	c.out.finish()
	c.in.leave()
}

func (c *conn) SetDeadline(t time.Time) error {
	c.SetReadDeadline(t)
	return c.SetWriteDeadline(t)
}

func (c *conn) SetReadDeadline(t time.Time) error  { c.in.until(&c.in.readEnd, t); return nil }
func (c *conn) SetWriteDeadline(t time.Time) error { c.out.until(&c.out.writeEnd, t); return nil }

// lineBytes is the buffer size of one direction of a connection. Write blocks while the buffer is
// full.
const lineBytes = 256 << 10

// line is one direction of a connection: a buffered pipe that can be delayed or blocked.
type line struct {
	n    *Network
	way  way
	back *line

	mu       sync.Mutex
	open     bool
	delay    time.Duration
	parts    []part
	size     int
	finished bool // the writer has closed the connection
	left     bool // the reader has closed the connection
	readEnd  time.Time
	writeEnd time.Time
	changed  chan struct{} // nil while nobody waits
}

// part is the data of one Write. A part without data marks EOF.
type part struct {
	due  time.Time // delivery time; zero means immediately
	data []byte
}

// pair creates both directions of a connection.
func (n *Network) pair(a, b string) (there, back *line) {
	n.mu.Lock()
	defer n.mu.Unlock()
	there, back = &line{n: n, way: way{a, b}}, &line{n: n, way: way{b, a}}
	there.back, back.back = back, there
	for _, l := range []*line{there, back} {
		l.open, l.delay = n.open(l.way), n.delay[l.way]
		n.lines[l] = true
	}
	return there, back
}

// do calls f with mu held, and then wakes all goroutines that wait on the line.
func (l *line) do(f func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	f()
	l.wake()
}

// wake wakes all waiting goroutines. The caller holds mu.
func (l *line) wake() {
	if l.changed != nil {
		close(l.changed)
		l.changed = nil
	}
}

func (l *line) until(end *time.Time, t time.Time) { l.do(func() { *end = t }) }
func (l *line) isOpen() bool                      { l.mu.Lock(); defer l.mu.Unlock(); return l.open }

// set opens or blocks the line and sets its delay. It also wakes the writer of the opposite
// direction, which may now find out that its reader has closed the connection.
func (l *line) set(open bool, delay time.Duration) {
	l.do(func() { l.open, l.delay = open, delay })
	l.back.do(func() {})
}

// finish closes the writing end. The reader gets all data written so far, and then EOF.
func (l *line) finish() {
	l.do(func() {
		if !l.finished {
			l.finished = true
			l.parts = append(l.parts, part{due: l.due()})
		}
	})
}

// leave closes the reading end and discards buffered data.
func (l *line) leave() {
	l.do(func() { l.left, l.parts = true, nil })
	l.n.mu.Lock()
	delete(l.n.lines, l)
	l.n.mu.Unlock()
}

// due returns the delivery time for data that is written now. It is never before that of earlier
// data. The caller holds mu.
func (l *line) due() (at time.Time) {
	if l.delay > 0 {
		at = time.Now().Add(l.delay)
	}
	if k := len(l.parts); k > 0 && l.parts[k-1].due.After(at) {
		at = l.parts[k-1].due
	}
	return at
}

func past(t time.Time) bool { return !t.IsZero() && !time.Now().Before(t) }

func (l *line) read(b []byte) (int, error) {
	for {
		l.mu.Lock()
		end := l.readEnd
		switch {
		case l.left:
			l.mu.Unlock()
			return 0, net.ErrClosed
		case past(end):
			l.mu.Unlock()
			return 0, os.ErrDeadlineExceeded
		case l.open && len(l.parts) > 0 && (l.parts[0].due.IsZero() || past(l.parts[0].due)):
			defer l.mu.Unlock()
			return l.take(b)
		case l.open && len(l.parts) > 0 && (end.IsZero() || l.parts[0].due.Before(end)):
			end = l.parts[0].due
		}
		l.wait(end)
	}
}

// take copies delivered data from the first part into b. The caller holds mu.
func (l *line) take(b []byte) (int, error) {
	p := &l.parts[0]
	if len(p.data) == 0 {
		return 0, io.EOF
	}
	k := copy(b, p.data)
	p.data = p.data[k:]
	if l.size >= lineBytes {
		l.wake()
	}
	l.size -= k
	if len(p.data) == 0 {
		l.parts = l.parts[1:]
	}
	return k, nil
}

func (l *line) write(b []byte) (n int, err error) {
	for len(b) > 0 {
		heard := l.back.isOpen() // the reader's Close is reported over the opposite direction
		l.mu.Lock()
		switch {
		case l.finished:
			l.mu.Unlock()
			return n, net.ErrClosed
		case l.left && heard:
			l.mu.Unlock()
			return n, syscall.EPIPE
		case past(l.writeEnd):
			l.mu.Unlock()
			return n, os.ErrDeadlineExceeded
		case l.size >= lineBytes:
			l.wait(l.writeEnd)
			continue
		}
		k := min(len(b), lineBytes-l.size)
		l.parts = append(l.parts, part{l.due(), append([]byte(nil), b[:k]...)})
		l.size += k
		l.wake()
		l.mu.Unlock()
		n, b = n+k, b[k:]
	}
	return n, nil
}

// wait blocks until the line changes, or until the deadline end if that is not zero. The caller
// holds mu. wait releases it and returns without it.
func (l *line) wait(end time.Time) {
	if l.changed == nil {
		l.changed = make(chan struct{})
	}
	changed := l.changed
	l.mu.Unlock()
	if end.IsZero() {
		<-changed
		return
	}
	t := time.NewTimer(time.Until(end))
	defer t.Stop()
	select {
	case <-changed:
	case <-t.C:
	}
}
