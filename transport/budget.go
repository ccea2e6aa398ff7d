package transport

import (
	"fmt"
	"sync/atomic"
	"time"
)

// requestOverhead estimates the memory of a call in progress, without its payload. So the budget of
// all clients also limits the number of their calls.
const requestOverhead = 1 << 10

// byteBudget limits the bytes of a connection's requests, or of its answers. The connections of all
// clients together may hold twice the limit of one.
type byteBudget struct {
	own    int
	shared *atomic.Int64 // the bytes of all clients; nil for a member
}

// tryAdd adds n bytes, and reports false instead if they do not fit.
func (b *byteBudget) tryAdd(n, maximum int) bool {
	// One message may exceed the limit, or it could never be handled.
	if b.own > 0 && b.own+n > maximum {
		return false
	}
	if b.shared != nil {
		// A connection may not hold more than is free, so that the largest ones are refused first.
		// A few small calls always fit.
		free := 2*maximum - int(b.shared.Load())
		if b.own+n > maxBatchBytes && b.own >= free {
			return false
		}
		b.shared.Add(int64(n))
	}
	b.own += n
	return true
}

func (b *byteBudget) release(n int) {
	b.own -= n
	if b.shared != nil {
		b.shared.Add(-int64(n))
	}
}

// unshare takes the bytes of a connection that has ended out of the shared count.
func (b *byteBudget) unshare() {
	b.shared.Add(-int64(b.own))
	b.shared = nil
}

// chargeRequest adds a new request to the byte budget. It fails like addRunning. The caller holds mu.
func (s *controlServer) chargeRequest(id uint64, size int) error {
	if _, ok := s.running[id]; ok {
		return fmt.Errorf("request %d is being answered already: %w", id, ErrFrame)
	}
	if _, maxBytes := s.capacity(); !s.bytes.tryAdd(size, maxBytes) {
		return fmt.Errorf("a request of %d bytes does not fit beside the %d bytes of %s that are in progress; "+
			"at most %d are allowed, or twice that for all clients: %w", size, s.bytes.own, s.peer.Member, maxBytes, ErrBusy)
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
	s.mu.Lock()
	defer s.mu.Unlock()
	size += requestOverhead
	if err := s.chargeRequest(f.correlation, size); err != nil {
		return nil, err
	}
	stall := s.closeIfStalled(&s.t.clientRequestBytes, size)
	return func() {
		stall.Stop()
		s.mu.Lock()
		defer s.mu.Unlock()
		s.bytes.release(size)
	}, nil
}

// reserve charges a large answer to the connection's byte budget until it is sent, and fails if
// that would exceed the budget. Otherwise a client that sends small requests and never reads the
// answers could exhaust the member's memory.
func (s *controlServer) reserve(r *inboundRequest, size int) error {
	_, maximum := s.capacity()
	s.mu.Lock()
	defer s.mu.Unlock()
	if !s.unsent.tryAdd(size, maximum) {
		return fmt.Errorf("%d bytes of answers wait for %s, and at most %d are allowed, or twice that for all clients; "+
			"ask for less at a time, or raise limits.client_bytes and limits.memory: %w",
			s.unsent.own, s.peer.Member, maximum, errNoAnswer)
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
func (s *controlServer) closeIfStalled(shared *atomic.Int64, reserved int) *time.Timer {
	return time.AfterFunc(stallTimeout, func() {
		if _, maximum := s.capacity(); shared.Load() > int64(max(maximum, reserved)) {
			s.raw.Close()
		}
	})
}
