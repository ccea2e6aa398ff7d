package membership_test

import (
	"fmt"
	"slices"
	"testing"

	"chainmail/coordinator/membership"
	"chainmail/internal/upgrade"
	"chainmail/ring"
)

// steered is a cluster of the members a to d, which has the type t.
type steered struct {
	t *testing.T
	p membership.Placement
}

func newSteered(t *testing.T, version int) *steered {
	s := &steered{t: t}
	s.apply(membership.CodeOK, membership.Command{Init: &membership.Init{ClusterID: "c1",
		Ring: ring.Params{Hash: ring.HashV1, VNodes: 4}, Replicas: 3, ClusterVersion: version}})
	for _, id := range []string{"a", "b", "c", "d"} {
		s.register(id, 1)
	}
	s.change(membership.ChangeCommand{Add: []string{"a", "b", "c", "d"}})
	return s
}

func (s *steered) apply(want membership.Code, c membership.Command) {
	s.t.Helper()
	var r membership.Result
	if s.p, r = step(s.t, s.p, c); r.Code != want {
		s.t.Fatalf("got %s (%s), want %s", r.Code, r.Text, want)
	}
}

// register starts a member whose configuration has the weight 1.
func (s *steered) register(id string, incarnation uint64) {
	s.t.Helper()
	old, _ := s.p.Member(id)
	m := membership.Member{ID: id, Incarnation: incarnation, Start: old.Start + 1, Address: id + ":1", Weight: 1}
	s.apply(membership.CodeOK, membership.Command{Register: &membership.Register{Member: m, Starts: []uint64{old.Start},
		Types: []membership.Type{{Name: "pin", Replicas: membership.Pinned}, {Name: "t"}}}})
}

func (s *steered) change(c membership.ChangeCommand) {
	s.t.Helper()
	s.apply(membership.CodeOK, membership.Command{Change: &c})
	s.p = driven(s.p)
}

// leave takes a member off the ring and off the list.
func (s *steered) leave(c membership.ChangeCommand) {
	s.t.Helper()
	s.change(c)
	depart := membership.Depart{Member: c.Remove[0], Incarnation: 1, Version: s.p.Version, Event: membership.EventDrained}
	s.apply(membership.CodeOK, membership.Command{Depart: &depart})
	s.apply(membership.CodeOK, membership.Command{Unregister: &membership.Unregister{Member: c.Remove[0], Incarnation: 1}})
}

func (s *steered) steer(want membership.Code, c membership.Steer) {
	s.t.Helper()
	s.apply(want, membership.Command{Steer: &c})
}

func (s *steered) prefer(want membership.Code, key, member string) {
	s.t.Helper()
	s.steer(want, membership.Steer{Prefer: new(membership.NewPreference("t", key, member))})
}

// locate returns the replicas and the owner of a key of the type t.
func (s *steered) locate(key string) (set []string, owner string) {
	layout, _ := s.p.Layout()
	token := ring.KeyToken(ring.HashV1, "t", key)
	set = layout.Replicas(token, 3)
	return set, s.p.OwnerAt(token, "t", set)
}

func (s *steered) expectOwner(when, want string) {
	s.t.Helper()
	if set, got := s.locate("k"); got != want {
		s.t.Errorf("%s: got the owner %s of %v, want %s", when, got, set, want)
	}
}

func TestSteeringOrdersTheReplicas(t *testing.T) {
	s := newSteered(t, upgrade.Steering)
	set, _ := s.locate("k")
	version := s.p.Version
	s.steer(membership.CodeOK, membership.Steer{Cordon: set[0]})
	s.expectOwner("first cordoned", set[1])
	s.prefer(membership.CodeOK, "k", set[2])
	s.expectOwner("last preferred", set[2])
	s.steer(membership.CodeOK, membership.Steer{Cordon: set[2]})
	s.expectOwner("preferred and cordoned", set[1])
	s.apply(membership.CodeOK, membership.Command{Phase: &membership.PhaseCommand{Member: set[1], Incarnation: 1, Start: 1, Phase: membership.Stopping}})
	s.expectOwner("only cordoned members serve", set[0])
	s.steer(membership.CodeOK, membership.Steer{Uncordon: set[2]})
	s.apply(membership.CodeOK, membership.Command{Mark: &membership.Mark{Member: set[2], Incarnation: 1, Down: true}})
	s.expectOwner("preferred and down", set[0])
	if s.p.Version != version {
		t.Errorf("got version %d, want %d: no quorum has changed", s.p.Version, version)
	}
}

