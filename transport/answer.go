package transport

import (
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net"
	"runtime"
	"slices"
	"sync"
	"time"
)

// A request's payload is the time left until its deadline, or 0 for none, and then the handler's
// payload.
func appendRequest(dst []byte, left time.Duration, payload []byte) []byte {
	dst = binary.BigEndian.AppendUint32(dst, uint32(min(left.Milliseconds(), 1<<31)))
	return append(dst, payload...)
}

func parseRequest(b []byte) (left time.Duration, payload []byte, err error) {
	if len(b) < 4 {
		return 0, nil, fmt.Errorf("request of %d bytes: %w", len(b), ErrFrame)
	}
	return time.Duration(binary.BigEndian.Uint32(b)) * time.Millisecond, b[4:], nil
}

// maxFailure is the largest text of an error response.
const maxFailure = 16 << 10

func appendFailure(dst []byte, code uint16, text string) []byte {
	return append(binary.BigEndian.AppendUint16(dst, code), text[:min(len(text), maxFailure)]...)
}

// parseFailure returns a *RemoteError, or ErrFrame.
func parseFailure(b []byte) error {
	if len(b) < 2 {
		return fmt.Errorf("error response of %d bytes: %w", len(b), ErrFrame)
	}
	return &RemoteError{binary.BigEndian.Uint16(b), string(b[2:])}
}

// controlServer answers the requests of one connection, of another member or of a client.
type controlServer struct {
	t        *Transport
	conn     net.Conn
	raw      net.Conn // closed after a failed write, because half a frame may have been sent
	peer     Peer
	capacity func() (requests, bytes int) // how many requests may be answered at the same time, and their total size
	maximum  int                          // the largest payload of a response
	Service
	begun func(frame) error  // see frameReader
	admit func([]byte) error // gives the client a place when a request shows that it may call; nil: it has one
	code  func(error) uint16 // the number under which an error is sent
	// turn has capacity 1. The goroutine that writes a frame holds it. It is not a sync.Mutex,
	// because a write may block, and in a synctest bubble time stops while a goroutine waits
	// for a mutex.
	turn  chan struct{}
	spare []byte    // for the next write; used by the holder of turn
	sent  []*served // the memory for ready; used by the holder of turn

	mu      sync.Mutex
	running map[uint64]*served // by their numbers
	bytes   int                // total size of the requests in running
	watches int                // how many of them Service.Watch answers
	unsent  int                // total size of the large answers among them
	ready   []*served          // their answers are not sent yet; they are still in running
	wake    chan struct{}      // capacity 1: answers of Service.Call are ready
}

// served is a request that is being answered.
type served struct {
	answer   frame
	size     int
	watch    bool   // Service.Watch answers it
	reserved int    // its part of unsent
	cancel   func() // may be nil; used only by the reader of the connection
}

func (t *Transport) serveControl(conn, raw net.Conn, peer Peer) {
	s := &controlServer{t: t, conn: conn, raw: raw, peer: peer, maximum: maxControl, code: t.cfg.Handler.ErrorCode}
	s.capacity = func() (int, int) { return maxServed, maxServed * maxControl }
	s.Rest = func(ctx context.Context, kind uint8, payload []byte) ([]byte, error) {
		return t.cfg.Handler.OnRequest(ctx, peer, kind, payload)
	}
	s.serve()
}

// Codes of the errors that a client may be sent instead of an answer.
const (
	ClientBusy  uint16 = 1 + iota // the request was not handled, because too many were being answered
	ClientBad                     // the request breaks a rule
	ClientEarly                   // the request was not handled, because the member is still starting or has no place for the client
	ClientLost                    // the request may have been carried out, and there is no answer
)

// errNoAnswer means that a request may have been carried out, although it has no answer.
var errNoAnswer = errors.New("the answer is lost")

func clientCode(err error) uint16 {
	switch {
	case errors.Is(err, ErrBusy):
		return ClientBusy
	case errors.Is(err, ErrStarting), errors.Is(err, ErrLimit):
		return ClientEarly
	case errors.Is(err, errNoAnswer):
		return ClientLost
	}
	return ClientBad
}

// serveClient answers the requests of a client.
func (t *Transport) serveClient(conn, raw net.Conn, client Identity) {
	certificate := ""
	if tc, ok := conn.(*tls.Conn); ok && !t.cfg.TLS.AnyRole && len(tc.ConnectionState().PeerCertificates) > 0 {
		certificate = RoleClient + "/" + client.Member // examine has compared them
	}
	s := &controlServer{t: t, conn: conn, raw: raw, peer: client.peer(raw.RemoteAddr().String()), maximum: maxFrame, code: clientCode, Service: t.cfg.Clients(client, certificate)}
	s.capacity = func() (int, int) {
		t.mu.Lock()
		defer t.mu.Unlock()
		return t.limits.ClientCalls, t.limits.ClientBytes
	}
	if t.cfg.AnyClient != nil {
		s.begun = func(f frame) error {
			payload, err := t.introduced(certificate, f)
			if err == nil && s.admit != nil { // now, because the rest may take longer than strangers may stay
				err = s.admit(payload)
			}
			return err
		}
		late := time.AfterFunc(helloTimeout, func() { raw.Close() })
		defer late.Stop()
		s.admit = func(payload []byte) error {
			if !t.cfg.AnyClient(certificate, payload) {
				return nil // the answer says why
			}
			if err := t.seat(raw); err != nil {
				t.stats.refuse(err)
				return err
			}
			late.Stop()
			s.admit = nil
			return nil
		}
	}
	s.serve()
}

