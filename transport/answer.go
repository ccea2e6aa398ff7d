package transport

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"net"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"chainmail/internal/budget"
	"chainmail/internal/syncx"
)

// appendRequest appends the payload of a request frame: the milliseconds left until the deadline
// (0 for none), followed by the handler's payload.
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

// maxFailure is the maximum length of the text of an error response, in bytes.
const maxFailure = 16 << 10

func appendFailure(dst []byte, code uint16, text string) []byte {
	return append(binary.BigEndian.AppendUint16(dst, code), text[:min(len(text), maxFailure)]...)
}

// parseFailure decodes an error response into a *RemoteError. It returns ErrFrame if b is too
// short.
func parseFailure(b []byte) error {
	if len(b) < 2 {
		return fmt.Errorf("error response of %d bytes: %w", len(b), ErrFrame)
	}
	return &RemoteError{binary.BigEndian.Uint16(b), string(b[2:])}
}

// controlServer serves the requests on one inbound connection from a member or a client.
type controlServer struct {
	t           *Transport
	conn        net.Conn
	raw         net.Conn // closed after a failed write, because half a frame may have been sent
	peer        Peer
	maxRequests func() int // in progress at the same time
	maxPayload  int        // maximum payload size of a request or response
	Service
	checkLarge func(frame) error  // authenticates the first chunk of a large frame; nil if not needed
	admit      func([]byte) error // takes a client slot once a request authenticates; nil if not needed
	code       func(error) uint16 // maps an error to its wire code
	ackAt      time.Time          // when ackingClientConn sends a pong; zero between large requests
	arriving   atomic.Int64       // what the large request that is being read adds to bytes; changed with mu held
	stepBegan  atomic.Int64       // when that request last completed readStep bytes, as Unix time in nanoseconds
	stepBytes  int                // what has arrived since; used only by the reader
	// writeLock is a channel of capacity 1. It is not a sync.Mutex because a write may
	// block, and time does not advance in a synctest bubble while a goroutine waits for a mutex.
	writeLock  chan struct{}
	spare      []byte            // buffer for the next write; guarded by writeLock
	spareReady []*inboundRequest // slice to reuse as the next ready; guarded by writeLock

	mu      sync.Mutex
	running map[uint64]*inboundRequest // requests in progress, by correlation ID
	bytes   budget.Holder              // total size of the requests in running, and of a large one that is being read
	usedAt  time.Time                  // when the last request other than a poll was answered
	watches int                        // number of watch requests in running
	unsent  budget.Holder              // total size of the large answers that are not sent yet
	ready   []*inboundRequest          // requests in running whose answers wait to be sent
	wake    chan struct{}              // capacity 1; signals answerLoop that answers are ready; nil for a member
}

// inboundRequest tracks one inbound request from its arrival until its answer is sent.
type inboundRequest struct {
	answer   frame
	size     int
	watch    bool   // it has ModeWatch
	isPoll   bool   // it has ModePoll
	reserved int    // bytes that its answer adds to controlServer.unsent
	cancel   func() // may be nil; used only by the reader of the connection
}

// keepsConnBusy reports whether r keeps its connection from counting as idle. A poll does not.
func (r *inboundRequest) keepsConnBusy() bool { return !r.isPoll }

func (t *Transport) serveControl(conn, raw net.Conn, peer Peer) {
	s := &controlServer{t: t, conn: conn, raw: raw, peer: peer, maxPayload: maxControl, code: t.cfg.Handler.ErrorCode}
	s.running = map[uint64]*inboundRequest{}
	s.maxRequests = func() int { return maxServed }
	unlimited := new(budget.Account) // the number and the size of its frames bound a member
	s.bytes.Account = unlimited
	s.unsent.Account = unlimited
	s.Service = memberService{t.cfg.Handler, peer}
	s.serve()
}

// memberService passes all requests of another member to the Handler.
type memberService struct {
	handler Handler
	peer    Peer
}

func (memberService) Mode(uint8) Mode                                 { return ModeBlocking }
func (memberService) Start(uint8, []byte, func([]byte, error)) func() { return nil }
func (memberService) Pause()                                          {}

func (m memberService) Answer(ctx context.Context, kind uint8, payload []byte) ([]byte, error) {
	return m.handler.OnRequest(ctx, m.peer, kind, payload)
}

