package agent

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"strings"
	"time"

	"chainmail/internal/api"
)

var errTooManyStreams = errors.New("too many streams are open")

// exchange is one request with its response, and the ResponseWriter of every handler. It closes the
// connection of a member that leaves, and turns a response into a stream once the handler flushes it,
// gives it the type text/event-stream, or hijacks its connection.
//
// Like any ResponseWriter, it is not safe for concurrent use, except for its deadlines.
type exchange struct {
	http.ResponseWriter
	server  *httpServer
	request *http.Request // as the handler gets it
	cancel  context.CancelFunc
	conn    *limitedConn
	slot    *slot     // that of conn, unless the protocol is HTTP/2
	state   connState // of slot; connNew until hold succeeds

	hasHeader bool
	isRefused bool // the caller has got 429 in place of the handler's response
	stream    streamWriter
}

type exchangeKey struct{}

func exchangeOf(r *http.Request) *exchange { return r.Context().Value(exchangeKey{}).(*exchange) }

// newExchange returns the exchange for a request. The caller must call finish.
func newExchange(s *httpServer, w http.ResponseWriter, r *http.Request) *exchange {
	conn := r.Context().Value(connKey{}).(*limitedConn)
	ctx, cancel := context.WithCancel(r.Context())
	x := &exchange{ResponseWriter: w, server: s, cancel: cancel, conn: conn, slot: &conn.slot}
	x.stream.w = w
	x.request = r.WithContext(api.WithController(context.WithValue(ctx, exchangeKey{}, x), x))
	switch {
	case r.ProtoMajor > 1:
		// An eviction leaves the other requests of the connection alone.
		x.slot = &slot{peer: conn.peer, from: conn.from, close: func() error { cancel(); return r.Body.Close() }}
		x.slot.awaitsBody.Store(true)
		x.request.Body = multiplexedBody{r.Body, x.slot}
		s.callers.add(x.slot)
	case r.ContentLength != 0:
		conn.awaitsBody.Store(true)
		x.request.Body = awaitedBody{r.Body, conn}
	}
	return x
}

func (x *exchange) isMultiplexed() bool { return x.slot != &x.conn.slot }

func (x *exchange) finish() {
	x.cancel()
	x.stream.close()
	if x.isMultiplexed() {
		x.server.callers.remove(x.slot)
	}
	// net/http removes only the temporary files of the request that it has made.
	if form := x.request.MultipartForm; form != nil {
		form.RemoveAll()
	}
}

// hold protects the connection of r from eviction until the response has been sent. It returns false if
// too many requests are held.
func hold(r *http.Request) bool {
	if r.Method == http.MethodGet || r.Method == http.MethodHead {
		return exchangeOf(r).hold(connReading)
	}
	return exchangeOf(r).hold(connWriting)
}

// holdStream is like hold for a request that is known to be for a stream.
func holdStream(r *http.Request) bool { return exchangeOf(r).hold(connStreaming) }

func (x *exchange) hold(state connState) bool {
	if !x.server.callers.hold(x.slot, state) {
		return false
	}
	x.state = state
	if x.isMultiplexed() {
		x.server.callers.protectConn(&x.conn.slot, state)
	}
	return true
}

// countAsStream moves a held request to the limit of streams. It reports false if that is reached.
func (x *exchange) countAsStream() bool {
	return x.state == connNew || x.state == connStreaming || x.hold(connStreaming)
}

// endAtStop cancels the request when the member stops, which it would otherwise delay.
func (x *exchange) endAtStop() {
	release := context.AfterFunc(x.server.running, x.cancel)
	context.AfterFunc(x.request.Context(), func() { release() })
}

// admitStream begins a response that has no end, or answers 429 and reports false.
func (x *exchange) admitStream() bool {
	if x.countAsStream() {
		x.endAtStop()
		return true
	}
	x.hasHeader = true
	x.isRefused = true
	x.cancel()
	// These describe the handler's response.
	for _, name := range []string{"Content-Encoding", "Content-Length", "Upgrade"} {
		x.Header().Del(name)
	}
	x.server.refuse(x.ResponseWriter)
	// The handler may never return, if it watches neither its context nor its errors.
	http.NewResponseController(x.ResponseWriter).Flush()
	return false
}

