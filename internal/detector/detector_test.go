package detector

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"
	"time"
)

const (
	every    = 200 * time.Millisecond
	revision = 7 // of the placement
)

// group is a set of members. Their heartbeats arrive when the test says so.
type group struct {
	now   time.Time
	ids   []string
	of    map[string]*Detector
	knows map[string]uint64  // revisions of the placements that the members know
	cut   map[[2]string]bool // directions in which nothing arrives
	dead  map[string]bool
	slow  map[string]time.Duration // how long a member takes to answer
	late  []delivery
}

type delivery struct {
	at time.Time
	do func()
}

func newGroup(n int) *group {
	g := &group{now: time.Unix(1000, 0), of: map[string]*Detector{}, knows: map[string]uint64{},
		cut: map[[2]string]bool{}, dead: map[string]bool{}, slow: map[string]time.Duration{}}
	for i := range n {
		g.ids = append(g.ids, string(rune('a'+i)))
	}
	for _, id := range g.ids {
		g.knows[id] = revision
		g.of[id] = New(Config{Self: id, Every: every, Timeout: time.Second}, g.now)
		g.of[id].Watch(g.now, revision, g.ids)
	}
	return g
}

func (g *group) open(a, b string) bool { return !g.cut[[2]string{a, b}] && !g.dead[a] && !g.dead[b] }

// beat sends the heartbeats of a member.
func (g *group) beat(a string) {
	for _, b := range g.ids {
		if a == b {
			continue
		}
		if g.dead[b] {
			g.of[a].OnDisconnect(g.now, b, true)
			continue
		}
		g.of[a].OnSend(g.now, b)
		if !g.open(a, b) {
			continue
		}
		told := g.of[a].Report(g.knows[a])
		g.late = append(g.late, delivery{g.now.Add(g.slow[b]), func() {
			g.of[b].OnHeartbeat(g.now, a, told)
			if g.open(b, a) {
				g.of[a].OnAnswer(g.now, b, g.of[b].Report(g.knows[b]))
			}
		}})
	}
}

// run lets time pass. It calls each after every step.
func (g *group) run(d time.Duration, each func()) {
	for end := g.now.Add(d); g.now.Before(end); g.now = g.now.Add(every) {
		for _, id := range g.ids {
			if !g.dead[id] {
				g.of[id].Tick(g.now)
				g.beat(id)
			}
		}
		for i := 0; i < len(g.late); i++ {
			if x := g.late[i]; !x.at.After(g.now) {
				g.late = slices.Delete(g.late, i, i+1)
				i--
				x.do()
			}
		}
		if each != nil {
			each()
		}
	}
}

// links returns the pairs that a member knows to be apart, and the members that it knows to be yielding.
func (g *group) links(id string) string {
	l := g.of[id].Links()
	return fmt.Sprintf("{%v %v}", l.Unreachable, l.Yielding)
}

func (g *group) want(t *testing.T, want string, ids ...string) {
	t.Helper()
	for _, id := range ids {
		if got := g.links(id); got != want {
			t.Errorf("%s knows %s, want %s", id, got, want)
		}
	}
}

// TestDead: the others notice a dead member immediately. After its restart, it is away for a while.
func TestDead(t *testing.T) {
	g := newGroup(3)
	g.run(3*time.Second, nil)
	g.want(t, "{[] []}", "a", "b", "c")
	g.dead["a"] = true
	g.run(2*every, nil)
	g.want(t, "{[[a b] [a c]] []}", "b", "c")
	if _, gone := g.of["b"].UnreachableByAll("a"); !gone {
		t.Error("a is dead and not gone")
	}
	delete(g.dead, "a")
	g.of["a"] = New(Config{Self: "a", Every: every, Timeout: time.Second}, g.now)
	g.of["a"].Watch(g.now, revision, g.ids)
	g.run(2*every, nil)
	g.want(t, "{[] [a]}", "a", "b", "c")
	g.run(2*time.Second, nil)
	g.want(t, "{[] []}", "a", "b", "c")
}