// Values of RemoteError.Code in the error responses that clients receive.
const (
	ClientBusy  uint16 = 1 + iota // not handled: too many requests were in progress
	ClientBad                     // the request is invalid or not allowed
	ClientEarly                   // not handled: the member is starting or has too many clients
	ClientLost                    // unknown outcome: the request may have been executed
)

// errNoAnswer means that a request may have been executed, but its answer cannot be delivered.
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
	// With AnyRole, the handshake checks no name, so the certificate does not identify the client.
	if len(peerCertificates(conn)) > 0 && !t.cfg.TLS.AnyRole {
		certificate = RoleClient + "/" + client.Member // the handshake has verified this name
	}
	s := &controlServer{
		t: t, conn: conn, raw: raw, peer: client.peer(raw.RemoteAddr().String()),
		maxPayload: maxFrame, code: clientCode,
		Service: t.cfg.Clients(client, certificate),
		wake:    make(chan struct{}, 1),
		running: map[uint64]*inboundRequest{}, usedAt: time.Now(),
		bytes: budget.Holder{Account: &t.cfg.Budget.ClientRequests}, unsent: budget.Holder{Account: &t.cfg.Budget.ClientAnswers},
		maxRequests: func() int { return t.conns.limits.Load().ClientCalls },
	}
	t.conns.setServer(raw, s)
	if t.cfg.AnyClient != nil {
		// The handshake has not authenticated this client, so one of its requests must. Until then
		// it may send no large request and gets no client slot, and it is cut off after
		// helloTimeout.
		s.checkLarge = func(f frame) error {
			payload, err := t.checkLargeRequest(certificate, f)
			if err == nil && s.admit != nil { // admit now: reading the rest may take longer than helloTimeout
				err = s.admit(payload)
			}
			return err
		}
		authTimer := time.AfterFunc(helloTimeout, func() { raw.Close() })
		defer authTimer.Stop()
		s.admit = func(payload []byte) error {
			if !t.cfg.AnyClient(certificate, payload) {
				return nil // the service will reject the request and give the reason
			}
			if err := t.conns.admit(raw); err != nil {
				t.stats.countRefusal(err)
				return err
			}
			authTimer.Stop()
			s.admit = nil // a connection is admitted only once
			return nil
		}
	}
	s.serve()
}

// checkLargeRequest checks the first part of a large frame, and returns the request payload read so
// far. It returns ErrFrame unless the client is authenticated. Otherwise anybody could exhaust the
// member's memory with large requests.
func (t *Transport) checkLargeRequest(certificate string, f frame) ([]byte, error) {
	_, payload, err := parseRequest(f.payload)
	if err == nil && !t.cfg.AnyClient(certificate, payload) {
		err = fmt.Errorf("long request of an unknown client: %w", ErrFrame)
	}
	return payload, err
}

func (s *controlServer) serve() {
	ctx, done := context.WithCancel(s.t.ctx)
	defer done()
	s.writeLock = make(chan struct{}, 1)
	var fr *frameReader
	if s.isMember() {
		fr = newFrameReader(s.conn, s.maxPayload)
	} else {
		fr = newClientFrameReader(ackingClientConn{s.conn, s}, s)
		// Only clients have non-blocking requests. These have no goroutine that sends their
		// answer, and no context that ends with the connection.
		s.t.wg.Go(func() { s.answerLoop(ctx) })
		defer s.cancelAll()
	}
	err := s.t.runReadLoop(s.peer, func() error { return s.readLoop(ctx, fr) })
	s.t.stats.countIfBadFrame(err)
}

// readLoop handles frames until the connection ends, and returns the reason.
func (s *controlServer) readLoop(ctx context.Context, fr *frameReader) error {
	for {
		f, err := fr.next()
		s.ackAt = time.Time{}
		if err == nil {
			err = s.handleFrame(ctx, f)
		} else if errors.Is(err, ErrBusy) {
			err = s.refuse(f, err)
		}
		if err != nil {
			return err
		}
		if !fr.hasFrame() {
			// The next read may block, so the service must not hold back the calls that it has
			// batched.
			s.Pause()
		}
	}
}

// refuse answers a request with ErrBusy.
func (s *controlServer) refuse(f frame, why error) error {
	s.t.stats.busy.Add(1)
	return s.write(s.errorFrame(f, why))
}

