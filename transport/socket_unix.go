//go:build unix

package transport

import (
	"net"
	"os"
	"sync"
	"syscall"
)

// socket is a TCP connection that reads and writes without telling Go's scheduler.
//
// An ordinary system call may block. So it wakes the runtime's monitor thread, which then looks at all
// threads every 20 µs. That takes up to a fifth of the time of a replicated write. Calls on a socket of
// package net never block, so they do not need the monitor.
//
// If a socket can move nothing, for example after a deadline, it falls back to net.TCPConn. So its errors are
// those of package net.
type socket struct {
	*net.TCPConn
	raw     syscall.RawConn
	in, out transfer

	// These are made once, to save allocations.
	read, write func(fd uintptr) (done bool)
	offer       func(fd uintptr)
}

// transfer is the read or the write that a socket is making.
type transfer struct {
	mu    sync.Mutex // held while the call waits, as in package net; Close and deadlines do not need it
	data  []byte
	moved int
	// err is what the system has answered. It reports a reset connection only once, so asking again would
	// find an orderly end instead.
	err error
}

// begin takes at most writeStep bytes, because a garbage collection has to wait for the call.
func (x *transfer) begin(data []byte) {
	x.mu.Lock()
	x.data, x.moved, x.err = data[:min(len(data), writeStep)], 0, nil
}

func (x *transfer) end() {
	x.data = nil
	x.mu.Unlock()
}

// quick returns a socket for a TCP connection, and other connections as they are.
func quick(c net.Conn, t *wakeup) net.Conn {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return c
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return c
	}
	s := &socket{TCPConn: tcp, raw: raw}
	s.read = func(fd uintptr) bool {
		read := syscall.Read
		if t.keep() {
			read = rawRead
		}
		s.in.moved, s.in.err = read(int(fd), s.in.data)
		return s.in.err != syscall.EAGAIN
	}
	s.offer = func(fd uintptr) { s.out.moved, s.out.err = rawWrite(int(fd), s.out.data) }
	s.write = func(fd uintptr) bool { s.offer(fd); return true }
	return s
}

func (s *socket) Read(b []byte) (int, error) {
	s.in.begin(b)
	defer s.in.end()
	if s.raw.Read(s.read); s.in.moved > 0 {
		return s.in.moved, nil
	}
	if err := s.failure("read", s.in.err); err != nil {
		return 0, err
	}
	return s.TCPConn.Read(b)
}

func (s *socket) Write(b []byte) (int, error) {
	s.out.begin(b)
	defer s.out.end()
	s.raw.Write(s.write)
	n := max(s.out.moved, 0)
	if err := s.failure("write", s.out.err); err != nil || n == len(b) {
		return n, err
	}
	rest, err := s.TCPConn.Write(b[n:])
	return n + rest, err
}

// failure returns an error of the system as package net would, or nil if the call may be repeated.
func (s *socket) failure(op string, err error) error {
	if err == nil || err == syscall.EAGAIN || err == syscall.EINTR {
		return nil
	}
	return &net.OpError{Op: op, Net: "tcp", Source: s.LocalAddr(), Addr: s.RemoteAddr(), Err: os.NewSyscallError(op, err)}
}

// directTo returns a function that writes as much to a connection's socket as it accepts
// immediately, and returns the number of bytes. If an error stopped it, writing the rest fails too.
// Nobody else may write meanwhile. For connections that are not plain TCP, directTo returns nil.
func directTo(c net.Conn) func(data []byte) int {
	s, ok := c.(*socket)
	if !ok {
		return nil
	}
	return func(b []byte) int {
		s.out.begin(b)
		defer s.out.end()
		s.raw.Control(s.offer) // RawConn.Write would use the deadline of the previous write
		return max(s.out.moved, 0)
	}
}