// TestNewcomer: a dead member stays gone when a new member starts. The new member does not know yet
// which members it reaches, and at first not even which there are.
func TestNewcomer(t *testing.T) {
	for _, silent := range []bool{false, true} {
		g := newGroup(4)
		g.ids = g.ids[:3]
		for _, id := range g.ids {
			g.of[id].Watch(g.now, revision, g.ids)
		}
		g.run(time.Second, nil)
		g.dead["a"] = !silent
		if silent {
			g.cut = map[[2]string]bool{{"b", "a"}: true, {"c", "a"}: true,
				{"d", "a"}: true, {"a", "b"}: true, {"a", "c"}: true, {"a", "d"}: true}
		}
		g.run(3*time.Second, nil)
		gone := func() {
			t.Helper()
			for _, id := range []string{"b", "c"} {
				if _, gone := g.of[id].UnreachableByAll("a"); !gone {
					t.Fatalf("%s does not take a for gone, silent %t", id, silent)
				}
			}
		}
		gone()
		g.ids = append(g.ids, "d")
		g.of["d"] = New(Config{Self: "d", Every: every, Timeout: time.Second}, g.now)
		g.knows["d"] = 0
		for _, id := range []string{"b", "c"} {
			g.of[id].Watch(g.now, revision+1, g.ids)
		}
		g.run(time.Second, gone)
		g.knows["d"] = revision + 1
		for _, id := range g.ids {
			g.of[id].Watch(g.now, revision, g.ids)
			gone()
		}
		g.run(3*time.Second, gone)
	}
}

// TestHangs: a member that reports that it hangs counts as lost, although it answers. Afterwards it
// comes back like a member that was dead.
func TestHangs(t *testing.T) {
	g := newGroup(3)
	g.run(3*time.Second, nil)
	g.of["a"].SetHangs(true)
	g.run(2*every, nil)
	g.want(t, "{[[a b] [a c]] []}", "b", "c")
	if _, gone := g.of["b"].UnreachableByAll("a"); !gone {
		t.Error("a hangs and is not gone")
	}
	g.run(time.Minute, nil)
	g.want(t, "{[[a b] [a c]] []}", "b", "c")
	g.of["a"].SetHangs(false)
	g.run(2*every, nil)
	g.want(t, "{[] [a]}", "a", "b", "c")
	g.run(2*time.Second, nil)
	g.want(t, "{[] []}", "a", "b", "c")
}

// TestBrokenLink: two members that do not reach each other know that a third one reaches both. One
// broken direction is as bad as two.
func TestBrokenLink(t *testing.T) {
	for _, ways := range [][][2]string{{{"a", "b"}}, {{"b", "a"}}, {{"a", "b"}, {"b", "a"}}} {
		g := newGroup(3)
		g.run(time.Second, nil)
		for _, w := range ways {
			g.cut[w] = true
		}
		g.run(time.Second, nil)
		g.want(t, "{[] []}", "a", "b", "c")
		g.run(3*every, nil)
		g.want(t, "{[[a b]] []}", "a", "b", "c")
		_, gone := g.of["a"].UnreachableByAll("b")
		if _, reached := g.of["a"].Reached("b"); gone || reached {
			t.Errorf("%v: b is gone %t for a", ways, gone)
		}
		clear(g.cut)
		g.run(3*every, nil)
		g.want(t, "{[] []}", "a", "b", "c") // nobody was away
	}
}

// TestStopped: after a pause, a member does not count the time of the pause, so it does not treat
// the others as lost. The others do treat it as lost.
func TestStopped(t *testing.T) {
	g := newGroup(3)
	g.run(time.Second, nil)
	for _, d := range []time.Duration{300 * time.Millisecond, time.Second, time.Minute} {
		g.beat("a") // heartbeats are unanswered when it stops
		g.now = g.now.Add(d)
		g.of["a"].Tick(g.now)
		g.want(t, "{[] []}", "a")
		for _, id := range []string{"b", "c"} { // they ran meanwhile, and heard each other
			g.of[id] = New(Config{Self: id, Every: every, Timeout: time.Second}, g.now)
			g.of[id].Watch(g.now, revision, g.ids)
		}
		g.run(time.Second, nil)
	}
}

// TestStoppedOften: a member that was stopped before notices a silent member as soon as any other.
// Between the stops it runs for some time. If it hardly runs between them, its machine is slow, and
// it waits longer.
func TestStoppedOften(t *testing.T) {
	for _, x := range []struct{ stop, between, within time.Duration }{
		{600 * time.Millisecond, 2 * time.Second, 1300 * time.Millisecond},
		{1300 * time.Millisecond, 2 * time.Second, 1300 * time.Millisecond},
		{2500 * time.Millisecond, 3 * time.Second, 1300 * time.Millisecond},
		{1300 * time.Millisecond, 400 * time.Millisecond, 4 * time.Second},
	} {
		g := newGroup(3)
		g.run(time.Second, nil)
		for range 6 {
			g.now = g.now.Add(x.stop)
			g.run(x.between, nil)
		}
		g.cut[[2]string{"b", "a"}] = true // b's answers no longer reach a
		began := g.now
		for g.links("a") == "{[] []}" && g.now.Sub(began) < time.Minute {
			g.run(every, nil)
		}
		took := g.now.Sub(began)
		t.Logf("stopped for %s each %s: b is lost after %s", x.stop, x.stop+x.between, took)
		if took > x.within+every || x.within > 2*time.Second && took < 2*time.Second {
			t.Errorf("stopped for %s each %s: b is lost after %s, not %s", x.stop, x.stop+x.between, took, x.within)
		}
	}
}