// introduced returns the beginning of a long request. It refuses a client that has not shown who it
// is, because strangers could fill the memory.
func (t *Transport) introduced(certificate string, f frame) ([]byte, error) {
	_, payload, err := parseRequest(f.payload)
	if err == nil && (f.typ != request || !t.cfg.AnyClient(certificate, payload)) {
		err = fmt.Errorf("long request of an unknown client: %w", ErrFrame)
	}
	return payload, err
}

func (s *controlServer) serve() {
	ctx, done := context.WithCancel(s.t.ctx)
	defer done()
	s.turn, s.running = make(chan struct{}, 1), map[uint64]*served{}
	if s.Call != nil {
		s.wake = make(chan struct{}, 1)
		s.t.wg.Add(1)
		go s.sendCalls(ctx)
		defer s.cancelAll()
	}
	fr := newFrameReader(s.conn, s.maximum)
	fr.begun = s.begun
	s.t.stats.lost(s.t.untilReturn(s.peer, func() error { return s.read(ctx, fr) }))
}

// read handles frames until the connection ends, and returns the reason.
func (s *controlServer) read(ctx context.Context, fr *frameReader) error {
	for {
		f, err := fr.next()
		if err == nil {
			err = s.take(ctx, f)
		}
		if err != nil {
			return err
		}
		if s.Pause != nil && !fr.ready() {
			s.Pause()
		}
	}
}

func (s *controlServer) take(ctx context.Context, f frame) error {
	switch f.typ {
	case request:
		return s.begin(ctx, f)
	case cancel:
		s.cancel(f.correlation)
		return nil
	case ping:
		return s.write(frame{typ: pong})
	}
	return fmt.Errorf("frame of type %d: %w", f.typ, ErrFrame)
}

// begin starts a request. If there are too many, it answers ErrBusy and does not wait, because the
// reader must continue with cancels and pings.
func (s *controlServer) begin(ctx context.Context, f frame) error {
	left, payload, err := parseRequest(f.payload)
	if err != nil {
		return err
	}
	if s.admit != nil {
		if err := s.admit(payload); err != nil {
			return s.write(s.failed(f, err))
		}
	}
	r := &served{answer: frame{kind: f.kind, typ: response, correlation: f.correlation}, size: len(payload), watch: s.Watch != nil && f.kind == s.Watches}
	switch err := s.enter(r); {
	case errors.Is(err, ErrBusy):
		s.t.stats.busy.Add(1)
		return s.write(s.failed(f, err))
	case err != nil:
		return err
	case r.watch:
		return s.start(s.Watch, r, payload)
	case s.Call != nil && f.kind == s.Calls:
		return s.start(s.Call, r, payload)
	}
	ctx, done := within(ctx, left)
	r.cancel = done
	payload = append([]byte(nil), payload...)
	s.t.wg.Add(1)
	go func() {
		defer s.t.wg.Done()
		b, err := s.handle(ctx, f.kind, payload)
		done()
		s.done(r, b, err)
		s.sendReady()
	}()
	return nil
}

// start is begin for a request that needs no goroutine. If Service.Call panics, the connection ends,
// so that the client does not wait.
func (s *controlServer) start(call func([]byte, func([]byte, error)) func(), r *served, payload []byte) (err error) {
	defer func() {
		if p := recover(); p != nil {
			s.t.panicked("panic in a request", s.peer.Member, p)
			err = fmt.Errorf("panic: %v", p)
		}
	}()
	r.cancel = call(payload, func(b []byte, err error) {
		s.done(r, b, err)
		select {
		case s.wake <- struct{}{}:
		default: // sendCalls will see this answer too
		}
	})
	return nil
}

// sendCalls sends the answers of Service.Call.
func (s *controlServer) sendCalls(ctx context.Context) {
	defer s.t.wg.Done()
	for {
		select {
		case <-s.wake:
			s.sendReady()
		case <-ctx.Done():
			return
		}
	}
}