func (s *controlServer) handleFrame(ctx context.Context, f frame) error {
	switch f.typ {
	case request:
		return s.serveRequest(ctx, f)
	case cancel:
		s.cancel(f.correlation)
		return nil
	case ping:
		return s.write(frame{typ: pong})
	}
	return fmt.Errorf("frame of type %d: %w", f.typ, ErrFrame)
}

// serveRequest starts to serve a request. If too many are in progress, it responds with ErrBusy
// instead of waiting, because the reader must keep handling cancels and pings.
func (s *controlServer) serveRequest(ctx context.Context, f frame) error {
	left, payload, err := parseRequest(f.payload)
	if err != nil {
		return err
	}
	if s.admit != nil { // the client has no slot yet
		if err := s.admit(payload); err != nil {
			return s.write(s.errorFrame(f, err))
		}
	}
	mode := s.Mode(f.kind)
	r := &inboundRequest{
		answer: frame{kind: f.kind, typ: response, correlation: f.correlation},
		size:   len(payload),
		watch:  s.isWatch(f.kind, mode),
		isPoll: mode == ModePoll,
	}
	if !r.watch { // idle watches must not crowd out calls
		r.size += requestOverhead
	}
	switch err := s.t.evictingUploads(func() error { return s.addRunning(r) }); {
	case errors.Is(err, ErrBusy):
		return s.refuse(f, err)
	case err != nil:
		return err // the peer has violated the protocol, which ends the connection
	case mode == ModeCall || mode == ModeWatch:
		// The service does not block for these modes, so they need no goroutine.
		return s.serveInline(r, payload)
	}
	ctx, done := withTimeout(ctx, left)
	r.cancel = done
	payload = append([]byte(nil), payload...) // the reader reuses its buffer for the next frame
	s.t.wg.Go(func() {
		b, err := s.handle(ctx, f.kind, payload)
		done()
		s.queueAnswer(r, b, err)
		s.sendReady()
	})
	return nil
}

// isWatch reports whether a request is a long poll, which has a limit of its own.
func (s *controlServer) isWatch(kind uint8, mode Mode) bool {
	return mode == ModeWatch || s.isMember() && s.t.isWatchKind(kind)
}

func (s *controlServer) isMember() bool { return s.wake == nil }

// idleFor returns for how long the connection has had no request other than polls.
func (s *controlServer) idleFor() time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, r := range s.running {
		if r.keepsConnBusy() {
			return 0
		}
	}
	return time.Since(s.usedAt)
}

// serveInline passes a non-blocking request to the service, on the connection's reader goroutine.
// If the service panics, serveInline returns an error. That closes the connection, so the client is not
// left waiting.
func (s *controlServer) serveInline(r *inboundRequest, payload []byte) (err error) {
	defer func() {
		if p := recover(); p != nil {
			s.t.logPanic("panic in a request", s.peer.Member, p)
			err = fmt.Errorf("panic: %v", p)
		}
	}()
	r.cancel = s.Start(r.answer.kind, payload, func(b []byte, err error) {
		s.queueAnswer(r, b, err)
		syncx.Signal(s.wake)
	})
	return nil
}

// answerLoop sends the answers to a client's non-blocking requests as they become ready, until ctx
// ends.
func (s *controlServer) answerLoop(ctx context.Context) {
	for {
		select {
		case <-s.wake:
			s.sendReady()
		case <-ctx.Done():
			return
		}
	}
}

