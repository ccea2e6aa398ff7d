package core

import (
	"fmt"
	"testing"

	"chainmail/engine/protocol"
)

// reachScene returns a scene of five members, a key, and the three members that are the key's
// replicas.
func reachScene(t *testing.T) (s *scene, k protocol.Key, set []string) {
	t.Helper()
	s = newScene(5, func(string) *contents { return nil })
	s.run(20*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 1, 1, protocol.Stable, "abcde", "abcde", "",
		map[string]int{"": 3})})
	k = protocol.Key{Type: "t", Name: "k"}
	set = s.cores["a"].Explain(k).Base
	return s, k, set
}

func (s *scene) know(r Reach, ids ...string) {
	for _, id := range ids {
		s.step(id, s.now, &ReachChanged{Reach: r})
	}
}

// TestOwnerByConnections checks that a key is owned by its first replica that reaches a majority of
// the others. A replica that is away owns the key only if no other replica can.
func TestOwnerByConnections(t *testing.T) {
	s, k, set := reachScene(t)
	x, y, z := set[0], set[1], set[2]
	var rest []string
	for _, id := range s.ids {
		if id != x && id != y && id != z {
			rest = append(rest, id)
		}
	}
	all := func(id string) (out [][2]string) {
		for _, o := range s.ids {
			if o != id {
				out = append(out, [2]string{id, o})
			}
		}
		return out
	}
	for _, c := range []struct {
		what string
		r    Reach
		want string
	}{
		{"all is well", Reach{}, x},
		{"one connection is broken", Reach{Unreachable: [][2]string{{x, y}}}, x},
		{"the first reaches no other replica", Reach{Unreachable: [][2]string{{y, x}, {x, z}}}, y},
		{"the first is gone", Reach{Unreachable: all(x)}, y},
		{"two are gone", Reach{Unreachable: append(all(x), all(y)...)}, z},
		{"the first is away", Reach{Yielding: []string{x}}, y},
		{"all are away", Reach{Yielding: set}, x},
		{"the others are away and the first is gone", Reach{Unreachable: all(x), Yielding: []string{y, z}}, y},
	} {
		s.know(c.r, s.ids...)
		for _, id := range rest {
			if got := s.cores[id].Explain(k).Owner; got != c.want {
				t.Errorf("%s: %s takes %s for the owner, not %s", c.what, id, got, c.want)
			}
		}
	}
}

// TestWayAround has a caller at a member that does not reach the owner. Another member must pass
// the message on, once, and the caller must get its answer.
func TestWayAround(t *testing.T) {
	s, k, set := reachScene(t)
	x, y := set[0], set[1]
	asks, replies := []string{}, 0
	s.on = func(id string, e Effect) {
		switch e := e.(type) {
		case *Send:
			if a, ok := e.Msg.Body.(*protocol.Ask); ok {
				asks = append(asks, fmt.Sprint(e.Msg.From, e.Msg.To, a.Pass))
			}
		case *protocol.Execute:
			s.step(id, s.now, &protocol.Executed{Activation: e.Activation, Seq: e.Seq, Body: []byte("done")})
		case *Reply:
			replies++
			if e.Result.Code != protocol.CodeOK || string(e.Result.Body) != "done" {
				t.Errorf("the answer is %+v", e.Result)
			}
		}
	}
	cut := func(m protocol.Message) bool { return m.From == x && m.To == y || m.From == y && m.To == x }
	s.drop = cut
	s.know(Reach{Unreachable: [][2]string{{x, y}}}, s.ids...)
	s.step(y, s.now, &Call{ID: 1, Request: protocol.Request{Key: k, Method: "m"}, Deadline: s.now + 5000*ms})
	s.run(s.now+200*ms, nil)
	if want := []string{fmt.Sprint(y, set[2], true), fmt.Sprint(set[2], x, false)}; fmt.Sprint(asks) != fmt.Sprint(want) || replies != 1 {
		t.Errorf("%d answers; the message went %v, want %v", replies, asks, want)
	}
	if n := len(s.cores[set[2]].router.relays.open); n > 0 {
		t.Errorf("%d messages are still noted as passed on", n)
	}
}

// A request that has lacked its quorum for long is resent soon after a replica has returned.
func TestReturningReplicaEndsTheBackoff(t *testing.T) {
	s := stableSolo(t, "a")
	s.step(&ReachChanged{Reach{Unreachable: [][2]string{{"a", "b"}, {"a", "c"}, {"b", "c"}}}})
	s.ask("set")
	s.pass(2000 * ms)
	s.step(&ReachChanged{Reach{Yielding: []string{"b", "c"}}})
	take[*protocol.Prepare](s)
	s.pass(maxResendDelay / 2)
	if got := len(takeTo[*protocol.Prepare](s, "b")); got < 2 {
		t.Errorf("got %d Prepares, want at least 2", got)
	}
}