// TestSlow: members wait longer when answers are often slow, and less again afterwards.
func TestSlow(t *testing.T) {
	g := newGroup(3)
	r := rand.New(rand.NewPCG(1, 1))
	g.run(5*time.Second, func() { g.slow["b"] = time.Duration(r.Int64N(int64(700 * time.Millisecond))) })
	g.run(5*time.Minute, func() {
		g.slow["b"] = time.Duration(r.Int64N(int64(2 * time.Second)))
		if g.links("a") != "{[] []}" {
			t.Fatalf("a knows %s at %s", g.links("a"), g.now)
		}
	})
	g.slow["b"] = 0
	g.run(time.Minute, nil)
	g.cut[[2]string{"b", "a"}], g.cut[[2]string{"b", "c"}] = true, true
	g.run(1500*time.Millisecond, nil)
	g.want(t, "{[[a b] [b c]] []}", "a", "c")
}

// Each kind of stale knowledge at another member keeps a claim open, but not forever.
func TestUnconfirmed(t *testing.T) {
	current := Report{Revision: revision}
	for name, stale := range map[string]Report{
		"old placement":     {Revision: revision - 1},
		"not dialled yet":   {Revision: revision, Unreachable: []string{"a"}},
		"told so by others": {Revision: revision, Degraded: []string{"a"}},
	} {
		t.Run(name, func(t *testing.T) {
			var g *group
			hear := func(r Report, want string) {
				t.Helper()
				g.of["a"].OnAnswer(g.now, "b", current)
				g.of["a"].OnAnswer(g.now, "c", r)
				if got := fmt.Sprint(g.of["a"].Unconfirmed(g.now)); got != want {
					t.Errorf("after %+v: got %s, want %s", r, got, want)
				}
			}
			g = newGroup(3)
			hear(current, "[b c]")         // not eligible yet
			g.now = g.now.Add(time.Second) // a no longer awaits dials
			g.of["a"].SetEligible(g.now, true)
			hear(stale, "[c]")
			hear(current, "[]")
			hear(stale, "[]") // a confirmed claim stays confirmed
			hear(Report{Revision: revision, Yielding: []string{"a"}}, "[b c]")
			hear(stale, "[c]")
			g.now = g.now.Add(time.Minute) // a pause of this member does not count
			hear(stale, "[c]")
			for end := g.now.Add(maxTimeoutFactor * time.Second); g.now.Before(end); g.now = g.now.Add(every) {
				g.of["a"].Tick(g.now)
			}
			hear(stale, "[]")
		})
	}
}

// The others have lost a's previous process, and their dials never reach the new one.
func TestStartedMemberYieldsBeforeItTakesItselfForCutOff(t *testing.T) {
	g := newGroup(3)
	hear := func() {
		g.of["a"].OnAnswer(g.now, "b", Report{Revision: revision, Unreachable: []string{"a"}})
		g.of["a"].OnAnswer(g.now, "c", Report{Revision: revision, Unreachable: []string{"a"}})
	}
	g.now = g.now.Add(time.Minute) // a slow start does not count
	hear()
	g.of["b"].OnHeartbeat(g.now, "a", g.of["a"].Report(revision))
	g.want(t, "{[] [a]}", "a", "b")
	awaitedAtFirst := g.of["a"].AwaitsPeers()
	g.now = g.now.Add(time.Second)
	g.of["a"].Tick(g.now)
	hear()
	g.want(t, "{[[a b] [a c]] []}", "a")
	if awaits := g.of["a"].AwaitsPeers(); !awaitedAtFirst || awaits {
		t.Errorf("got AwaitsPeers %t at first and %t after the timeout, want true and false", awaitedAtFirst, awaits)
	}
}

