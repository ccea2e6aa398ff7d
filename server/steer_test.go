package server

import (
	"fmt"
	"strings"
	"testing"
)

func TestSteerByHand(t *testing.T) {
	inScene(t, 3, func(t *testing.T, s *scene) {
		s.expect("cordon m9", exitFailed, `no member "m9"`)
		s.expect("cordon m1", exitOK, "cluster uncordon m1")
		s.expect("status", exitOK, "member m1 is cordoned")
		s.expect("members", exitOK, "cordoned")
		s.expect("owner set kv k m1", exitOK)
		s.expect("owner set kv k m9", exitFailed, "not a replica", "cluster ring locate")
		if s.Owner("kv", "k") == 1 {
			t.Error("the cordoned member owns its preferred key")
		}
		s.expect("uncordon m1", exitOK)
		if got, want := s.words("owner list"), "kv/k m1 m1"; !strings.Contains(got, want) {
			t.Errorf("got %q, want %q in it", got, want)
		}
		s.expect("owner unset kv k", exitOK, "the cluster chooses")
		s.expect("owner unset kv k", exitOK, "nothing has changed")
		s.expect("owner set kv "+strings.Repeat("a", 1025)+" m1", exitFailed, "1 to 1024 are allowed")
		s.expect("owner set kv "+strings.Repeat("a", 1024)+" m1", exitOK)
		listed := s.placement().Steering.Preferences[0].Key
		s.expect("owner set kv "+listed+" m2", exitOK)
		if got := s.words("owner list"); s.Owner("kv", strings.Repeat("a", 1024)) != 2 || strings.Count(got, "kv/"+listed) != 1 {
			t.Errorf("got %q, want the long key once, with the owner m2", got)
		}
		var out strings.Builder
		emptyMember := []string{"owner", "set", "kv", listed, "", "--http-addr", "inside://localhost"}
		if code := cliOver(s, &out, &out).run(t.Context(), emptyMember); code != exitUsage {
			t.Errorf("with an empty member, got the code %d and %q; want a usage error", code, &out)
		}
		s.expect("owner unset kv "+listed, exitOK, "the cluster chooses")
		if got := s.words("owner list"); strings.Contains(got, "kv/") {
			t.Errorf("got %q, want no key", got)
		}
		s.expect("events", exitOK, "member m1 is cordoned", "key kv/k runs on member m1, because an operator",
			"member m1 is no longer cordoned", "key kv/k no longer has a preferred owner")

		s.expect("balancer disable", exitOK)
		s.expect("status", exitOK, "disabled")
		s.expect("balancer enable", exitOK)

		s.expect("change plan --weight m1", exitUsage, "MEMBER=N")
		s.expect("change plan --weight m1=2", exitOK, "weight m1=2", "HOLDS")
		plan := s.file("plan.json", s.do("cluster change plan --weight m1=2 --format json"))
		s.expect(fmt.Sprint("change apply ", plan), exitOK, "m1=2")
		s.expect("change apply --members m0,m1,m2 --weight m1=2", exitOK, "nothing is left to change")
		if got, want := s.words("ring show"), "m1 2 512"; !strings.Contains(got, want) {
			t.Errorf("got %q, want %q in it", got, want)
		}
	})
}
