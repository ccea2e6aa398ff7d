package coordinator

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/ring"
)

// five is a placement with a, b, c and d on the ring and e as a standby.
func five(t *testing.T) (*membership.Placement, Status) {
	t.Helper()
	var p membership.Placement
	apply := func(c membership.Command) {
		t.Helper()
		var r membership.Result
		if p, r = membership.Apply(p, c); r.Code != membership.CodeOK {
			t.Fatalf("%+v", r)
		}
	}
	s := Status{LeaderID: "a"}
	apply(membership.Command{Init: &membership.Init{ClusterID: "c1", Ring: ring.Params{Hash: ring.HashV1, VNodes: 8}, Replicas: 3}})
	for _, id := range []string{"a", "b", "c", "d", "e"} {
		apply(membership.Command{Register: &membership.Register{Member: membership.Member{ID: id,
			Incarnation: 1, Address: addrOf(id), Weight: 1}}})
		s.Servers = append(s.Servers, Server{ID: id, Address: addrOf(id), Voter: id < "d", Leader: id == "a"})
	}
	apply(membership.Command{Change: &membership.ChangeCommand{Add: []string{"a", "b", "c", "d"}}})
	return &p, s
}

// A plan also tells what else keeps a change from beginning now. No caller can accept that.
func TestPlanChecks(t *testing.T) {
	t.Parallel()
	p, s := five(t)
	running, _ := membership.Apply(*p, membership.Command{Change: &membership.ChangeCommand{Add: []string{"e"}}})
	remove := membership.ChangeCommand{Remove: []string{"a"}, Accept: membership.WarningsExcept()}
	retarget := membership.ChangeCommand{Remove: []string{"e"}, Retarget: true}
	for _, x := range []struct {
		fails string
		p     *membership.Placement
		s     Status
		cmd   membership.ChangeCommand
	}{
		{"", p, s, membership.ChangeCommand{Add: []string{"e"}}},
		{"", &running, s, retarget},
		{"no-other-change", &running, s, remove},
		{"leader", p, Status{Servers: s.Servers}, remove},
	} {
		target, _, _ := membership.Preview(x.p, x.cmd)
		got := ""
		for _, check := range planChecks(x.p, x.s, x.cmd, target) {
			if check.Blocks() {
				got += check.Name
			}
		}
		if got != x.fails {
			t.Errorf("%+v: got the failed checks %q, want %q", x.cmd, got, x.fails)
		}
	}
}

func TestPlanSaysWhyThereIsNoSwap(t *testing.T) {
	t.Parallel()
	const (
		missed   = "e cannot inherit the tokens of a, so more copies move; a swap needs "
		fit      = "the same zone and weight"
		finalize = "cluster version 5 (cluster upgrade finalize)"
	)
	replace := membership.ChangeCommand{Add: []string{"e"}, Remove: []string{"a"}}
	for _, x := range []struct {
		version, weight, replicas int
		zone                      string
		cmd                       membership.ChangeCommand
		want                      string
	}{
		{5, 1, 3, "", replace, ""},
		{4, 1, 3, "", replace, missed + finalize},
		{5, 2, 3, "", replace, missed + fit},
		{5, 1, 3, "z", replace, missed + fit},
		{4, 2, 3, "", replace, missed + fit + " and " + finalize},
		{4, 2, 4, "", replace, ""}, // a holds every key, so a swap would save nothing
		{4, 1, 3, "", membership.ChangeCommand{Add: replace.Add}, ""},
		{4, 1, 3, "", membership.ChangeCommand{Remove: replace.Remove}, ""},
	} {
		p, s := five(t)
		p.ClusterVersion = x.version
		p.Replicas = map[string]int{"": x.replicas}
		p.Members[4].Weight = x.weight
		p.Members[4].Zone = x.zone
		target, _, _ := membership.Preview(p, x.cmd)
		got := ""
		for _, check := range planChecks(p, s, x.cmd, target) {
			if check.Name == "swap" && check.OK {
				got = check.Why
			}
		}
		if got != x.want {
			t.Errorf("%+v: got the note %q", x, got)
		}
	}
}

