package agent

import (
	"bytes"
	"cmp"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// A stream ends if its caller needs more than streamWriteTimeout for streamStepBytes.
	streamWriteTimeout = 30 * time.Second
	streamStepBytes    = 256 << 10
	// An event stream gets a comment after a silence of keepAliveInterval. Proxies cut a silent
	// response: nginx and the load balancers of AWS after 60 s, and HAProxy often after 50 s.
	keepAliveInterval = 15 * time.Second
)

// streamWriter writes a response that may last for days. Each write has a deadline, in place of that of
// the whole response. While the stream is idle, it has a timer and no goroutine.
type streamWriter struct {
	w             http.ResponseWriter
	isOpen        bool // the response has become a stream
	takesComments bool // it is an uncompressed event stream
	// deadline is the one that the handler has set, or nil. It replaces streamWriteTimeout.
	deadline atomic.Pointer[time.Time]

	// mu is held during writes, because its purpose is to keep the timer and the handler from using w at
	// the same time.
	mu    sync.Mutex
	timer *time.Timer // nil before the first flush, and after close
	tail  []byte      // the last bytes, to find the end of an event
}

func (s *streamWriter) setDeadline(t time.Time) error {
	s.deadline.Store(&t)
	return http.NewResponseController(s.w).SetWriteDeadline(t)
}

// withDeadline runs a write, until the handler's deadline if that is not nil. It leaves no deadline of its own
// behind, because HTTP/2 ends a stream at its deadline even if the stream is idle. The caller holds mu.
func (s *streamWriter) withDeadline(handlers *time.Time, write func() error) error {
	c := http.NewResponseController(s.w)
	c.SetWriteDeadline(*cmp.Or(handlers, new(time.Now().Add(streamWriteTimeout))))
	if handlers == nil {
		defer c.SetWriteDeadline(time.Time{})
	}
	if s.timer != nil {
		defer s.timer.Reset(keepAliveInterval)
	}
	return write()
}

func (s *streamWriter) write(b []byte) (written int, err error) {
	const tailBytes = len("\n\r\n")
	s.mu.Lock()
	defer s.mu.Unlock()
	s.tail = append(s.tail, b[max(len(b)-tailBytes, 0):]...)
	s.tail = slices.Delete(s.tail, 0, max(len(s.tail)-tailBytes, 0))
	for step := range slices.Chunk(b, streamStepBytes) {
		err = s.withDeadline(s.deadline.Load(), func() error {
			n, err := s.w.Write(step)
			written += n
			return err
		})
		if err != nil {
			break
		}
	}
	return written, err
}

func (s *streamWriter) flush() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.takesComments && s.timer == nil {
		s.timer = time.AfterFunc(keepAliveInterval, s.keepAlive)
	}
	return s.withDeadline(s.deadline.Load(), http.NewResponseController(s.w).Flush)
}

// keepAlive ignores a failed write, because net/http then cancels the request.
func (s *streamWriter) keepAlive() {
	if !s.mu.TryLock() {
		return // the write in progress restarts the timer
	}
	defer s.mu.Unlock()
	if s.timer == nil {
		return
	}
	isBetweenEvents := len(s.tail) == 0 || bytes.HasSuffix(s.tail, []byte("\n\n")) || bytes.HasSuffix(s.tail, []byte("\n\r\n"))
	if isBetweenEvents {
		// The handler's deadline was for its last write, and may have passed.
		s.withDeadline(nil, func() error {
			s.w.Write([]byte(":\n\n"))
			return http.NewResponseController(s.w).Flush()
		})
	}
}

// close ends all use of the response.
func (s *streamWriter) close() {
	if !s.isOpen {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.timer != nil {
		s.timer.Stop()
		s.timer = nil
	}
	// net/http still has to write the end of the response.
	http.NewResponseController(s.w).SetWriteDeadline(time.Now().Add(streamWriteTimeout))
}