// done queues the answer to a request.
func (s *controlServer) done(r *served, b []byte, err error) {
	if err == nil && len(b) > s.maximum {
		err = fmt.Errorf("response of %d bytes, at most %d: %w", len(b), s.maximum, errNoAnswer)
	}
	if err == nil && len(b) > answersAtOnce {
		err = s.reserve(r, len(b))
	}
	if r.answer.payload = b; err != nil {
		r.answer = s.failed(r.answer, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ready = append(s.ready, r)
}

// reserve counts a large answer until it is sent. It fails if too many wait, because a client that does
// not read could fill the memory with small requests.
func (s *controlServer) reserve(r *served, size int) error {
	_, maximum := s.capacity()
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.unsent > 0 && s.unsent+size > maximum {
		return fmt.Errorf("%d bytes of answers wait for %s, and at most %d are allowed; ask for less at a time, or raise limits.client_bytes: %w", s.unsent, s.peer.Member, maximum, errNoAnswer)
	}
	r.reserved, s.unsent = size, s.unsent+size
	return nil
}

// answersAtOnce is how many bytes of answers go into one write, unless a single one is longer. Each
// connection keeps that much memory.
const answersAtOnce = 16 << 10

// sendReady sends the answers that are ready. There may be none, because another goroutine has sent
// them.
func (s *controlServer) sendReady() {
	s.turn <- struct{}{}
	defer func() { <-s.turn }()
	runtime.Gosched() // requests that are almost done get their answers into the same write
	s.mu.Lock()
	ready := s.ready
	s.ready, s.sent = s.sent[:0], ready
	s.mu.Unlock()
	defer clear(ready)
	for len(ready) > 0 {
		b, n := s.spare[:0], 0
		for ; n < len(ready) && (n == 0 || len(b)+len(ready[n].answer.payload) <= answersAtOnce); n++ {
			b = appendFrame(b, ready[n].answer)
		}
		s.leave(ready[:n]) // before the answers, because the next request may follow immediately
		ready = ready[n:]
		s.send(b)
		s.spare = nil
		if cap(b) <= 2*answersAtOnce {
			s.spare = b
		}
	}
}

func within(ctx context.Context, left time.Duration) (context.Context, context.CancelFunc) {
	if left == 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, left)
}

// watchesPerCall times Limits.ClientCalls is the number of watchers that one connection may have.
const watchesPerCall = 4

// enter adds a request to the running ones. It returns ErrBusy if that would exceed a limit.
func (s *controlServer) enter(r *served) error {
	id, size := r.answer.correlation, r.size
	requests, bytes := s.capacity()
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, ok := s.running[id]; ok {
		return fmt.Errorf("request %d is being answered already: %w", id, ErrFrame)
	}
	alike := len(s.running) - s.watches
	if r.watch {
		alike, requests = s.watches, requests*watchesPerCall
	}
	if alike >= requests || len(s.running) > 0 && s.bytes+size > bytes {
		return fmt.Errorf("%d requests of %s with %d bytes are being answered already; at most %d with %d bytes are allowed: %w", alike, s.peer.Member, s.bytes, requests, bytes, ErrBusy)
	}
	if r.watch {
		s.watches++
	}
	s.running[id], s.bytes = r, s.bytes+size
	return nil
}

func (s *controlServer) failed(f frame, err error) frame {
	return frame{kind: f.kind, typ: failure, correlation: f.correlation, payload: appendFailure(nil, s.code(err), err.Error())}
}

func (s *controlServer) write(f frame) error {
	s.turn <- struct{}{}
	defer func() { <-s.turn }()
	return s.send(appendFrame(nil, f))
}

// send writes frames. The caller holds turn.
func (s *controlServer) send(frames []byte) error {
	err := writeAll(s.conn, frames)
	if err != nil {
		s.raw.Close()
	}
	return err
}

func (s *controlServer) handle(ctx context.Context, kind uint8, payload []byte) (b []byte, err error) {
	defer func() {
		if p := recover(); p != nil {
			s.t.panicked("panic in a request", s.peer.Member, p)
			err = fmt.Errorf("panic: %v: %w", p, errNoAnswer)
		}
	}()
	return s.Rest(ctx, kind, payload)
}

// cancel ends the context of a request. The request ends when its handler returns.
func (s *controlServer) cancel(id uint64) {
	s.mu.Lock()
	r := s.running[id]
	s.mu.Unlock()
	if r != nil && r.cancel != nil {
		r.cancel()
	}
}

// cancelAll cancels the requests of a connection that has ended.
func (s *controlServer) cancelAll() {
	s.mu.Lock()
	ids := slices.Collect(maps.Keys(s.running))
	s.mu.Unlock()
	for _, id := range ids {
		s.cancel(id)
	}
}

// leave removes requests that were answered.
func (s *controlServer) leave(answered []*served) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range answered {
		delete(s.running, r.answer.correlation)
		s.bytes, s.unsent = s.bytes-r.size, s.unsent-r.reserved
		if r.watch {
			s.watches--
		}
		r.answer.payload = nil // the others of its batch may wait for long
	}
}
