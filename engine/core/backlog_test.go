package core

import "testing"

// TestBacklogNeedsOneState has a replica miss one commit, and then take a thousand later ones
// together. It refuses them all, but needs the whole state only once. If that is lost, it comes again.
func TestBacklogNeedsOneState(t *testing.T) {
	for lost := range 2 {
		s, call := forgetScene()
		k := Key{"t", "k"} // c owns it
		call(k, "set")
		var backlog []Message
		s.drop = func(m Message) bool {
			if m.To == "b" {
				backlog = append(backlog, m)
			}
			return m.To == "b"
		}
		for range 1000 {
			call(k, "set")
		}
		states := 0
		s.queue, s.drop = backlog[1:len(backlog)-1], func(m Message) bool {
			a, ok := m.Body.(*Accept)
			if !ok || !a.Full {
				return false
			}
			states++
			return states <= lost
		}
		s.pass(2000 * ms)
		if has, want := s.cores["b"].Explain(k).Copy, s.cores["a"].Explain(k).Copy; has != want || states != 1+lost {
			t.Errorf("b has %v after %d states, want %v after %d", has, states, want, 1+lost)
		}
	}
}

// TestCollectorFindsRoom checks that announcements do not keep out the messages that end them.
func TestCollectorFindsRoom(t *testing.T) {
	message := func(method string) *held { return &held{Request: &Request{Key: Key{FeedType, "t/1"}, Method: method}} }
	a := &activation{work: &work{mailbox: []*held{message("@due")}}}
	for method, want := range map[string]bool{"@due": true, WorkMethod: false, DoneMethod: false} {
		if got := a.crowded(message(method), 1); got != want {
			t.Errorf("%s is refused: %v, want %v", method, got, want)
		}
	}
}
