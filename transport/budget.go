package transport

import (
	"fmt"
	"net"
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

// admitLarge charges a client's large request to the byte budget while it is read. Otherwise clients
// that never finish their frames could exhaust the member's memory.
func (s *controlServer) admitLarge(f frame, size int) (release func(), err error) {
	if f.typ != request {
		return nil, fmt.Errorf("frame of type %d with %d bytes: %w", f.typ, size, ErrFrame)
	}
	if s.checkLarge != nil {
		if err := s.checkLarge(f); err != nil {
			return nil, err
		}
	}
	s.ackAt = time.Now().Add(clientPingInterval)
	s.mu.Lock()
	defer s.mu.Unlock()
	size += requestOverhead
	if err := s.chargeRequest(f.correlation, size); err != nil {
		return nil, err
	}
	stall := s.closeIfStalled(&s.t.cfg.Budget.ClientRequests, size)
	return func() {
		stall.Stop()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.bytes.Release(size)
	}, nil
}

// ackingClientConn sends a pong in each clientPingInterval while a large request arrives. On a slow
// link, the client's pings wait behind that. It would take this member for hung, and send it to another.
type ackingClientConn struct {
	net.Conn
	s *controlServer
}

func (c ackingClientConn) Read(b []byte) (int, error) {
	if s := c.s; !s.ackAt.IsZero() && time.Now().After(s.ackAt) {
		s.ackAt = time.Now().Add(clientPingInterval)
		if err := s.write(frame{typ: pong}); err != nil {
			return 0, err
		}
	}
	return c.Conn.Read(b)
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

// closeIfStalled closes the connection after stallTimeout, unless the timer is stopped or the shared
// budget has room then. reserved is the part of that budget that the transfer holds.
func (s *controlServer) closeIfStalled(shared *budget.Account, reserved int) *time.Timer {
	return time.AfterFunc(stallTimeout, func() {
		if shared.Used() > max(shared.Limit()/2, reserved) {
			s.raw.Close()
		}
	})
}