func TestCheckReceiver(t *testing.T) {
	t.Parallel()
	p, _ := five(t)
	small := admin.StoreStatus{FreeBytes: 5.5e9, ReserveBytes: 1e9}
	for name, x := range map[string]struct {
		id     string // a is on the ring, and e joins
		status admin.MemberStatus
		silent bool
		want   string
	}{
		"large disk": {id: "a", status: admin.MemberStatus{Store: admin.StoreStatus{FreeBytes: 6e9, ReserveBytes: 1e9}}},
		"no disk":    {id: "e"},
		"small disk": {id: "a", status: admin.MemberStatus{Store: small}, want: "5000 MB, but has space for 4500 MB"},
		"archive":    {id: "e", status: admin.MemberStatus{Store: admin.StoreStatus{ReserveBytes: 1e9, ArchiveBytes: 6e9}}},
		"old copies": {id: "e", status: admin.MemberStatus{Store: admin.StoreStatus{ReserveBytes: 1e9, DiskBytes: 6e9}}},
		"copies in use": {id: "a", want: "0 MB",
			status: admin.MemberStatus{Store: admin.StoreStatus{ReserveBytes: 1e9, DiskBytes: 6e9}}},
		"clock ahead":      {id: "e", status: admin.MemberStatus{ClockOffset: 8 * time.Hour}, want: "by 8h0m0s"},
		"clock behind":     {id: "e", status: admin.MemberStatus{ClockOffset: -time.Minute}, want: "by -1m0s"},
		"clock of the old": {id: "a", status: admin.MemberStatus{ClockOffset: time.Hour}},
		"silent joiner":    {id: "e", silent: true, want: "has not reported"},
		"silent disk": {id: "a", silent: true, want: "has not reported",
			status: admin.MemberStatus{Member: admin.Member{Durable: true}}},
	} {
		x.status.ID = x.id
		x.status.Reachable = !x.silent
		got := checkReceiver(p, x.status, 5e9)
		if len(got) != min(len(x.want), 1) || !strings.Contains(fmt.Sprint(got), x.want) {
			t.Errorf("%s: got %v, want %q", name, got, x.want)
		}
	}
}

func TestPlanVotes(t *testing.T) {
	t.Parallel()
	p, s := five(t)
	for _, x := range []struct {
		add, remove []string
		maximum     int
		want        []string
	}{
		{[]string{"e"}, nil, 5, []string{"promote 2 members, from the zones with the fewest voters"}},
		{[]string{"e"}, nil, 3, nil},
		{nil, []string{"d"}, 5, []string{"remove d"}},
		{nil, []string{"b"}, 5, []string{"demote voter b", "remove b", "promote 1 member, from the zones with the fewest voters"}},
		{[]string{"e"}, []string{"a"}, 3,
			[]string{"transfer leadership from a", "demote voter a", "remove a",
				"promote 1 member, from the zones with the fewest voters"}},
	} {
		target, _, r := membership.Preview(p, membership.ChangeCommand{Add: x.add, Remove: x.remove})
		if r.Code != membership.CodeOK {
			t.Fatal(r)
		}
		if got := planVotes(p, s.Servers, target, x.maximum); !slices.Equal(got, x.want) {
			t.Errorf("add %v remove %v, at most %d votes: %q, not %q", x.add, x.remove, x.maximum, got, x.want)
		}
	}
}

