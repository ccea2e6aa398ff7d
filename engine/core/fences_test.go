package core

import (
	"fmt"
	"slices"
	"testing"

	"chainmail/engine/protocol"
)

// hasAgreed reports whether the member has answered a request of an owner, or an offer, with CodeOK.
func (s *solo) hasAgreed() bool {
	return slices.ContainsFunc(take[protocol.Body](s), func(b protocol.Body) bool {
		switch b := b.(type) {
		case *protocol.Promise:
			return b.Code == protocol.CodeOK
		case *protocol.Accepted:
			return b.Code == protocol.CodeOK
		case *protocol.Confirmed:
			return b.Code == protocol.CodeOK
		case *protocol.Offered:
			return b.Answers[0].Code == protocol.CodeOK
		}
		return false
	})
}

func TestReplicaStoresAndAgreesOnlyIfItMay(t *testing.T) {
	key := newSolo(t, "a").key
	sent := whole(key, metaOfB(5, 1))
	requests := []protocol.Body{
		&protocol.Prepare{Key: key, Epoch: epochOfB(5)},
		&protocol.Confirm{Key: key, Epoch: epochOfB(5)},
		&protocol.Accept{Key: key, Stamp: sent.Meta.Stamp, Full: true, Pages: sent.Pages},
		&protocol.Offer{Entries: []protocol.SentCopy{sent}},
	}
	for _, c := range []struct {
		name    string
		prepare func(*solo)
		version uint64 // of the request
		want    bool
	}{
		{"ready", func(*solo) {}, 5, true},
		{"leaves in this step", func(s *solo) { s.adopt(s.next(protocol.Switch, "abc", "bc")) }, 6, true},
		{"sender is behind", (*solo).skipVersion, 5, false},
		{"refilling", func(s *solo) { s.startRefill("a") }, 5, false},
		{"declared lost", func(s *solo) { s.edit(func(v *protocol.Placement) { v.Members[0].Incarnation = 0 }) }, 5, false},
		{"sender is not listed", func(s *solo) {
			s.edit(func(v *protocol.Placement) { v.Members = slices.Delete(v.Members, 1, 2) })
		}, 5, false},
		{"disk is full", func(s *solo) { s.fillDisk("a") }, 5, false},
		{"higher promise, above that for collected keys", func(s *solo) {
			s.copies.raiseCollected(epochOfB(2))
			s.copies.promise(s.copies.slot(key), epochOfB(6))
		}, 5, false},
		{"higher floor, and then a lower one", func(s *solo) {
			s.copies.raiseFloor(epochOfB(6))
			s.copies.raiseFloor(epochOfB(2))
		}, 5, false},
	} {
		for _, request := range requests {
			s := stableSolo(t, "a")
			c.prepare(s)
			before := s.meta()
			s.hearAt(c.version, "b", request)
			if agreed, changed := s.hasAgreed(), s.meta() != before; agreed != c.want || changed != c.want {
				t.Errorf("%s, %T: got agreement %t and a change %t, want %t", c.name, request, agreed, changed, c.want)
			}
		}
	}
}

func TestLateWholeStateDoesNotReplaceNewerOne(t *testing.T) {
	s := stableSolo(t, "a")
	s.hold(stored(s.key, metaOfB(5, 2)))
	late := whole(s.key, metaOfB(5, 1))
	s.hear("b", &protocol.Accept{Key: s.key, Stamp: late.Meta.Stamp, Full: true, Pages: late.Pages})
	if got, want := s.meta(), metaOfB(5, 2); got != want {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestFenceRisesWithEachChangeOfQuorums(t *testing.T) {
	for _, c := range []struct {
		name string
		next func(*protocol.Placement)
		want bool
	}{
		{"nothing else", func(*protocol.Placement) {}, false},
		{"new incarnation of a standby", func(v *protocol.Placement) { v.Members[4].Incarnation++ }, false},
		{"new incarnation in S'", func(v *protocol.Placement) { v.Members[3].Incarnation++ }, true},
		{"end of the step", func(v *protocol.Placement) { v.Stage, v.Base = protocol.Stable, v.Next }, true},
		{"skipped version", func(v *protocol.Placement) { v.Version++ }, true},
		{"replica count", func(v *protocol.Placement) { v.Replicas = map[string]int{"": 2} }, true},
		{"types", func(v *protocol.Placement) { v.Types = []protocol.TypeSet{{ID: 1}} }, true},
	} {
		s := newSolo(t, "a")
		s.adopt(s.next(protocol.Switch, "abc", "abcd"))
		s.edit(func(v *protocol.Placement) {
			v.Version++
			c.next(v)
		})
		s.hearAt(5, "b", &protocol.Confirm{Key: s.key, Epoch: epochOfB(5)})
		if got := last[*protocol.Confirmed](s).Code; (got == protocol.CodeStale) != c.want {
			t.Errorf("%s: got %s for a request of the version before, want it to be stale: %t", c.name, got, c.want)
		}
	}
}

func TestOutdatedOrInvalidPlacementIsIgnored(t *testing.T) {
	for name, change := range map[string]func(*protocol.Placement){
		"lower revision": func(v *protocol.Placement) { v.Revision -= 2 },
		"lower version":  func(v *protocol.Placement) { v.Version-- },
		"no ring":        func(v *protocol.Placement) { v.Version, v.Ring.Hash = 6, 99 },
	} {
		s := stableSolo(t, "a")
		want := s.Placement()
		s.edit(change)
		if got := s.Placement(); got != want {
			t.Errorf("%s: got %s, want %s", name, got, want)
		}
	}
}

func TestMemberWithoutPlacementAgreesToNothing(t *testing.T) {
	s := newSolo(t, "a")
	for _, b := range []protocol.Body{&protocol.Answer{ID: 1}, &protocol.Promise{Op: 1},
		&protocol.Prepare{Key: s.key, Epoch: epochOfB(5)}} {
		s.hearAt(5, "b", b)
		if s.hasAgreed() {
			t.Errorf("got agreement after %T, want none", b)
		}
	}
}

// There are more locations than the cache has entries, so some of them share one.
func TestInternKeepsLocationsApart(t *testing.T) {
	for name, vary := range map[string]func(p *location, i int){
		"fence":  func(p *location, i int) { p.fence = uint64(i) },
		"stays":  func(p *location, i int) { p.staysHere = i%2 == 0 },
		"s":      func(p *location, i int) { p.base = []string{fmt.Sprint(i)} },
		"coming": func(p *location, i int) { p.next = []string{fmt.Sprint(i)} },
	} {
		c := stableSolo(t, "a").cluster
		for i := range recentPlaces + 1 {
			want := location{gen: c.gen}
			vary(&want, i)
			got := c.intern(want)
			hasSameSets := slices.Equal(got.base, want.base) && slices.Equal(got.next, want.next)
			if got.fence != want.fence || got.staysHere != want.staysHere || !hasSameSets {
				t.Fatalf("%s: got %+v, want %+v", name, *got, want)
			}
		}
	}
}
