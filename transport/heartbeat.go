package transport

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"chainmail/internal/syncx"
)

// HeartbeatHandler supplies the payload of heartbeats and receives their events, for a failure
// detector. Its methods are called concurrently. They must return quickly, because they delay the
// answers to heartbeats.
type HeartbeatHandler interface {
	// Payload returns the payload for each heartbeat and for each answer to one.
	Payload() []byte
	// OnSend is called before a heartbeat is sent.
	OnSend(member string)
	// OnAnswer is called when the answer to a heartbeat has arrived.
	OnAnswer(member string, payload []byte)
	// OnLanesChecked is called after OnAnswer. isStalled reports that frames for the member have not
	// arrived for some seconds, although its heartbeats were answered.
	OnLanesChecked(member string, isStalled bool)
	// OnHeartbeat is called with the payload of another member's heartbeat, or of an update that it sent
	// between heartbeats (see Transport.SendHeartbeats).
	OnHeartbeat(member string, payload []byte)
	// OnDisconnect is called when the heartbeat connection to a member has ended or could not be opened.
	// dead reports that the member is known to be down: nothing listens at its address, or the
	// process there takes no part in the cluster as that member.
	OnDisconnect(member string, dead bool)
}

const (
	maxHeartbeatBytes = 64 << 10
	// heartbeatDialTimeout limits one dial. It is short because, after a network outage, a new
	// dial succeeds sooner than one that was already pending.
	heartbeatDialTimeout = 2 * time.Second
	// Bounds of the exponential backoff between dials.
	minRedialDelay = 5 * time.Millisecond
	maxRedialDelay = 500 * time.Millisecond
)

// heartbeatSender sends heartbeats to one member.
type heartbeatSender struct {
	t       *Transport
	member  string
	ctx     context.Context
	stop    context.CancelFunc
	sendNow chan struct{} // capacity 1; signals to send the payload now
	redial  chan struct{} // capacity 1; signals to shorten the backoff

	mu  sync.Mutex
	raw net.Conn // nil: not connected
}

// Watch sets the members to which heartbeats are sent. It has no effect without
// Config.HeartbeatHandler.
func (t *Transport) Watch(members []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed || t.cfg.HeartbeatHandler == nil {
		return
	}
	for id, w := range t.heartbeats {
		if !slices.Contains(members, id) {
			w.stop()
			w.drop()
			delete(t.heartbeats, id)
		}
	}
	for _, id := range members {
		if t.heartbeats[id] != nil {
			continue
		}
		w := &heartbeatSender{t: t, member: id, sendNow: make(chan struct{}, 1), redial: make(chan struct{}, 1)}
		w.ctx, w.stop = context.WithCancel(t.ctx)
		t.heartbeats[id] = w
		t.wg.Go(w.run)
	}
}

// SendHeartbeats sends the result of HeartbeatHandler.Payload to all watched members, without waiting
// for the next heartbeat.
func (t *Transport) SendHeartbeats() {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, w := range t.heartbeats {
		syncx.Signal(w.sendNow)
	}
}

// Drop closes the outbound heartbeat and lane connections to an unresponsive member. Then, when
// the member is reachable again, new frames do not wait behind old ones that the network could not
// deliver.
func (t *Transport) Drop(member string) {
	t.mu.Lock()
	w := t.heartbeats[member]
	t.mu.Unlock()
	if w != nil {
		w.drop()
	}
	for _, p := range t.pipesTo(member) {
		p.mu.Lock()
		if p.raw != nil {
			p.raw.Close()
		}
		p.mu.Unlock()
	}
}

func (w *heartbeatSender) drop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.raw != nil {
		w.raw.Close()
	}
}

func (w *heartbeatSender) setConn(raw net.Conn) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.raw = raw
}

// run keeps a heartbeat connection to the member open until it is stopped. It redials with
// exponential backoff, and tells the failure detector each time that a connection or dial ends.
func (w *heartbeatSender) run() {
	defer w.stop()
	hasConnected := false
	for failures := 0; ; failures++ {
		conn, raw, err := w.connect()
		if err == nil {
			hasConnected = true
			begin := time.Now()
			w.setConn(raw)
			w.t.clearBackoff(w.member)
			w.t.restartDials(w.member)
			w.sendHeartbeats(conn, raw)
			w.setConn(nil)
			w.t.conns.remove(raw)
			if time.Since(begin) > maxRedialDelay {
				failures = 0 // redial at once to learn whether the process has exited
			}
		}
		if w.ctx.Err() != nil {
			return // this side has stopped, which says nothing about the member's health
		}
		// The former process knew its cluster. It has ended, even if no dial has found its port closed.
		isReplaced := hasConnected && errors.Is(err, ErrNoCluster)
		w.t.cfg.HeartbeatHandler.OnDisconnect(w.member, isDead(err) || isReplaced)
		if failures > 0 && !w.backOff(syncx.Backoff{First: minRedialDelay, Max: maxRedialDelay}.Delay(failures-1)) {
			return
		}
	}
}

