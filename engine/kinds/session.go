package kinds

import (
	"crypto/rand"
	"encoding/binary"
	"sync"
)

// ClientSession numbers the requests of one caller. With each request, the caller says which earlier ones
// are over. A key then forgets those, so that it rarely remembers more than its last request. The
// id of a request has these parts:
//
//	series   6 bytes, drawn
//	number   6 bytes
//	salt     4 bytes, drawn for each request; a process that was copied while it ran has the same
//	         series as its copy, but another salt
//
// The zero value is ready to use. All its methods may be called from any goroutine.
type ClientSession struct {
	Draw func() [seriesIDBytes]byte // draws random bytes; nil: those of crypto/rand

	mu    sync.Mutex
	name  uint64 // 0: there is none yet
	first uint64 // requests with lower numbers are over
	open  []bool // of the requests from first on: it is not over yet
}

const (
	seriesIDBytes = 16
	numberBits    = 48
	// maxSessionSpan is how many requests a series has between its oldest open request and its newest
	// one. Beyond that, a new series begins, so that one slow request does not make keys remember
	// all others.
	maxSessionSpan = 4096
)

// Begin returns the id of a new request. All requests of the series whose numbers are below over
// have ended.
func (s *ClientSession) Begin() (id string, over uint64) {
	var b [seriesIDBytes]byte
	if s.Draw != nil {
		b = s.Draw()
	} else {
		rand.Read(b[:]) // never fails
	}
	s.mu.Lock()
	if s.name == 0 || len(s.open) == maxSessionSpan {
		s.name, s.first, s.open = max(binary.BigEndian.Uint64(b[:])>>(64-numberBits), 1), 1, nil
	}
	name, number, over := s.name, s.first+uint64(len(s.open)), s.first
	s.open = append(s.open, true)
	s.mu.Unlock()
	binary.BigEndian.PutUint64(b[:], name<<(64-numberBits)|number>>32)
	binary.BigEndian.PutUint32(b[8:], uint32(number))
	return string(b[:]), over
}

// End tells that a request is over: it is not sent again, and nobody waits for its answer.
func (s *ClientSession) End(id string) {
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

// numberOf returns the parts of an id that Begin has made. Of another id, it returns anything.
func numberOf[T string | []byte](id T) (series, number uint64) {
	if len(id) != seriesIDBytes {
		return 0, 0
	}
	b := []byte(id) // the compiler makes no copy, because b is only read
	return binary.BigEndian.Uint64(b) >> (64 - numberBits), binary.BigEndian.Uint64(b[6:]) >> (64 - numberBits)
}