// TestPlan compares a plan with what the change then does.
func TestPlan(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		c := founded(t, "a", "b", "c")
		c.join("d", "e")
		l := c.leader()
		q := admin.ChangeRequest{Add: []string{"d", "e"}, Remove: []string{"a"}}
		plan, err := l.Plan(c.ctx, q)
		if err != nil {
			t.Fatal(err)
		}
		if !plan.OK() || plan.Version != l.Placement().Version || !slices.Equal(plan.Target, []string{"b", "c", "d", "e"}) {
			t.Errorf("plan: %+v", plan)
		}
		var names []string
		for _, s := range plan.Steps {
			names = append(names, s.Step)
			if s.Ranges == 0 || len(s.Moves) == 0 {
				t.Errorf("step %s moves nothing", s.Step)
			}
		}
		if !slices.Equal(names, []string{"+d", "+e", "-a"}) {
			t.Errorf("steps are %v", names)
		}
		p := l.Placement()
		before, err := ring.New(p.Ring, p.Base)
		if err != nil {
			t.Fatal(err)
		}
		plan1, err := l.Plan(c.ctx, admin.ChangeRequest{Add: []string{"d"}})
		if err != nil {
			t.Fatal(err)
		}
		after, err := ring.New(p.Ring, append(slices.Clone(p.Base), ring.Member{ID: "d", Weight: 1}))
		if err != nil {
			t.Fatal(err)
		}
		gained := 0.0
		for _, m := range plan1.Steps[0].Moves {
			if m.To != "d" || !slices.Equal(m.From, []string{"a", "b", "c"}) {
				t.Errorf("with one member more %s gains from %s", m.To, m.From)
			}
			gained += m.Fraction
		}
		if want := after.Held(3)["d"]; math.Abs(gained-want) > 1e-9 {
			t.Errorf("d gains %v of the circle and then holds %v", gained, want)
		}
		if !maps.Equal(plan1.BalanceBefore, before.Owned()) || !maps.Equal(plan1.BalanceAfter, after.Owned()) {
			t.Errorf("balance %v to %v", plan1.BalanceBefore, plan1.BalanceAfter)
		}
		// Planning changes nothing, and the change can require the plan's version.
		if l.Placement().Revision != p.Revision {
			t.Error("a plan changed the placement")
		}
		q.ExpectVersion = plan.Version
		c.submit(l, q)
		c.placed(plan.Target...)
		var r *Refusal
		if _, err := l.Plan(c.ctx, q); !errors.As(err, &r) || r.Code != membership.CodeStale || r.Version == 0 {
			t.Errorf("a plan for an old version: %v", err)
		}
		_, err = l.Plan(c.ctx, admin.ChangeRequest{Remove: []string{"nobody"}})
		if !errors.As(err, &r) || r.Code != membership.CodeUnknownMember {
			t.Errorf("a plan with an unknown member: %v", err)
		}
	})
}

// TestPlanNames checks the names that the command line and the HTTP API depend on.
func TestPlanNames(t *testing.T) {
	t.Parallel()
	b, err := json.Marshal(admin.ChangePlan{Add: []string{"d"}, Remove: []string{"a"},
		Steps: []admin.PlannedStep{{Moves: []admin.PlannedMoves{{}}}}, Raft: []string{"x"},
		Checks:   []admin.PlanCheck{{Warning: true, Why: "w"}},
		Estimate: &admin.PlanEstimate{Types: []admin.TypeTotal{{}}, Silent: []string{"d"}}})
	if err != nil {
		t.Fatal(err)
	}
	var got map[string]any
	if err := json.Unmarshal(b, &got); err != nil {
		t.Fatal(err)
	}
	keys := func(v any) []string { return slices.Sorted(maps.Keys(v.(map[string]any))) }
	first := func(v any) any { return v.([]any)[0] }
	for _, x := range []struct {
		have any
		want []string
	}{
		{got, []string{"add", "balance_after", "balance_before", "checks", "estimate", "raft", "remove",
			"shares_after", "shares_before", "steps", "target", "version"}},
		{first(got["steps"]), []string{"moves", "ranges", "step"}},
		{first(first(got["steps"]).(map[string]any)["moves"]), []string{"bytes", "fraction", "from", "keys", "to"}},
		{got["estimate"], []string{"bytes", "dropped", "keys", "silent", "types"}},
		{first(got["estimate"].(map[string]any)["types"]), []string{"bytes", "keys", "replicas", "type"}},
		{first(got["checks"]), []string{"name", "ok", "warning", "why"}},
	} {
		if !slices.Equal(keys(x.have), x.want) {
			t.Errorf("names are %v, not %v", keys(x.have), x.want)
		}
	}
}

