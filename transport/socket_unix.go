//go:build unix

package transport

import (
	"net"
	"os"
	"sync"
	"syscall"
)

// socket is a TCP connection that reads and writes with raw system calls, which bypass the Go
// scheduler.
//
// An ordinary system call may block, so it wakes the runtime's monitor thread (sysmon), which then
// polls all threads every 20 µs. That costs up to a fifth of the time of a replicated write. The
// sockets of package net are non-blocking, so their calls do not need sysmon.
//
// If a raw call transfers no bytes, for example after a deadline, socket falls back to
// net.TCPConn. So its errors are those of package net.
type socket struct {
	*net.TCPConn
	raw     syscall.RawConn
	in, out transfer

	// Callbacks for raw, created once to avoid an allocation per call.
	read, write func(fd uintptr) (done bool)
	tryWrite    func(fd uintptr)
}

// transfer holds the buffer and the result of a socket's current read or write.
type transfer struct {
	mu    sync.Mutex // held for the whole call, as in package net; Close and deadlines do not take it
	data  []byte
	moved int
	// err is the error of the system call. It must be kept: the kernel reports a connection reset
	// only once, so a repeated call would see a clean EOF instead.
	err error
}

// begin prepares one raw read or write: it locks x and sets its buffer. It uses at most writeStep
// bytes of data, because the garbage collector cannot stop a goroutine during a raw system call.
func (x *transfer) begin(data []byte) {
	x.mu.Lock()
	x.data = data[:min(len(data), writeStep)]
	x.moved = 0
	x.err = nil
}

func (x *transfer) end() {
	x.data = nil
	x.mu.Unlock()
}

// newSocket wraps a TCP connection so that it reads and writes with raw system calls, which are
// faster. It returns other connections unchanged.
func newSocket(c net.Conn, t *wakeup) net.Conn {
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
		if t.allowRawRead() {
			read = rawRead
		}
		s.in.moved, s.in.err = read(int(fd), s.in.data)
		return s.in.err != syscall.EAGAIN // on false, package net waits for data and calls again
	}
	s.tryWrite = func(fd uintptr) { s.out.moved, s.out.err = rawWrite(int(fd), s.out.data) }
	s.write = func(fd uintptr) bool {
		s.tryWrite(fd)
		return true // do not wait: Write leaves the rest to package net
	}
	return s
}

func (s *socket) Read(b []byte) (int, error) {
	s.in.begin(b)
	defer s.in.end()
	s.raw.Read(s.read)
	if s.in.moved > 0 {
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

// failure wraps the error of a system call as package net would. It returns nil if there is no
// error or the call can be retried.
func (s *socket) failure(op string, err error) error {
	if err == nil || err == syscall.EAGAIN || err == syscall.EINTR {
		return nil
	}
	err = os.NewSyscallError(op, err)
	return &net.OpError{Op: op, Net: "tcp", Source: s.LocalAddr(), Addr: s.RemoteAddr(), Err: err}
}

// directTo returns a non-blocking write function for c, or nil if c is not plain TCP. The function
// writes as many bytes as the socket accepts immediately, and returns their number. It reports no
// error, because a later write of the remaining bytes fails too. It must not run concurrently with
// other writes to c.
func directTo(c net.Conn) func(data []byte) int {
	s, ok := c.(*socket)
	if !ok {
		return nil
	}
	return func(b []byte) int {
		s.out.begin(b)
		defer s.out.end()
		s.raw.Control(s.tryWrite) // RawConn.Write would use the deadline of the previous write
		return max(s.out.moved, 0)
	}
}