// backOff waits for pause, or less if the member connects to this one. It returns false if the
// sender is stopped.
func (w *heartbeatSender) backOff(pause time.Duration) bool {
	// The member's connection may be its reaction to the last dial of this one. If that could end the
	// whole pause, the two would redial each other as fast as the network allows.
	fixed := min(pause, minDialBackoff)
	if !syncx.Sleep(w.ctx, fixed) {
		return false
	}
	select {
	case <-time.After(pause - fixed):
	case <-w.redial:
	case <-w.ctx.Done():
		return false
	}
	return true
}

func (w *heartbeatSender) connect() (conn, raw net.Conn, err error) {
	addr, err := w.t.resolve(w.member)
	if err != nil {
		return nil, nil, err
	}
	ctx, done := context.WithTimeout(w.ctx, heartbeatDialTimeout)
	defer done()
	conn, raw, _, err = w.t.dial(ctx, addr, ClassHeartbeat, w.member)
	return conn, raw, err
}

// isDead reports whether a dial error shows that the member is down: nothing listens at its
// address, or the process there takes no part in the cluster as that member. Temporary refusals do
// not count, such as that of a process that has just started and does not know its cluster yet.
func isDead(err error) bool {
	temporary := isAny(err, ErrLimit, ErrFrame, ErrNoCluster, ErrUnlisted)
	return errors.Is(err, syscall.ECONNREFUSED) || isRefusal(err) && !temporary
}

// sendHeartbeats sends heartbeats on a connection until it ends. At most one heartbeat is
// unanswered at a time. Updates requested by Transport.SendHeartbeats are sent as one-way frames, which need
// no answer.
func (w *heartbeatSender) sendHeartbeats(conn, raw net.Conn) {
	handler := w.t.cfg.HeartbeatHandler
	ended := make(chan struct{})
	var unanswered atomic.Bool
	w.t.wg.Go(func() {
		defer close(ended)
		defer raw.Close()
		w.readAnswers(conn, &unanswered)
	})
	defer func() {
		raw.Close()
		<-ended
	}()
	began := time.Now()
	tick := time.NewTicker(w.t.cfg.Beat)
	defer tick.Stop()
	send := func(typ frameType) error {
		if typ == ping {
			// Record the ping first, because its answer may arrive before the write returns.
			unanswered.Store(true)
			handler.OnSend(w.member)
		}
		return writeAll(conn, appendFrame(nil, frame{typ: typ, payload: handler.Payload()}))
	}
	err := send(ping)
	for err == nil {
		select {
		case <-tick.C:
			if unanswered.Load() {
				continue // pings have no IDs, so an answer must belong to the last one
			}
			if w.t.isDueForRenewal(began) {
				// No answer is outstanding, so none is lost when run replaces the connection.
				w.t.stats.renewed.Add(1)
				return
			}
			err = send(ping)
		case <-w.sendNow:
			err = send(oneWay)
		case <-ended:
			return
		case <-w.ctx.Done():
			return
		}
	}
}

// readAnswers passes the answers to heartbeats to the failure detector, until the connection ends
// or carries any other frame.
func (w *heartbeatSender) readAnswers(conn net.Conn, unanswered *atomic.Bool) {
	fr := newFrameReader(conn, maxHeartbeatBytes)
	for {
		f, err := fr.next()
		if err != nil || f.typ != pong {
			w.t.stats.countIfBadFrame(err)
			return
		}
		unanswered.Store(false)
		w.t.cfg.HeartbeatHandler.OnAnswer(w.member, f.payload)
		w.t.cfg.HeartbeatHandler.OnLanesChecked(w.member, w.t.checkLanes(w.member))
	}
}

// serveHeartbeats answers the heartbeats on an inbound connection.
func (t *Transport) serveHeartbeats(conn net.Conn, peer Peer) {
	handler := t.cfg.HeartbeatHandler
	if handler == nil {
		return
	}
	fr := newFrameReader(conn, maxHeartbeatBytes)
	for isFirst := true; ; isFirst = false {
		f, err := fr.next()
		if err == nil && f.typ != ping && f.typ != oneWay {
			err = ErrFrame
		}
		if err != nil {
			t.stats.countIfBadFrame(err)
			return
		}
		if isFirst { // the handshake shows less, because the dialer may have wanted another member
			// The member is reachable, so connections to it need not wait for their backoff.
			t.redialSoon(peer.Member)
		}
		handler.OnHeartbeat(peer.Member, f.payload)
		if f.typ == oneWay {
			continue // an update between two heartbeats needs no answer
		}
		if writeAll(conn, appendFrame(nil, frame{typ: pong, payload: handler.Payload()})) != nil {
			return
		}
	}
}

// redialSoon shortens the backoff of all connections to a member that has turned out to be reachable.
func (t *Transport) redialSoon(member string) {
	t.clearBackoff(member)
	t.mu.Lock()
	defer t.mu.Unlock()
	if w := t.heartbeats[member]; w != nil {
		syncx.Signal(w.redial)
	}
}