func TestFirstJoinerThatCannotDialLeavesTheClaimConfirmed(t *testing.T) {
	g := newGroup(1)
	a := g.of["a"]
	a.SetEligible(g.now, true)
	a.Unconfirmed(g.now)
	a.Watch(g.now, revision, []string{"a", "b"})
	a.OnAnswer(g.now, "b", Report{Revision: revision, Unreachable: []string{"a"}})
	if got := a.Unconfirmed(g.now); got != nil {
		t.Errorf("got %v, want no unconfirmed member", got)
	}
}

// A report that a newer one has overtaken is ignored. A restarted member counts from 1 again.
func TestOlderReportIsIgnored(t *testing.T) {
	g := newGroup(3)
	g.of["a"].OnHeartbeat(g.now, "b", Report{Start: 1, Seq: 9})
	g.of["a"].OnAnswer(g.now, "b", Report{Start: 1, Seq: 8, Yielding: []string{"c"}, Hangs: true})
	g.want(t, "{[] []}", "a")
	g.of["a"].OnHeartbeat(g.now, "b", Report{Start: 2, Seq: 1, Yielding: []string{"b"}})
	g.want(t, "{[] [b]}", "a")
}

// All members yield the keys of an unfit one, including that member itself.
func TestUnfitMemberYields(t *testing.T) {
	g := newGroup(3)
	g.of["a"].SetUnfit("c", true)
	g.run(3*time.Second, nil)
	g.want(t, "{[] [c]}", "a", "b", "c")
	g.of["a"].SetUnfit("c", false)
	g.run(2*every, nil)
	g.want(t, "{[] []}", "a", "b", "c")
}

func TestReport(t *testing.T) {
	for _, r := range []Report{{}, {Revision: 7}, {7, true, true, []string{"a", "member-2"}, []string{""}, []string{"b"}, 0, 0, nil}} {
		b := r.Append(nil)
		got, err := Parse(b)
		if err != nil || !reflect.DeepEqual(got, r) {
			t.Errorf("%+v comes back as %+v, %v", r, got, err)
		}
		for n := range b {
			if _, err := Parse(b[:n]); err == nil {
				t.Errorf("%d of %d bytes are taken for a report", n, len(b))
			}
		}
		if _, err := Parse(append(b, 0)); err == nil {
			t.Error("a byte behind a report is not noticed")
		}
	}
	degraded := Report{7, true, true, []string{"a"}, []string{"bc"}, []string{"d"}, 1, 2, []string{"e"}}
	b := degraded.Append(nil)
	want := "0000000000000007" + "03" + "00010161" + "0001026263" + "00010164" + "00010165" + "0000000000000001" + "0000000000000002"
	if got := fmt.Sprintf("%x", b); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	if got, err := Parse(b); err != nil || !reflect.DeepEqual(got, degraded) {
		t.Errorf("got %+v, %v, want %+v", got, err, degraded)
	}
	for n := range len(b) {
		if _, err := Parse(b[:n]); err == nil {
			t.Errorf("%d of %d bytes are taken for a report", n, len(b))
		}
	}
}

func FuzzReport(f *testing.F) {
	f.Add(Report{7, true, true, []string{"a"}, []string{"bc"}, []string{"d"}, 1, 2, []string{"e"}}.Append(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		if r, err := Parse(b); err == nil && string(r.Append(nil)) != string(b) {
			t.Errorf("%x comes back as %x", b, r.Append(nil))
		}
	})
}

// TestSlowLongAgo: a member whose machine was slow waits less again when it no longer is.
func TestSlowLongAgo(t *testing.T) {
	g := newGroup(3)
	g.run(time.Second, nil)
	for range 3 {
		g.now = g.now.Add(4 * time.Second)
		g.run(2*every, nil)
	}
	g.run(time.Minute, nil)
	g.cut[[2]string{"b", "a"}] = true
	g.run(1500*time.Millisecond, nil)
	g.want(t, "{[[a b]] []}", "a")
}

// The answers of a member that has restarted say nothing about the start that the placement lists.
func TestAnswerOfAnotherStartIsUnsure(t *testing.T) {
	g := newGroup(2)
	a := g.of["a"]
	a.OnAnswer(g.now, "b", Report{Start: 2, Seq: 1})
	if old, restarted := a.Unknown("b", 1), a.Unknown("b", 2); !old || restarted {
		t.Errorf("got unsure %t for the old start and %t for the new one, want true and false", old, restarted)
	}
}