func TestSteeringRefusesMistakes(t *testing.T) {
	s := newSteered(t, upgrade.Steering)
	s.steer(membership.CodeUnknownMember, membership.Steer{Cordon: "x"})
	s.steer(membership.CodeUnknownMember, membership.Steer{Uncordon: "x"})
	s.steer(membership.CodeUnchanged, membership.Steer{Uncordon: "a"})
	s.steer(membership.CodeInvalid, membership.Steer{})
	s.steer(membership.CodeInvalid, membership.Steer{Prefer: new(membership.NewPreference("other", "k", "a"))})
	s.steer(membership.CodeInvalid, membership.Steer{Prefer: new(membership.NewPreference("pin", "k@a", "a"))})
	set, _ := s.locate("k")
	for _, id := range []string{"a", "b", "c", "d", "x"} {
		if !slices.Contains(set, id) {
			s.prefer(membership.CodeInvalid, "k", id)
		}
	}
	for i := range membership.MaxPreferences {
		set, _ := s.locate(fmt.Sprint(i))
		s.p, _ = membership.Apply(s.p, membership.Command{Steer: &membership.Steer{Prefer: new(membership.NewPreference("t", fmt.Sprint(i), set[1]))}})
	}
	s.prefer(membership.CodeInvalid, "k", set[1])
	s.prefer(membership.CodeOK, "0", "")
	s.prefer(membership.CodeOK, "k", set[1])
	if len(s.p.Settings) > 64 {
		t.Errorf("got %d settings in the placement, want at most 64", len(s.p.Settings))
	}
	for _, w := range [][]membership.Weight{{{Member: "a"}}, {{Member: "a", Weight: 65}}, {{Member: "x", Weight: 2}},
		{{Member: "a", Weight: 2}, {Member: "a", Weight: 3}}} {
		s.apply(membership.CodeInvalid, membership.Command{Change: &membership.ChangeCommand{Weights: w}})
	}

	old := newSteered(t, upgrade.Steering-1)
	old.steer(membership.CodeVersion, membership.Steer{Cordon: "a"})
	c := membership.ChangeCommand{Weights: []membership.Weight{{Member: "a", Weight: 2}}}
	if _, _, r := membership.Preview(&old.p, c); r.Code != membership.CodeVersion {
		t.Errorf("plan of a weight before the upgrade: got %s, want %s", r.Code, membership.CodeVersion)
	}
}

// A cordon and a weight last while their member is away. They end when it is removed.
func TestCordonAndWeightLastUntilRemoval(t *testing.T) {
	for _, untilRestart := range []bool{true, false} {
		s := newSteered(t, upgrade.Steering)
		s.steer(membership.CodeOK, membership.Steer{Cordon: "d"})
		s.change(membership.ChangeCommand{Weights: []membership.Weight{{Member: "d", Weight: 3}}})
		s.register("d", 1)
		if m, _ := s.p.Member("d"); m.Weight != 3 || s.p.Base[3].Weight != 3 || !s.p.IsCordoned("d") {
			t.Errorf("after a restart: got %+v on the ring %v, want the weight 3 and a cordon", m, s.p.Base)
		}
		s.leave(membership.ChangeCommand{Remove: []string{"d"}, UntilRestart: untilRestart})
		s.register("d", 2)
		if m, _ := s.p.Member("d"); (m.Weight == 3) != untilRestart || s.p.IsCordoned("d") != untilRestart {
			t.Errorf("until restart %t: got the weight %d, cordoned %t", untilRestart, m.Weight, s.p.IsCordoned("d"))
		}
	}
}

func TestAbortRestoresTheWeight(t *testing.T) {
	s := newSteered(t, upgrade.Steering)
	s.apply(membership.CodeOK, membership.Command{Change: &membership.ChangeCommand{Weights: []membership.Weight{{Member: "a", Weight: 2}}}})
	first := s.p.Running.ID
	s.apply(membership.CodeOK, membership.Command{Change: &membership.ChangeCommand{Retarget: true, Weights: []membership.Weight{{Member: "b", Weight: 2}}}})
	if got := fmt.Sprint(membership.Steps(&s.p), s.p.Changes()[0].Weights); got != "[weight a=2 weight b=2] [a=2 b=2]" {
		t.Errorf("after a retarget: got the steps and weights %s, want both weights", got)
	}
	s.apply(membership.CodeOK, membership.Command{Abort: &membership.ChangeRef{}})
	if goal, _ := s.p.Goal(first); goal.Outcome != membership.Aborted || s.p.Members[0].Weight != 1 || s.p.Members[1].Weight != 1 {
		t.Errorf("after the abort: got %+v and %+v, want an aborted goal and the weights 1", goal, s.p.Members)
	}
}

func TestLeadersMovesYieldToOperators(t *testing.T) {
	s := newSteered(t, upgrade.Steering)
	set, _ := s.locate("k")
	move := func(want membership.Code, revision uint64, key string) {
		t.Helper()
		x := membership.NewPreference("t", key, set[1])
		x.Why = "it is hot"
		s.steer(want, membership.Steer{Balance: &membership.Balance{Revision: revision, Moves: []membership.Preference{x}}})
	}
	move(membership.CodeOK, 0, "k")
	s.expectOwner("moved", set[1])
	planned := s.p.Steering.Revision
	s.prefer(membership.CodeOK, "k", set[2])
	move(membership.CodeStale, planned, "other")
	move(membership.CodeStale, s.p.Steering.Revision, "k")
	s.steer(membership.CodeOK, membership.Steer{DisableBalancer: true})
	move(membership.CodeStale, s.p.Steering.Revision, "other")
	s.steer(membership.CodeOK, membership.Steer{EnableBalancer: true})
	s.apply(membership.CodeOK, membership.Command{Change: &membership.ChangeCommand{Weights: []membership.Weight{{Member: "a", Weight: 2}}}})
	move(membership.CodeStale, s.p.Steering.Revision, "other")
	s.apply(membership.CodeOK, membership.Command{Abort: &membership.ChangeRef{}})

	for round := range 3 {
		b := membership.Balance{Revision: s.p.Steering.Revision}
		for i := range 128 {
			b.Moves = append(b.Moves, membership.Preference{Token: ring.Token(128*round + i), Member: "a", Why: "it is hot"})
		}
		s.steer(membership.CodeOK, membership.Steer{Balance: &b})
	}
	if all := s.p.Steering.Preferences; len(all) != 257 || all[0].Token != 128 {
		t.Errorf("got %d preferences from token %d on, want the leader's newest 256 and the operator's", len(all), all[0].Token)
	}
	s.expectOwner("named", set[2])
}
