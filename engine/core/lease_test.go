package core

import (
	"slices"
	"testing"
	"time"

	"chainmail/engine/protocol"
)

// localScene is a scene in which member a owns a key that gets local reads.
type localScene struct {
	*scene
	key     protocol.Key
	calls   uint64
	reloads bool // the latest Execute.First
	codes   []protocol.Code
}

func newLocalScene() *localScene {
	s := &localScene{scene: newScene(3, func(string) *contents { return nil })}
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *protocol.Execute:
			s.reloads = x.First
			done := &protocol.Executed{Activation: x.Activation, Seq: x.Seq}
			switch x.Method {
			case "set":
				done.Changes = []protocol.Change{{Name: "v", Data: []byte("x")}}
			case "set too much":
				done.Changes = []protocol.Change{{Name: "v", Data: make([]byte, protocol.DefaultState+1)}}
			}
			s.step(id, s.now, done)
		case *Reply:
			s.codes = append(s.codes, x.Result.Code)
		}
	}
	s.run(100*ms, map[protocol.Time]*protocol.Placement{0: s.at(1, "")})
	for s.key = (protocol.Key{Type: "loc", Name: "k"}); s.cores["a"].Explain(s.key).Owner != "a"; {
		s.key.Name += "k"
	}
	return s
}

// at returns a placement of all three members, in which the given member's mark has just changed.
func (s *localScene) at(revision uint64, marked string) *protocol.Placement {
	v := s.placement(revision, 1, 0, protocol.Stable, "abc", "abc", "", map[string]int{"": 3})
	for i := range v.Members {
		if v.Members[i].ID == marked {
			v.Members[i].Marked = revision
		}
	}
	return v
}

// ask calls the key at member a. It returns how many replicas were asked to confirm a's epoch.
func (s *localScene) ask(method string) (confirms int) {
	s.calls++
	s.step("a", s.now, &Call{ID: s.calls, Request: protocol.Request{Key: s.key, Method: method, ReadLocal: method == "get"},
		Deadline: s.now + 5000*ms})
	for len(s.queue) > 0 {
		m := s.queue[0]
		s.queue = s.queue[1:]
		if _, ok := m.Body.(*protocol.Confirm); ok {
			confirms++
		}
		s.step(m.To, s.now, &Recv{m})
	}
	return confirms
}

// TestLocalReadsEnd checks an owner that was marked down and up again without hearing of it. The
// marks in a later placement tell the owner. It must then ask its replicas before it answers local
// reads again. Without any news, it must ask them again after LocalFor.
func TestLocalReadsEnd(t *testing.T) {
	s := newLocalScene()
	s.ask("set")
	if n := s.ask("get"); n > 0 {
		t.Fatalf("a local read after a write asks %d replicas", n)
	}
	s.now += 100 * ms
	for _, id := range s.ids {
		s.step(id, s.now, &PlacementChanged{Placement: s.at(4, "a")})
	}
	s.now += 10 * ms
	if n := s.ask("get"); n != 2 {
		t.Errorf("the first local read after the marks asks %d other replicas", n)
	}
	if n := s.ask("get"); n > 0 {
		t.Errorf("the next one asks %d replicas", n)
	}
	for end := s.now.Add(LocalFor + 100*time.Millisecond); s.now < end; s.now += 20 * ms {
		s.step("a", s.now, &Tick{})
	}
	if n := s.ask("get"); n != 2 {
		t.Errorf("a local read after %v asks %d replicas", LocalFor, n)
	}
	if slices.ContainsFunc(s.codes, func(c protocol.Code) bool { return c != protocol.CodeOK }) {
		t.Errorf("answers: %v", s.codes)
	}
}

// TestNoLocalReadsOfRefusedChanges has a handler whose changes are refused. They stay in the
// runner's state until its next message, so the runner must not answer reads from that state.
func TestNoLocalReadsOfRefusedChanges(t *testing.T) {
	s := newLocalScene()
	s.ask("set")
	s.ask("set too much")
	s.ask("get")
	if !s.reloads || !slices.Equal(s.codes, []protocol.Code{protocol.CodeOK, protocol.CodeRejected, protocol.CodeOK}) {
		t.Errorf("the read reloads the state: %t; answers: %v", s.reloads, s.codes)
	}
	s.ask("set")
	if s.ask("get") > 0 {
		t.Error("local reads do not begin again with the next write")
	}
}