func TestFullDiskIsKnownToAll(t *testing.T) {
	g := newGroup(3)
	for _, want := range [][]string{{"a"}, nil} {
		g.of["a"].SetFull(want != nil)
		g.run(time.Second, nil)
		for _, id := range g.ids {
			if got := g.of[id].Links().Full; !slices.Equal(got, want) {
				t.Errorf("%s: got the full members %v, want %v", id, got, want)
			}
		}
	}
}

// TestGenerationShowsChanges sends random events to a detector. If the result of a query changes, the event must
// increase the generation. The cached view must always equal a recomputed one.
func TestGenerationShowsChanges(t *testing.T) {
	r, g := rand.New(rand.NewPCG(1, 2)), newGroup(4)
	d, last := g.of["a"], map[string]Report{}
	some := func() []string { return g.ids[r.IntN(4):][:r.IntN(4)/3] }
	results := func() string {
		return fmt.Sprint(d.current().own, d.Links(), d.current().unreachableByAll, d.Unconfirmed(g.now))
	}
	for i := range 20_000 {
		id, flag := g.ids[1+r.IntN(3)], r.IntN(8) == 0
		told := last[id]
		told.Revision = revision + r.Uint64N(2)
		switch r.IntN(16) {
		case 0:
			told = Report{told.Revision, flag, flag, some(), some(), some(), 0, 0, some()}
		case 1:
			told.Revision = 0
		}
		last[id] = told
		gen, before := d.Generation(), results()
		[]func(){
			func() { d.OnSend(g.now, id) }, func() { d.OnAnswer(g.now, id, told) }, func() { d.OnHeartbeat(g.now, id, told) },
			func() { d.OnDisconnect(g.now, id, flag) }, func() { d.SetYielding(flag) }, func() { d.SetHangs(flag) },
			func() { d.SetFull(flag) }, func() { d.SetEligible(g.now, !flag) }, func() { d.Watch(g.now, told.Revision, g.ids) },
			func() { g.now = g.now.Add(every); d.Tick(g.now) },
		}[r.IntN(10)]()
		cached := results()
		d.view = view{}
		if fresh := results(); cached != fresh || d.Generation() == gen && fresh != before {
			t.Fatalf("event %d, generation %d to %d: got %s after %s, want %s", i, gen, d.Generation(), cached, before, fresh)
		}
	}
}

// TestQuietHeartbeatsAreCheap checks that heartbeats without news cause no work for each member, even when
// the placement changes.
func TestQuietHeartbeatsAreCheap(t *testing.T) {
	g := newGroup(20)
	a := g.of["a"]
	a.SetEligible(g.now, true)
	g.run(time.Second, func() { a.Unconfirmed(g.now) })
	gen := a.Generation()
	for _, id := range g.ids[1:] {
		a.OnSend(g.now, id)
		a.OnHeartbeat(g.now, id, g.of[id].Report(revision+1))
		a.OnAnswer(g.now, id, g.of[id].Report(revision+2))
	}
	if got := a.Generation(); got != gen {
		t.Errorf("got generation %d, want %d", got, gen)
	}
}

// TestUpdatesEndDisagreement interleaves changes, heartbeats and updates at random. All members
// must agree once the updates have arrived, without another heartbeat.
func TestUpdatesEndDisagreement(t *testing.T) {
	for seed := range uint64(2000) {
		r, g := rand.New(rand.NewPCG(seed, 0)), newGroup(4)
		tell := func(from, to string) { g.of[to].OnHeartbeat(g.now, from, g.of[from].Report(revision)) }
		update := func(from string) bool {
			if !g.of[from].TakeUpdate() {
				return false
			}
			for _, to := range g.ids {
				tell(from, to)
			}
			return true
		}
		for range 20 {
			a, b, flag := g.ids[r.IntN(4)], g.ids[r.IntN(4)], r.IntN(2) == 0
			[]func(){
				func() { g.of[a].SetYielding(flag) }, func() { g.of[a].SetFull(flag) },
				func() { tell(a, b) }, func() { update(a) },
			}[r.IntN(4)]()
		}
		for n := 0; slices.ContainsFunc(g.ids, update); n++ {
			if n == 100 {
				t.Fatalf("seed %d: the updates do not end", seed)
			}
		}
		known := func(id string) string {
			return fmt.Sprint(g.links(id), slices.Sorted(slices.Values(g.of[id].Links().Full)))
		}
		for _, id := range g.ids {
			if got, want := known(id), known("a"); got != want {
				t.Fatalf("seed %d: %s knows %s, but a knows %s", seed, id, got, want)
			}
		}
	}
}
