package transport

import (
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"time"

	"chainmail/internal/budget"
)

// requestOverhead estimates the memory of a call in progress, without its payload. So the budget of
// all clients also limits the number of their calls.
const requestOverhead = 1 << 10

// chargeRequest adds a new request to the byte budget. It fails like addRunning. The caller holds mu.
func (s *controlServer) chargeRequest(id uint64, size int) error {
	if _, ok := s.running[id]; ok {
		return fmt.Errorf("request %d is being answered already: %w", id, ErrFrame)
	}
	if !s.bytes.Reserve(size) {
		return fmt.Errorf("a request of %d bytes does not fit beside the %d bytes of %s that are in progress; "+
			"all clients together may have %d: %w", size, s.bytes.Held(), s.peer.Member, s.bytes.Account.Limit(), ErrBusy)
	}
	return nil
}

// admitLarge begins to charge a client's large request to the byte budget while it is read. Otherwise
// clients that never finish their frames could exhaust the member's memory.
func (s *controlServer) admitLarge(f frame) (release func(), err error) {
	if f.typ != request {
		return nil, fmt.Errorf("frame of type %d with more than %d bytes: %w", f.typ, readStep, ErrFrame)
	}
	if s.checkLarge != nil {
		if err := s.checkLarge(f); err != nil {
			return nil, err
		}
	}
	s.ackAt = time.Now().Add(clientPingInterval)
	if err := s.growLarge(f, len(f.payload)); err != nil {
		return nil, err
	}
	s.beginStep()
	s.t.uploads.Store(s, nil)
	stop := s.closeIfStalled(&s.t.cfg.Budget.ClientRequests, func() int { return int(s.arriving.Load()) })
	return func() {
		stop()
		s.t.uploads.Delete(s)
		s.releaseLarge()
	}, nil
}

func (s *controlServer) releaseLarge() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.bytes.Release(int(s.arriving.Swap(0)))
}

// growLarge replaces the charge of the large request that is being read. Its announced size does not
// count, or a client could fill the budget without sending anything.
func (s *controlServer) growLarge(f frame, size int) error {
	s.releaseLarge()
	size += requestOverhead
	return s.t.evictingUploads(func() error {
		s.mu.Lock()
		defer s.mu.Unlock()
		if err := s.chargeRequest(f.correlation, size); err != nil {
			return err
		}
		s.arriving.Store(int64(size))
		return nil
	})
}

// stepTimeout is how long a large request may take for readStep bytes while another one needs its memory.
// It outlasts a retransmission of TCP.
const stepTimeout = 500 * time.Millisecond

func (s *controlServer) beginStep() {
	s.stepBytes = 0
	s.stepBegan.Store(time.Now().UnixNano())
}

// evictingUploads calls charge. If the budget of all clients is short, it disconnects those that have stalled
// in a large request, and calls charge again.
func (t *Transport) evictingUploads(charge func() error) error {
	err := charge()
	if shared := &t.cfg.Budget.ClientRequests; !errors.Is(err, ErrBusy) || shared.Used() < shared.Limit()/2 {
		return err
	}
	hasEvicted := false
	for key := range t.uploads.Range {
		s := key.(*controlServer)
		if s.arriving.Load() > 0 && time.Since(time.Unix(0, s.stepBegan.Load())) >= stepTimeout {
			s.raw.Close()
			s.releaseLarge() // its reader would do that too late for charge
			hasEvicted = true
		}
	}
	if hasEvicted {
		return charge()
	}
	return err
}

// ackingClientConn sends a pong in each clientPingInterval while a large request arrives. On a slow
// link, the client's pings wait behind that. It would take this member for hung, and send it to another.
// It also records the progress of that request.
type ackingClientConn struct {
	net.Conn
	s *controlServer
}

func (c ackingClientConn) Read(b []byte) (int, error) {
	s := c.s
	if s.ackAt.IsZero() {
		return c.Conn.Read(b)
	}
	if time.Now().After(s.ackAt) {
		s.ackAt = time.Now().Add(clientPingInterval)
		if err := s.write(frame{typ: pong}); err != nil {
			return 0, err
		}
	}
	n, err := c.Conn.Read(b)
	s.stepBytes += n
	if s.stepBytes >= readStep {
		s.beginStep()
	}
	return n, err
}

// reserve charges a large answer to the connection's byte budget until it is sent, and fails if
// that would exceed the budget. Otherwise a client that sends small requests and never reads the
// answers could exhaust the member's memory.
func (s *controlServer) reserve(r *inboundRequest, size int) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.unsent.Reserve(size) {
		return fmt.Errorf("%d bytes of answers wait for %s, and all clients together may have %d; "+
			"ask for less at a time, or raise limits.client_bytes and limits.memory: %w",
			s.unsent.Held(), s.peer.Member, s.unsent.Account.Limit(), errNoAnswer)
	}
	r.reserved = size
	return nil
}

// smallBytes is the size up to which an answer needs no budget. The number of requests limits those.
const smallBytes = 1 << 10

// stallTimeout is how long a large request or answer may take on the wire while more than half of
// the budget of all clients is in use. Otherwise a few slow clients could keep all of it.
const stallTimeout = 2 * time.Second

// closeIfStalled closes the connection if the shared budget is short after a multiple of stallTimeout,
// until stop is called. reserved returns the part of that budget that the transfer holds. A transfer
// that is alone may fill the budget, until somebody is refused.
func (s *controlServer) closeIfStalled(shared *budget.Account, reserved func() int) (stop func()) {
	var isStopped atomic.Bool
	var timer atomic.Pointer[time.Timer]
	var wait func()
	wait = func() {
		refusals := shared.Refusals()
		timer.Store(time.AfterFunc(stallTimeout, func() {
			used, held := shared.Used(), reserved()
			isWanted := used > held || shared.Refusals() > refusals
			switch {
			case isStopped.Load():
			case held > 0 && used > shared.Limit()/2 && isWanted:
				s.raw.Close()
			default:
				wait()
			}
		}))
	}
	wait()
	return func() {
		isStopped.Store(true)
		timer.Load().Stop()
	}
}
