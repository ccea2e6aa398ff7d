package membership

import (
	"slices"
	"testing"

	"chainmail/admin"
	"chainmail/ring"
)

// These tests begin with placements that take many commands to reach.

func ringOf(ids string) (out []ring.Member) {
	for _, id := range ids {
		out = append(out, ring.Member{ID: string(id), Weight: 1})
	}
	return out
}

// inStep returns a placement in the switch stage with three replicas. Its members a to e are durable,
// and have the incarnation 1.
func inStep(base, next string) *draft {
	p := Placement{Version: 5, Revision: 5, Stage: StageSwitch, Base: ringOf(base), Next: ringOf(next), Target: ringOf(next),
		Ring: ring.Params{Hash: ring.HashV1, VNodes: 8}, Replicas: map[string]int{"": 3}}
	for _, m := range ringOf("abcde") {
		p.Members = append(p.Members, Member{ID: m.ID, Address: m.ID, Weight: 1, Incarnation: 1, Durable: true})
	}
	return &draft{p, &p}
}

func (p *draft) named(id rune) *Member { return &p.Members[id-'a'] }

// withNewStore returns the registration of a member with the incarnation 2.
func withNewStore(id string, sources ...string) Register {
	return Register{Member: Member{ID: id, Address: id, Weight: 1, Incarnation: 2}, Seen: 1, Sources: sources}
}

func TestVerdictAfterDepartureOrReplacement(t *testing.T) {
	left := func(cause Cause) Placement {
		return Placement{Revision: 9, Departed: []Departure{{Member: "a", Incarnation: 1, Start: 7, Cause: cause}}}
	}
	replaced := Placement{Revision: 9, Members: []Member{{ID: "a", Incarnation: 2, Start: 7}}}
	recovered := Placement{Recovered: &Recovery{Forgot: []admin.Gap{{After: 5, Before: 100}}}}
	for _, c := range []struct {
		name string
		p    Placement
		x    Process
		want Verdict
	}{
		{"left on request", left(CauseRequested), Process{Incarnation: 1, Start: 7}, HasLeft},
		{"left at its shutdown", left(CauseShutdown), Process{Incarnation: 1, Start: 7}, HasLeft},
		{"removed while down", left(CauseDown), Process{Incarnation: 1, Start: 7}, Removed},
		{"started again after it left", left(CauseRequested), Process{Incarnation: 1, Start: 8, Starts: []uint64{7}}, Removed},
		{"another store has left", left(CauseRequested), Process{Incarnation: 3, Start: 8, ListedAt: 4}, Removed},
		{"another store runs", replaced, Process{Incarnation: 1, Start: 8, ListedAt: 4}, Replaced},
		{"listed after this placement", replaced, Process{Incarnation: 2, Start: 8, ListedAt: 10}, MayRun},
		{"removed by a log that is replaced", left(CauseDown), Process{Incarnation: 1, Start: 7, ListedAt: Beyond(9)}, MayRun},
		{"ahead of a recovered log", recovered, Process{Incarnation: 1, Version: 6}, Removed},
	} {
		c.x.ID = "a"
		if got := c.p.Verdict(c.x); got != c.want {
			t.Errorf("%s: got %d, want %d", c.name, got, c.want)
		}
	}
}

func TestStepWaitsForAllButVacantMembers(t *testing.T) {
	vacate := func(m *Member) { m.Incarnation, m.Refilling = 0, true }
	for _, c := range []struct {
		name      string
		change    func(*draft)
		filled    string
		wantWaits bool
	}{
		{"the joiner was declared lost", func(p *draft) { p.named('c').Incarnation = 0 }, "ab", true},
		{"two of three are vacant", func(p *draft) {
			vacate(p.named('a'))
			vacate(p.named('b'))
		}, "c", false},
		{"there is no ring", func(p *draft) { p.Ring.Hash = 99 }, "abc", true},
	} {
		p := inStep("ab", "abc")
		c.change(p)
		for _, id := range c.filled {
			p.Reports = append(p.Reports, Report{Member: string(id), Incarnation: 1, What: Filled})
		}
		if got := Waiting(&p.Placement); (len(got) > 0) != c.wantWaits {
			t.Errorf("%s: got the waiters %v, want some: %t", c.name, got, c.wantWaits)
		}
	}
}