func (x *exchange) WriteHeader(status int) {
	isInformational := status < http.StatusOK && status != http.StatusSwitchingProtocols
	switch {
	case x.isRefused:
		return
	case x.hasHeader || isInformational:
	case status == http.StatusSwitchingProtocols:
		if !x.admitStream() {
			return
		}
		x.hasHeader = true
	default:
		if !x.completeHeader() {
			return
		}
	}
	x.ResponseWriter.WriteHeader(status)
}

// completeHeader adds the fields that proxies and callers need. It reports false if the response is refused.
func (x *exchange) completeHeader() bool {
	x.hasHeader = true
	h := x.Header()
	if x.server.isLeaving() {
		h.Set("Connection", "close")
	}
	if !isEventStream(h.Get("Content-Type")) {
		return true
	}
	if !x.admitStream() {
		return false
	}
	if h.Get("X-Accel-Buffering") == "" {
		h.Set("X-Accel-Buffering", "no") // by default, nginx waits until its buffer is full
	}
	x.stream.isOpen = true
	x.stream.takesComments = h.Get("Content-Encoding") == "" && h.Get("Content-Length") == ""
	return true
}

// isEventStream reports whether the value of a header Accept or Content-Type names server-sent events.
func isEventStream(value string) bool {
	return strings.Contains(strings.ToLower(value), "text/event-stream")
}

func (x *exchange) Write(b []byte) (int, error) {
	if !x.hasHeader {
		x.WriteHeader(http.StatusOK)
	}
	switch {
	case x.isRefused:
		return 0, errTooManyStreams
	case x.stream.isOpen:
		return x.stream.write(b)
	}
	if x.isMultiplexed() { // flow control blocks the write, and not its connection
		x.slot.writeBegan.Store(time.Now().UnixNano())
		defer x.slot.writeBegan.Store(0)
	}
	return x.ResponseWriter.Write(b)
}

// Flush implements http.Flusher.
func (x *exchange) Flush() { x.FlushError() }

// FlushError is for http.ResponseController.
func (x *exchange) FlushError() error {
	if !x.hasHeader {
		x.WriteHeader(http.StatusOK)
	}
	if x.isRefused {
		return errTooManyStreams
	}
	if !x.stream.isOpen {
		// It may be a download, so it is neither refused nor canceled. A stopping member lets it finish.
		x.countAsStream()
		x.stream.isOpen = true
	}
	defer x.conn.awaitsBody.Store(false) // net/http discards the rest of the body before the first flush
	return x.stream.flush()
}

// SetWriteDeadline is for http.ResponseController.
func (x *exchange) SetWriteDeadline(t time.Time) error { return x.stream.setDeadline(t) }

// Hijack implements http.Hijacker.
func (x *exchange) Hijack() (net.Conn, *bufio.ReadWriter, error) {
	if x.isRefused || !x.hasHeader && !x.admitStream() {
		return nil, nil, errTooManyStreams
	}
	x.stream.close()
	x.stream.isOpen = false
	x.conn.awaitsBody.Store(false)
	return http.NewResponseController(x.ResponseWriter).Hijack()
}

// CloseNotify implements http.CloseNotifier, which some routers require for their streams.
func (x *exchange) CloseNotify() <-chan bool {
	closed := make(chan bool, 1)
	context.AfterFunc(x.request.Context(), func() { closed <- true })
	return closed
}

// Unwrap is for http.ResponseController.
func (x *exchange) Unwrap() http.ResponseWriter { return x.ResponseWriter }

// awaitedBody is the body of an HTTP/1 request. It tells the connection when it has arrived.
type awaitedBody struct {
	io.ReadCloser
	conn *limitedConn
}

func (b awaitedBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err != nil {
		b.conn.awaitsBody.Store(false)
	}
	return n, err
}

// multiplexedBody is the body of an HTTP/2 request, which can stall while its connection does not.
type multiplexedBody struct {
	io.ReadCloser
	slot *slot
}

func (b multiplexedBody) Read(p []byte) (int, error) {
	b.slot.isReading.Store(true)
	defer b.slot.isReading.Store(false)
	return b.ReadCloser.Read(p)
}