// queueAnswer queues the answer to a request.
func (s *controlServer) queueAnswer(r *inboundRequest, b []byte, err error) {
	if err == nil && len(b) > s.maxPayload {
		// The peer would close the connection on such a frame, and its other requests would fail
		// too.
		err = fmt.Errorf("response of %d bytes, at most %d: %w", len(b), s.maxPayload, errNoAnswer)
	}
	if err == nil && len(b) > smallBytes {
		err = s.reserve(r, len(b))
	}
	r.answer.payload = b
	if err != nil {
		r.answer = s.errorFrame(r.answer, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.ready = append(s.ready, r)
}

// maxBatchBytes is the maximum number of bytes of answers that are batched into one write. A
// larger answer is written alone. Each connection keeps a write buffer of about this size.
const maxBatchBytes = 16 << 10

// sendReady sends the queued answers. There may be none, if another goroutine has sent them.
func (s *controlServer) sendReady() {
	s.writeLock <- struct{}{}
	defer func() { <-s.writeLock }()
	runtime.Gosched() // lets answers that are almost ready join this write
	s.mu.Lock()
	ready := s.ready
	s.ready = s.spareReady[:0]
	s.spareReady = ready
	s.mu.Unlock()
	defer clear(ready)
	for len(ready) > 0 {
		b := appendFrame(s.spare[:0], ready[0].answer) // the first answer may have any size
		n := 1
		for n < len(ready) && len(b)+len(ready[n].answer.payload) <= maxBatchBytes {
			b = appendFrame(b, ready[n].answer)
			n++
		}
		reserved := s.removeRunning(ready[:n]) // free the slots first: the next request may follow the answer immediately
		ready = ready[n:]
		s.sendAnswers(b, reserved)
		s.spare = nil
		if cap(b) <= 2*maxBatchBytes { // an idle connection must not keep the buffer of a large answer
			s.spare = b
		}
	}
}

// sendAnswers sends encoded answers, and then releases their bytes in s.unsent.
func (s *controlServer) sendAnswers(frames []byte, reserved int) {
	if reserved > 0 && !s.isMember() {
		stop := s.closeIfStalled(&s.t.cfg.Budget.ClientAnswers, func() int { return reserved })
		defer stop()
	}
	s.send(frames)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unsent.Release(reserved)
}

func withTimeout(ctx context.Context, left time.Duration) (context.Context, context.CancelFunc) {
	if left == 0 {
		return context.WithCancel(ctx)
	}
	return context.WithTimeout(ctx, left)
}

// watchesPerCall limits the watch requests (long polls) on a client's connection, as a multiple of
// its limit on ordinary requests, Limits.ClientCalls.
const watchesPerCall = 4

// maxMemberWatches is the maximum number of concurrent watch requests (long polls) on a connection
// from another member. It is high because a member polls on behalf of all its watchers.
const maxMemberWatches = 1 << 16

// addRunning registers a request as in progress on the connection. It returns ErrBusy if that
// would exceed a limit, and ErrFrame if the correlation ID is in use.
func (s *controlServer) addRunning(r *inboundRequest) error {
	id := r.answer.correlation
	maxCount := s.maxRequests()
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.chargeRequest(id, r.size); err != nil {
		return err
	}
	// Watches wait for long, so they are counted separately. Otherwise they would crowd out calls.
	count := len(s.running) - s.watches
	if r.watch {
		count = s.watches
		maxCount *= watchesPerCall
		if s.isMember() { // a member polls on behalf of all its watchers
			maxCount = maxMemberWatches
		}
	}
	if count >= maxCount {
		s.bytes.Release(r.size)
		return fmt.Errorf("%d requests of %s are being answered already; at most %d are allowed: %w",
			count, s.peer.Member, maxCount, ErrBusy)
	}
	if r.watch {
		s.watches++
	}
	s.running[id] = r
	return nil
}

func (s *controlServer) errorFrame(f frame, err error) frame {
	payload := appendFailure(nil, s.code(err), err.Error())
	return frame{kind: f.kind, typ: failure, correlation: f.correlation, payload: payload}
}

func (s *controlServer) write(f frame) error {
	s.writeLock <- struct{}{}
	defer func() { <-s.writeLock }()
	return s.send(appendFrame(nil, f))
}

// send writes encoded frames to the connection, and closes it if that fails. The caller holds
// writeLock.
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
			s.t.logPanic("panic in a request", s.peer.Member, p)
			err = fmt.Errorf("panic: %v: %w", p, errNoAnswer)
		}
	}()
	return s.Answer(ctx, kind, payload)
}

// cancel cancels the request with the given correlation ID. The request counts as in progress
// until its handler has answered.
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
	s.bytes.Close() // only sending an answer releases its bytes, and none will be sent
	s.unsent.Close()
	s.mu.Unlock()
	for _, id := range ids {
		s.cancel(id)
	}
}

// removeRunning unregisters requests that have been answered, so that they no longer count against
// the connection's limits. It returns the bytes that their answers have in s.unsent.
func (s *controlServer) removeRunning(answered []*inboundRequest) (reserved int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if slices.ContainsFunc(answered, (*inboundRequest).keepsConnBusy) {
		s.usedAt = time.Now()
	}
	for _, r := range answered {
		delete(s.running, r.answer.correlation)
		s.bytes.Release(r.size)
		reserved += r.reserved
		if r.watch {
			s.watches--
		}
		r.answer.payload = nil // free it now: the rest of the batch may take long to send
	}
	return reserved
}
