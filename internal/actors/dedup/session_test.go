package dedup

import (
	"testing"
	"time"

	"chainmail/engine/protocol"
)

// numbered returns a new request of a series.
func numbered(s *Session) protocol.Request {
	id, over := s.Begin()
	return protocol.Request{RequestID: id, AckedSeq: over}
}

// A key forgets requests as soon as it hears that they are over, and runs none of them again. It
// answers those that are not over.
func TestRequestsThatAreOver(t *testing.T) {
	for _, moves := range []bool{false, true} {
		k := newKeeper(t, 8)
		var s, other Session
		slow := numbered(&other)
		k.send(slow, 0)
		var past []protocol.Request
		for i := range 100 {
			r := numbered(&s)
			if _, found := k.send(r, 0); found != New {
				t.Fatalf("moves %t: request %d gives %d", moves, i, found)
			}
			if x, found := k.send(r, time.Millisecond); found != Ran || string(x.Body) != r.RequestID {
				t.Fatalf("moves %t: the repeat of request %d gives %d", moves, i, found)
			}
			s.End(r.RequestID)
			past = append(past, r)
			k.wait(time.Millisecond)
			if moves {
				k.move(time.Duration(i) * time.Minute)
			}
		}
		if n := k.kept(); n != 2 {
			t.Errorf("moves %t: %d requests are kept; only the last one of each series should be", moves, n)
		}
		for i, r := range past {
			if _, found := k.send(r, 0); found == New {
				t.Errorf("moves %t: request %d, which is over, was run again", moves, i)
			}
		}
		if _, found := k.send(slow, time.Second); found != Ran {
			t.Errorf("moves %t: the repeat of a request that is not over gives %d", moves, found)
		}
	}
}

// A page that is full of open requests stays as it is, and they are all found.
func TestOpenRequestsStay(t *testing.T) {
	k := newKeeper(t, 2)
	var s Session
	var open []protocol.Request
	for i := range 5 * pageRequests {
		r := numbered(&s)
		k.send(r, 0)
		if i%2 == 0 {
			open = append(open, r)
		} else {
			s.End(r.RequestID)
		}
	}
	k.move(time.Hour)
	for i, r := range open {
		if _, found := k.send(r, time.Second); found != Ran {
			t.Errorf("the repeat of open request %d gives %d", i, found)
		}
	}
}

// Begin says of no open request that it is over. A request that never ends holds up only its own
// series, which ends at some length.
func TestSeries(t *testing.T) {
	var s Session
	first, _ := s.Begin()
	name, oldest := numberOf(first)
	for range 3 * maxSessionSpan {
		id, over := s.Begin()
		if series, _ := numberOf(id); series == name && over > oldest {
			t.Fatalf("all requests below %d are said to be over, but %d is open", over, oldest)
		}
		s.End(id)
	}
	if series, _ := numberOf(first); series == s.name {
		t.Errorf("a series goes on although its first request has been open for %d others", 3*maxSessionSpan)
	}
	s.End(first)
	id, over := s.Begin()
	if _, number := numberOf(id); number != over {
		t.Errorf("%d requests have ended, but only those below %d are over", number-1, over)
	}
}

func TestEndIgnoresEndedRequestsAndOtherSessions(t *testing.T) {
	var s, other Session
	ended := numbered(&s)
	s.End(ended.RequestID)
	numbered(&s)
	numbered(&other)
	s.End(ended.RequestID)
	s.End(numbered(&other).RequestID) // it has the number of the open request
	if got := numbered(&s).AckedSeq; got != 2 {
		t.Errorf("got the acknowledged sequence number %d, want 2", got)
	}
}

// Only an ID from a Session has a sequence number, whatever the bytes of another one are.
func TestSessionAcknowledgesNoOtherID(t *testing.T) {
	k := newKeeper(t, 8)
	var s Session
	send := func() {
		r := numbered(&s)
		k.send(r, 0)
		s.End(r.RequestID)
	}
	id, _ := s.Begin()
	s.End(id)
	send()
	k.is("first", id, 0, New)
	send()
	k.is("repeat", id, time.Second, Ran)
}
