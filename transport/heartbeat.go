package transport

import (
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// HeartbeatHandler receives what heartbeats show about other members. Its methods are called from several
// goroutines and must return immediately, because they delay the answers to heartbeats.
type HeartbeatHandler interface {
	// Tell returns the payload for each heartbeat and for each answer to one.
	Tell() []byte
	// Asked is called before a heartbeat is sent.
	Asked(member string)
	// Answered is called when the answer to a heartbeat has arrived.
	Answered(member string, told []byte)
	// Told is called with the payload of another member's heartbeat, or of a frame between two
	// heartbeats.
	Told(member string, told []byte)
	// Ended is called when the connection to a member has ended or could not be opened. dead
	// reports that no process of that member listens at its address.
	Ended(member string, dead bool)
}

const (
	maxHeartbeatBytes = 64 << 10
	// heartbeatDialTimeout is the limit of one attempt. After a network failure, a new attempt notices sooner
	// than an old one that the network works again.
	heartbeatDialTimeout = 2 * time.Second
	// The shortest and the longest pause between two attempts.
	minRedialDelay = 5 * time.Millisecond
	maxRedialDelay = 500 * time.Millisecond
)

// watcher sends heartbeats to one member.
type watcher struct {
	t      *Transport
	member string
	ctx    context.Context
	stop   context.CancelFunc
	tell   chan struct{} // capacity 1: send the payload now
	seek   chan struct{} // capacity 1: try again now

	mu  sync.Mutex
	raw net.Conn // nil: not connected
}

// Watch sets the members that get heartbeats. It has no effect without Config.HeartbeatHandler.
func (t *Transport) Watch(members []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed || t.cfg.HeartbeatHandler == nil {
		return
	}
	for id, w := range t.watchers {
		if !slices.Contains(members, id) {
			w.stop()
			w.drop()
			delete(t.watchers, id)
		}
	}
	for _, id := range members {
		if t.watchers[id] != nil {
			continue
		}
		w := &watcher{t: t, member: id, tell: make(chan struct{}, 1), seek: make(chan struct{}, 1)}
		w.ctx, w.stop = context.WithCancel(t.ctx)
		t.watchers[id] = w
		t.wg.Add(1)
		go w.run()
	}
}

// Tell sends the present result of HeartbeatHandler.Tell to all watched members, without waiting for the next
// heartbeat.
func (t *Transport) Tell() {
	for _, w := range t.allWatchers() {
		wake(w.tell)
	}
}

func (t *Transport) allWatchers() []*watcher {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Collect(maps.Values(t.watchers))
}

func wake(ch chan struct{}) {
	select {
	case ch <- struct{}{}:
	default: // it is due already
	}
}

// Drop closes the connections to a member that does not answer. After it has returned, new frames
// must not wait behind old ones that the network could not deliver.
func (t *Transport) Drop(member string) {
	t.mu.Lock()
	w := t.watchers[member]
	var pipes []*pipe
	for lane := range lanes {
		if p := t.pipes[pipeKey{member, lane}]; p != nil {
			pipes = append(pipes, p)
		}
	}
	t.mu.Unlock()
	if w != nil {
		w.drop()
	}
	for _, p := range pipes {
		p.mu.Lock()
		if p.raw != nil {
			p.raw.Close()
		}
		p.mu.Unlock()
	}
}

func (w *watcher) drop() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.raw != nil {
		w.raw.Close()
	}
}

func (w *watcher) hold(raw net.Conn) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.raw = raw
}

func (w *watcher) run() {
	defer w.t.wg.Done()
	defer w.stop()
	pause := time.Duration(0)
	for {
		conn, raw, err := w.connect()
		if err == nil {
			begin := time.Now()
			w.hold(raw)
			w.t.hears(w.member)
			w.beat(conn, raw)
			w.hold(nil)
			w.t.untrack(raw)
			if time.Since(begin) > maxRedialDelay {
				pause = 0 // the process may have ended; the next attempt shows it
			}
		}
		if w.ctx.Err() != nil {
			return
		}
		w.t.cfg.HeartbeatHandler.Ended(w.member, isDead(err))
		if pause > 0 {
			select {
			case <-time.After(pause):
			case <-w.seek:
			case <-w.ctx.Done():
				return
			}
		}
		pause = min(max(2*pause, minRedialDelay), maxRedialDelay)
	}
}

func (w *watcher) connect() (conn, raw net.Conn, err error) {
	addr, ok := w.t.cfg.Resolve(w.member)
	if !ok {
		return nil, nil, ErrUnknownMember
	}
	ctx, done := context.WithTimeout(w.ctx, heartbeatDialTimeout)
	defer done()
	conn, raw, _, err = w.t.dial(ctx, addr, ClassHeartbeat, w.member)
	return conn, raw, err
}

// isDead reports whether a failed attempt shows that no process of the member listens there, or
// that the process takes no part in the cluster. A process that has just started is not dead,
// although it does not know its cluster yet.
func isDead(err error) bool {
	soon := errors.Is(err, ErrLimit) || errors.Is(err, ErrFrame) || errors.Is(err, ErrNoCluster) || errors.Is(err, ErrUnlisted)
	return errors.Is(err, syscall.ECONNREFUSED) || refusal(err) && !soon
}

// beat sends heartbeats on a connection until it ends. It sends no further heartbeat before the
// last one was answered. Meanwhile, news are sent in one-way frames.
func (w *watcher) beat(conn, raw net.Conn) {
	p := w.t.cfg.HeartbeatHandler
	ended := make(chan struct{})
	var owed atomic.Bool
	w.t.wg.Add(1)
	go func() {
		defer w.t.wg.Done()
		defer close(ended)
		fr := newFrameReader(conn, maxHeartbeatBytes)
		for {
			f, err := fr.next()
			if err != nil || f.typ != pong {
				w.t.stats.lost(err)
				raw.Close()
				return
			}
			owed.Store(false)
			p.Answered(w.member, f.payload)
		}
	}()
	defer func() {
		raw.Close()
		<-ended
	}()
	began := time.Now()
	tick := time.NewTicker(w.t.cfg.Beat)
	defer tick.Stop()
	for typ := ping; ; {
		if typ == ping {
			owed.Store(true)
			p.Asked(w.member)
		}
		if writeAll(conn, appendFrame(nil, frame{typ: typ, payload: p.Tell()})) != nil {
			return
		}
		for {
			select {
			case <-tick.C:
				typ = ping
				if owed.Load() {
					continue
				}
				if w.t.aged(began) {
					w.t.stats.renewed.Add(1)
					return
				}
			case <-w.tell:
				typ = oneWay
			case <-ended:
				return
			case <-w.ctx.Done():
				return
			}
			break
		}
	}
}

// serveHeartbeats answers the heartbeats of a member. A member that has opened a connection is
// reachable, so it is dialled immediately.
func (t *Transport) serveHeartbeats(conn net.Conn, peer Peer) {
	p := t.cfg.HeartbeatHandler
	if p == nil {
		return
	}
	t.hears(peer.Member)
	t.mu.Lock()
	w := t.watchers[peer.Member]
	t.mu.Unlock()
	if w != nil {
		wake(w.seek)
	}
	fr := newFrameReader(conn, maxHeartbeatBytes)
	for {
		f, err := fr.next()
		if err == nil && f.typ != ping && f.typ != oneWay {
			err = ErrFrame
		}
		if err != nil {
			t.stats.lost(err)
			return
		}
		p.Told(peer.Member, f.payload)
		if f.typ == ping && writeAll(conn, appendFrame(nil, frame{typ: pong, payload: p.Tell()})) != nil {
			return
		}
	}
}