// TestPlanTotals uses types with different replica counts. What moves of each type must follow from
// its own count.
func TestPlanTotals(t *testing.T) {
	t.Parallel()
	params := ring.Params{Hash: ring.HashV1, VNodes: 64}
	set := func(ids ...string) *ring.Ring {
		var ms []ring.Member
		for _, id := range ids {
			ms = append(ms, ring.Member{ID: id, Weight: 1})
		}
		r, err := ring.New(params, ms)
		if err != nil {
			t.Fatal(err)
		}
		return r
	}
	base, next := set("a", "b", "c"), set("a", "b", "c", "d")
	replicas := map[string]int{"": 3, "one": 1, "all": 4, "pin": membership.Pinned}
	planTo := func(target *ring.Ring) admin.ChangePlan {
		p := &membership.Placement{Ring: params, Base: base.Members(), Replicas: replicas}
		p.Members = []membership.Member{{ID: "a", Down: true}, {ID: "b"}, {ID: "c"}, {ID: "d"}}
		steps, _ := ring.Chain(p.Base, target.Members(), nil)
		plan, err := planMoves(p, target.Members(), steps, nil)
		if err != nil {
			t.Fatal(err)
		}
		return plan
	}
	plan := planTo(next)
	Estimate(&plan, []admin.TypeTotal{{Type: "kv", Replicas: 3, Keys: 1000, Bytes: 10000},
		{Type: "one", Replicas: 1, Keys: 1000, Bytes: 500000}, {Type: "all", Replicas: 4, Keys: 10, Bytes: 70}},
		[]string{"c"}, &membership.Placement{})
	keys := 1000*next.Held(3)["d"] + 1000*next.Held(1)["d"] + 10
	bytes := 10000*next.Held(3)["d"] + 500000*next.Held(1)["d"] + 70 + math.Round(keys)*copyOverheadBytes
	if e := plan.Estimate; math.Abs(float64(e.Keys)-keys) > 5 ||
		math.Abs(float64(e.Bytes)-bytes) > 5 || !slices.Equal(e.Silent, []string{"c"}) {
		t.Errorf("estimated are %+v, not %v keys and %v bytes", *e, keys, bytes)
	}
	// A member leaves although there are no more members than replicas: nobody takes over its
	// copies.
	plan = planTo(set("a", "b"))
	Estimate(&plan, []admin.TypeTotal{{Type: "kv", Replicas: 3, Keys: 1000, Bytes: 10000}}, nil, &membership.Placement{})
	if e := plan.Estimate; e.Keys != 0 || e.Bytes != 0 || e.Dropped != 1000 {
		t.Errorf("what nobody takes moves, or is not counted: %+v", *e)
	}
	// In a replacement only d receives anything, and the members that are up share the sending.
	plan = planTo(set("a", "b", "d"))
	limited := &membership.Placement{Limits: membership.Limits{Rate: 1e4}}
	Estimate(&plan, []admin.TypeTotal{{Type: "kv", Replicas: 3, Keys: 1000, Bytes: 1e6 - 1000*copyOverheadBytes}}, nil, limited)
	isClose := func(a, b int64) bool { return max(a-b, b-a) <= 1 } // a move may have an odd size
	var got []int64
	for _, x := range plan.Transfers {
		got = append(got, x.SendsBytes, x.ReceivesBytes)
	}
	if want := []int64{0, 0, 5e5, 0, 5e5, 0, 0, 1e6}; !slices.EqualFunc(got, want, isClose) ||
		int(plan.Estimate.Duration.Seconds()) != 100 {
		t.Errorf("got %v bytes in %s, want %v in 100 s", got, plan.Estimate.Duration, want)
	}
}
