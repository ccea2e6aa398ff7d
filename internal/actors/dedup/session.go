package dedup

import (
	"crypto/rand"
	"encoding/binary"
	"sync"
)

// Session generates request IDs that number the requests of one caller. Each request
// also carries the acknowledged sequence number (protocol.Request.AckedSeq): all requests with lower
// numbers have ended. An actor drops those from its dedup table, so it rarely stores more than the
// last request. A request ID has these parts:
//
//	session  6 bytes, random
//	number   6 bytes, the sequence number
//	salt     4 bytes, random for each request; a process that was cloned while running has the
//	         same session ID as its clone, but different salts
//
// The zero value is ready to use. All its methods may be called from any goroutine.
type Session struct {
	Draw func() [sessionKeyBytes]byte // returns random bytes; nil: crypto/rand is used

	mu    sync.Mutex
	name  uint64 // session ID; 0: none yet
	first uint64 // all requests with lower numbers have ended
	open  []bool // open[i] reports whether request first+i is still in flight
}

const (
	sessionKeyBytes = 16
	numberBits      = 48
	// maxSessionSpan is the maximum number of requests from a session's oldest open request to its
	// newest one. Beyond that a new session begins, so that one slow request does not keep all
	// later ones in the dedup tables.
	maxSessionSpan = 4096
)

// Begin returns the request ID for a new request, and the acknowledged sequence number: all
// requests of the session with numbers below acked have ended.
func (s *Session) Begin() (id string, acked uint64) {
	var b [sessionKeyBytes]byte
	if s.Draw != nil {
		b = s.Draw()
	} else {
		rand.Read(b[:]) // never fails
	}
	s.mu.Lock()
	if s.name == 0 || len(s.open) == maxSessionSpan {
		s.name = max(binary.BigEndian.Uint64(b[:])>>(64-numberBits), 1)
		s.first = 1
		s.open = nil
	}
	name, number, acked := s.name, s.first+uint64(len(s.open)), s.first
	s.open = append(s.open, true)
	s.mu.Unlock()
	binary.BigEndian.PutUint64(b[:], name<<(64-numberBits)|number>>32)
	binary.BigEndian.PutUint32(b[8:], uint32(number))
	return string(b[:]), acked
}

// End marks a request as ended: it will not be retried, and nobody waits for its answer.
func (s *Session) End(id string) {
	name, number := numberOf(id)
	s.mu.Lock()
	defer s.mu.Unlock()
	if name != s.name || number < s.first {
		return
	}
	s.open[number-s.first] = false
	for len(s.open) > 0 && !s.open[0] {
		s.open = s.open[1:]
		s.first++
	}
}

// numberOf returns the session ID and the sequence number in a request ID that a
// Session has generated. For any other id, the result is meaningless.
func numberOf[T string | []byte](id T) (session, number uint64) {
	if len(id) != sessionKeyBytes {
		return 0, 0
	}
	b := []byte(id) // the compiler makes no copy, because b is only read
	return binary.BigEndian.Uint64(b) >> (64 - numberBits), binary.BigEndian.Uint64(b[6:]) >> (64 - numberBits)
}
