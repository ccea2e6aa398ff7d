package core

import (
	"testing"

	"chainmail/engine/protocol"
)

// TestFormerOwnerIsGone has the owner of a key stop before the next owner has asked it to release
// the key. The next owner must take the key as soon as it knows that the process has ended. It
// learns this from its connections, or the placement lists the member as down or as lost.
func TestFormerOwnerIsGone(t *testing.T) {
	const known, maximum = 40 * ms, 20 * ms // before Release is repeated; the scene ticks every 20 ms
	for _, how := range []string{"connections", "down", "lost"} {
		s, k, set := reachScene(t)
		former, next := set[0], set[1]
		answered := protocol.Time(0)
		s.on = func(id string, e Effect) {
			switch e := e.(type) {
			case *protocol.Execute:
				s.step(id, s.now, &protocol.Executed{Activation: e.Activation, Seq: e.Seq})
			case *Reply:
				answered = s.now
			}
		}
		placement := func(revision uint64, down string) *protocol.Placement {
			v := s.placement(revision, 1, 1, protocol.Stable, "abcde", "abcde", down, map[string]int{"": 3})
			for i := range v.Members {
				v.Members[i].Yields = v.Members[i].ID == former
			}
			return v
		}
		s.dead[former] = true
		s.step(next, 0, &PlacementChanged{Placement: placement(2, "")})
		s.step(next, 0, &Call{ID: 1, Request: protocol.Request{Key: k, Method: "m"}, Deadline: 5000 * ms})
		if x := s.cores[next].Explain(k); x.Owner != next || x.Activation != releasing.String() {
			t.Fatalf("%s, the next owner, has %+v", next, x)
		}
		then := map[protocol.Time]*protocol.Placement{0: placement(2, "")}
		switch how {
		case "down":
			then[known] = placement(3, former)
		case "lost":
			then[known] = placement(3, "")
			then[known].Find(former).Incarnation = 0
		}
		s.each = func() {
			if s.now == known && how == "connections" {
				var gone Reach
				for _, id := range s.ids {
					if id != former {
						gone.Unreachable = append(gone.Unreachable, [2]string{former, id})
					}
				}
				s.know(gone, s.ids...)
			}
		}
		s.run(2000*ms, then)
		if answered < known || answered > known+maximum {
			t.Errorf("%s: known at %v, and the call is answered at %v", how, known, answered)
		}
	}
}

// Released counts toward no quorum, so it is valid under other replica sets too.
func TestAnswerToReleaseOutlastsAChangeOfQuorums(t *testing.T) {
	s := stableSolo(t, "b")
	s.editMembers("a", func(m *protocol.MemberInfo) { m.Yields = true })
	s.ask("m")
	release := last[*protocol.Release](s)
	s.skipVersion()
	s.hear("a", &protocol.Released{Op: release.Op, Key: s.key})
	if got, want := s.Explain(s.key).Activation, preparing.String(); got != want {
		t.Errorf("got an activation that is %s, want %s", got, want)
	}
}