// The loss of a is declared while another member is down too.
func TestLossMustNameAllMissingMembersWithRanges(t *testing.T) {
	for _, c := range []struct {
		name       string
		base, next string
		isGivenUp  bool
		want       Code
	}{
		{"leaving", "abcd", "abc", false, CodeInvalid},
		{"joining", "abc", "abcd", false, CodeInvalid},
		{"lost before", "abcd", "abc", true, CodeOK},
		{"standby", "abc", "abce", false, CodeOK},
	} {
		p := inStep(c.base, c.next)
		p.named('a').Down = true
		p.named('d').Down = true
		p.named('d').GivenUp = c.isGivenUp
		if got := p.declareLost(DeclareLost{Bans: []Ban{{Member: "a", Incarnation: 1}}}); got.Code != c.want {
			t.Errorf("d is %s: got %+v, want %s", c.name, got, c.want)
		}
	}
}

// Keys are filled from fewer sources than a quorum while one of their replicas is given up.
func TestNewStoreIsGivenUpOnlyUntilADeclaredLossIsRefilled(t *testing.T) {
	for _, c := range []struct {
		id               rune
		wasGivenUp, want bool
	}{{'a', false, false}, {'a', true, true}, {'d', true, false}} {
		p := inStep("abc", "abcd")
		p.named(c.id).GivenUp = c.wasGivenUp
		r := p.register(withNewStore(string(c.id), "b", "c"))
		if got := p.named(c.id).GivenUp; r.Code != CodeOK || got != c.want {
			t.Errorf("%c, given up %t: got %+v and given up %t, want %t", c.id, c.wasGivenUp, r, got, c.want)
		}
	}
}

func TestNewStoreOfMemberWithKeptKeysRaisesTheVersion(t *testing.T) {
	p := inStep("abc", "abcd")
	p.Kept = []Kept{{Member: "e", Ring: ringOf("abce")}}
	p.named('e').Durable = false
	if r := p.register(withNewStore("e")); r.Code != CodeOK || p.Version != 6 {
		t.Errorf("got %+v and version %d, want version 6", r, p.Version)
	}
}

func TestRegistrationKeepsOtherDepartures(t *testing.T) {
	p := inStep("abc", "abcd")
	p.Departed = []Departure{{Member: "x", Incarnation: 1}, {Member: "y", Incarnation: 1}}
	want := []Departure{p.Departed[1]}
	if r := p.register(withNewStore("x")); r.Code != CodeOK || !slices.Equal(p.Departed, want) {
		t.Errorf("got %+v and the departures %v, want %v", r, p.Departed, want)
	}
}

func TestStoreIsNeededUnlessOthersHaveAllItsKeys(t *testing.T) {
	pin := func(id string) func(*draft) {
		return func(p *draft) { p.Pins = []Pin{{Member: id, Type: "t", Keys: 1}} }
	}
	for _, c := range []struct {
		name     string
		change   func(*draft)
		register Register
		want     bool
	}{
		{"it is its own source", func(*draft) {}, withNewStore("a", "a", "b"), true},
		{"it was given up", func(p *draft) { p.named('a').GivenUp = true }, withNewStore("a"), false},
		{"it has no ranges", func(*draft) {}, withNewStore("e"), false},
		{"it keeps keys", func(p *draft) { p.Kept = []Kept{{Member: "e", Ring: ringOf("abce")}} }, withNewStore("e"), true},
		{"another member has pinned keys", pin("b"), withNewStore("a", "b", "c"), false},
		{"it has left with its pinned keys", pin("e"), withNewStore("e"), false},
		{"there is no ring", func(p *draft) { p.Ring.Hash = 99 }, withNewStore("a", "b", "c"), true},
	} {
		p := inStep("abc", "abcd")
		c.change(p)
		if why := p.whyStoreIsNeeded(c.register); (why != "") != c.want {
			t.Errorf("%s: got the reason %q, want one: %t", c.name, why, c.want)
		}
	}
}
