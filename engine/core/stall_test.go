package core

import (
	"cmp"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"chainmail/engine/protocol"
	"chainmail/internal/rings"
	"chainmail/internal/test/testenv"
	"chainmail/ring"
)

var (
	stallCopies = flag.Int("copies", 50_000, "copies of the member whose steps are timed")
	stallRuns   = flag.Int("runs", 5, "how often to repeat a run in which a step took too long; a step counts with its shortest time")
)

// TestNothingStalls times every step of a member with many copies, with the sizes of production. No
// step may take longer than five times the reference, because everybody waits for the core
// meanwhile. After a change to code that walks over copies, run it with -copies 5000000. That takes
// some minutes and 8 GiB.
func TestNothingStalls(t *testing.T) {
	testenv.SkipUnlessRealTime(t)
	repeat(t, 5, func(x *timings) { scenario(t, x, *stallCopies, Sizes{}) })
}

// TestNothingWalks fails if a step looks at all copies, calls, activations or ranges, however
// quickly. Here each walk may do very little in one step. So a step that does more than its part
// takes longer than all others, and longer than the reference.
func TestNothingWalks(t *testing.T) {
	testenv.SkipUnlessRealTime(t)
	few := Sizes{Walk: 16, PullEntries: 16, PullScan: 64, FetchKeys: 16, OfferEntries: 16}
	repeat(t, 1, func(x *timings) { scenario(t, x, 60_000, few) })
}

// reference returns the median processor time for sorting 16,000 numbers, which is 1 to 2 ms. The
// limits are multiples of it, so that they do not depend on the speed of the machine. The
// caller must be locked to its thread.
func reference() time.Duration {
	took := make([]time.Duration, 51)
	for i := range took {
		numbers := rand.New(rand.NewPCG(1, uint64(i))).Perm(16_000)
		began := threadTime()
		slices.Sort(numbers)
		took[i] = threadTime() - began
	}
	slices.Sort(took)
	return took[len(took)/2]
}

// repeat runs a scenario several times, until the shortest time of every step is at most factor
// times the reference. Other processes, the kernel and neighbours of the machine delay different
// steps in each run. So the shortest time of a step is the step's own.
func repeat(t *testing.T, factor int, run func(*timings)) {
	// The time of a garbage collection must not count for a step.
	defer debug.SetGCPercent(debug.SetGCPercent(-1))
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	maximum := time.Duration(factor) * reference()
	x := &timings{}
	for range *stallRuns {
		x.next = 0
		run(x)
		if x.next != len(x.took) {
			t.Fatalf("a run took %d steps, the one before %d: the core depends on more than its inputs", x.next, len(x.took))
		}
		if slices.Max(x.took) <= maximum {
			break
		}
	}
	x.tell(t, maximum)
}

// timings has the shortest time of each step over several identical runs.
type timings struct {
	what []string
	took []time.Duration
	next int // index of the next step in the present run
}

func (x *timings) add(what string, took time.Duration) {
	if x.next == len(x.took) {
		x.what, x.took = append(x.what, what), append(x.took, took)
	}
	x.took[x.next] = min(x.took[x.next], took)
	x.next++
}

func (x *timings) tell(t *testing.T, maximum time.Duration) {
	t.Logf("the limit for a step is %v", maximum)
	steps := map[string][]time.Duration{}
	for i, what := range x.what {
		steps[what] = append(steps[what], x.took[i])
	}
	for _, what := range slices.Sorted(maps.Keys(steps)) {
		took := steps[what]
		slices.Sort(took)
		longest := took[len(took)-1]
		t.Logf("%-22s %8v, the tenth longest of %7d: %v",
			what, longest.Round(10*time.Microsecond), len(took), took[max(0, len(took)-10)].Round(10*time.Microsecond))
		if longest > maximum {
			t.Errorf("a step of %q took %v of processor time; nothing may take more than %v", what, longest, maximum)
		}
	}
}

// stalls drives one core that holds many copies, and times its steps. The test plays the other
// members.
type stalls struct {
	t     *testing.T
	x     *timings
	c     *Core
	now   protocol.Time
	queue []protocol.Message
	calls uint64
	freed uint64 // bytes that had been allocated at the last collection
}

// threadTime returns the processor time of this thread. It does not include other processes.
func threadTime() time.Duration {
	var at unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &at); err != nil {
		panic(err)
	}
	return time.Duration(at.Nano())
}

// time measures f. Before that it collects garbage if there is much.
func (s *stalls) time(what string, f func()) {
	if s.x.next%4096 == 0 {
		var m runtime.MemStats
		if runtime.ReadMemStats(&m); m.TotalAlloc-s.freed > 1<<30 {
			runtime.GC()
			s.freed = m.TotalAlloc
		}
	}
	began := threadTime()
	f()
	s.x.add(what, threadTime()-began)
}

// step gives the core one input and runs the handlers that it executes. Messages of the core are
// queued for play.
func (s *stalls) step(what string, in Input) {
	var out []Effect
	if in, ok := in.(*PlacementChanged); ok { // as in production
		var err error
		in.Placement.Prebuilt, err = Assign(in.Placement, s.c.env.cfg.Self, nil, rings.Get)
		if err != nil {
			s.t.Fatal(err)
		}
	}
	s.time(what, func() { out = s.c.Step(s.now, in, nil) })
	s.c.storage().apply(out)
	for _, x := range out {
		switch x := x.(type) {
		case *Send:
			s.queue = append(s.queue, x.Msg)
		case *protocol.Execute:
			e := &protocol.Executed{Activation: x.Activation, Seq: x.Seq}
			if x.Method == "set" {
				e.Changes = []protocol.Change{{Name: "v", Data: x.Body}}
			}
			s.step(what, e)
		}
	}
}

// play answers for the other members, which agree to everything. Messages of the core to itself are
// delivered.
func (s *stalls) play(what string) {
	for len(s.queue) > 0 {
		queue := s.queue
		s.queue = nil
		for _, m := range queue {
			if m.To == s.c.env.cfg.Self {
				s.step(what, &Recv{m})
			} else if b := agree(m.Body); b != nil {
				s.reply(what, m, b)
			}
		}
	}
}

func (s *stalls) reply(what string, m protocol.Message, b protocol.Body) {
	to, _ := s.c.cluster.placement.Member(m.To)
	s.step(what, &Recv{protocol.Message{From: m.To, To: m.From, FromInc: to.Incarnation, Version: m.Version, Body: b}})
}

// agree returns the answer of a member that holds everything that it is asked for. It returns nil
// for messages without such an answer.
func agree(b protocol.Body) protocol.Body {
	switch b := b.(type) {
	case *protocol.Prepare:
		return &protocol.Promise{Op: b.Op, Key: b.Key, Promised: b.Epoch}
	case *protocol.Accept:
		return &protocol.Accepted{Op: b.Op, Key: b.Key, Promised: b.Stamp.Epoch}
	case *protocol.Confirm:
		return &protocol.Confirmed{Op: b.Op, Key: b.Key, Promised: b.Epoch}
	case *protocol.Release:
		return &protocol.Released{Op: b.Op, Key: b.Key}
	case *protocol.TombstoneCheck:
		return &protocol.TombstoneChecked{Seq: b.Seq}
	case *protocol.Compare: // so that all copies are offered
		return &protocol.Compared{Seq: b.Seq, Differs: slices.Repeat([]bool{true}, len(b.Digests))}
	case *protocol.Offer:
		ans := &protocol.Offered{Seq: b.Seq}
		for _, e := range b.Entries {
			ans.Answers = append(ans.Answers, protocol.OfferAnswer{Key: e.Key, Offer: e.Meta.Stamp, Stamp: e.Meta.Stamp})
		}
		return ans
	}
	return nil
}

// tick lets time pass and answers everything that the core sends.
func (s *stalls) tick(what string, d protocol.Time) {
	for end := s.now + d; s.now < end; s.now += 10 * ms {
		s.step(what, &Tick{})
		s.play(what)
	}
}

// stallMembers is the number of additional members that take no part in the changes. They give the
// ring more ranges.
const stallMembers = 60

// stallPlacement returns a placement of members a to f, with 256 virtual nodes each. If base begins
// with "+", there are also stallMembers others.
func stallPlacement(revision uint64, stage protocol.Stage, base, next, down string) *protocol.Placement {
	base, crowd := strings.CutPrefix(base, "+")
	s := scene{ids: []string{"a", "b", "c", "d", "e", "f"}}
	v := s.placement(revision, revision, revision, stage, base, next, "", map[string]int{"": 3, "pinned": Pinned, "u": 2})
	v.Ring.VNodes = 256
	for i := range v.Members {
		if v.Members[i].ID == down {
			v.Members[i].Down, v.Members[i].Marked = true, revision
		}
	}
	if crowd {
		for i := range stallMembers {
			m := ring.Member{ID: fmt.Sprintf("x%02d", i), Weight: 1}
			v.Base, v.Next, v.Target = append(v.Base, m), append(v.Next, m), append(v.Target, m)
			v.Members = append(v.Members, protocol.MemberInfo{ID: m.ID, Incarnation: uint64(i + 100)})
		}
	}
	return v
}

// stallRecords returns n copies. Most are of one type, some are pinned, and some are of deleted
// keys.
func stallRecords(n int) *contents {
	saved := &contents{Copies: make([]protocol.StoredCopy, n)}
	pages := make([]protocol.Page, n)
	e := protocol.Epoch{Version: 1, Number: protocol.EpochNumber(1, 1), Member: "b"}
	for i := range saved.Copies {
		r := &saved.Copies[i]
		r.Key = protocol.Key{Type: []string{"t", "t", "t", "pinned", "u"}[i%5], Name: fmt.Sprintf("key-%07d", i)}
		r.Meta = protocol.CopyMeta{Promised: e, Stamp: protocol.Stamp{Epoch: e, Seq: 1}}
		switch r.Key.Type {
		case "u":
			continue
		case "pinned":
			r.Key.Name += "@a"
		}
		pages[i] = protocol.Page{Name: "v", Stamp: protocol.Stamp{Epoch: e, Seq: 1}, Sum: protocol.PageSum("v", nil)}
		r.Pages = pages[i : i+1 : i+1]
	}
	return saved
}

func newStalls(t *testing.T, x *timings, self string, z Sizes, saved *contents) *stalls {
	types := map[string]protocol.TypeConfig{"t": {Idle: time.Minute}}
	c := newSingle(Config{Self: self, Incarnation: uint64(self[0]-'a') + 1, Boot: 2, Types: types, Sizes: z}, 0, saved)
	runtime.GC()
	return &stalls{t: t, c: c, x: x}
}

// scenario takes members with many copies through everything that may happen to them.
func scenario(t *testing.T, x *timings, copies int, z Sizes) {
	s := newStalls(t, x, "a", z, stallRecords(copies))
	s.step("first placement", &PlacementChanged{Placement: stallPlacement(2, protocol.Stable, "abc", "abc", "")})
	s.tick("sweep", 3000*ms)
	s.queries()
	for i := range min(copies, 1_000_000) / 5 {
		s.call(protocol.Key{Type: "t", Name: fmt.Sprintf("key-%07d", i)}, "set")
	}
	s.tick("idle", 100*ms)
	s.queries()
	s.step("member down", &PlacementChanged{Placement: stallPlacement(3, protocol.Stable, "abc", "abc", "b")})
	s.tick("after member down", 1000*ms)
	s.step("member up", &PlacementChanged{Placement: stallPlacement(4, protocol.Stable, "abc", "abc", "")})
	s.tick("after member up", 3000*ms)
	s.step("copy", &PlacementChanged{Placement: stallPlacement(5, protocol.Copy, "abc", "abcd", "")})
	s.tick("after copy", 500*ms)
	s.pulls("d", protocol.PullCopy, 5)
	s.step("switch", &PlacementChanged{Placement: stallPlacement(6, protocol.Switch, "abc", "abcd", "")})
	s.tick("after switch", 500*ms)
	s.pulls("d", protocol.PullSwitch, 6)
	s.relay()
	s.expire()
	s.step("next step", &PlacementChanged{Placement: stallPlacement(7, protocol.Copy, "abcd", "abcde", "")})
	s.tick("after next step", 500*ms)
	s.now += protocol.Time(purgeAfter)
	s.tick("forget", 1000*ms)
	s.step("jump", &PlacementChanged{Placement: stallPlacement(20, protocol.Stable, "bcdef", "bcdef", "")})
	for s.c.storage().indexes[0][protocol.ByToken].Len() > 0 && s.now < 3600*1000*ms {
		s.tick("hand over", 100*ms)
	}
	if n := s.c.count(); n > 0 {
		t.Errorf("%d copies were not handed over", n)
	}
	lost := stallPlacement(21, protocol.Stable, "abcde", "abcde", "")
	lost.Lost = 21
	s.step("lost", &PlacementChanged{Placement: lost})
	s.tick("after lost", 500*ms)

	s = newStalls(t, x, "d", z, stallRecords(copies))
	s.step("joining", &PlacementChanged{Placement: stallPlacement(2, protocol.Copy, "abc", "abcd", "")})
	s.tick("after joining", 1000*ms)

	s = newStalls(t, x, "d", z, stallRecords(copies)) // the joining member may have dropped all its copies
	s.step("first placement", &PlacementChanged{Placement: stallPlacement(2, protocol.Stable, "abd", "abd", "")})
	s.c.scrub.pass.again = s.now
	s.tick("scrub", 1000*ms)
	if s.c.scrub.checked == 0 {
		t.Error("no copy was checked for damage")
	}

	s = newStalls(t, x, "d", z, stallRecords(min(copies, 1_000_000)))
	s.step("first of many members", &PlacementChanged{Placement: stallPlacement(2, protocol.Stable, "+abcd", "abcd", "")})
	s.tick("among many members", 1000*ms)
	s.step("copy of many members", &PlacementChanged{Placement: stallPlacement(3, protocol.Copy, "+abcd", "abcde", "")})
	s.tick("among many members", 1000*ms)
	s.step("lost of many members", &PlacementChanged{Placement: refilling(stallPlacement(4, protocol.Switch, "+abcd", "abcde", "a"), "d")})
	s.tick("among many members", 1000*ms)

	s = newStalls(t, x, "d", z, nil)
	s.fill(copies)
}

func refilling(v *protocol.Placement, id string) *protocol.Placement {
	for i := range v.Members {
		v.Members[i].Refilling = v.Members[i].Refilling || v.Members[i].ID == id
	}
	return v
}

// relay lets the member pass on many messages to an owner that is lost before it answers.
func (s *stalls) relay() {
	for i := range 10_000 {
		k := protocol.Key{Type: "t", Name: fmt.Sprintf("relayed-%d", i)}
		if s.c.cluster.placeKey(k.Token(), k).owner == "b" {
			s.step("pass on", &Recv{protocol.Message{From: "c", To: "a", FromInc: 3, Version: s.c.cluster.placement.Version,
				Body: &protocol.Ask{ID: uint64(i + 1), Request: protocol.Request{Key: k}, Pass: true, Deadline: s.now + 5000*ms}}})
		}
	}
	s.queue = nil
	s.step("peer lost", &PeerLost{Member: "b"})
	s.tick("after peer lost", 5000*ms)
	if n := len(s.c.router.relays.open); n > 0 {
		s.t.Errorf("%d messages still wait for a lost member", n)
	}
}

// expire makes many calls to a member that does not answer. All have the same deadline.
func (s *stalls) expire() {
	until := s.now + 1000*ms
	for i := range 20_000 {
		s.calls++
		get := protocol.Request{Key: protocol.Key{Type: "t", Name: fmt.Sprintf("mute-%d", i)}, Method: "get"}
		s.step("call of a mute member", &Call{ID: s.calls, Request: get, Deadline: until})
	}
	s.queue = nil
	for s.now = until + 10*ms; len(s.c.callers.calls) > 0 && s.now < until+10_000*ms; s.now += 10 * ms {
		s.step("calls expire", &Tick{})
		for s.c.Overdue() {
			s.step("calls expire", &Again{})
		}
		s.queue = nil
	}
	if late := time.Duration(s.now - until); late > 100*time.Millisecond {
		s.t.Errorf("the last of many calls was answered %v after its deadline", late)
	}
}

func (s *stalls) call(k protocol.Key, method string) {
	if s.c.cluster.placeKey(k.Token(), k).owner != s.c.env.cfg.Self {
		return
	}
	s.calls++
	s.step("call", &Call{ID: s.calls, Request: protocol.Request{Key: k, Method: method, Body: []byte("x")}, Deadline: s.now + 5000*ms})
	s.play("call")
}

func (s *stalls) queries() {
	s.time("listing", func() {
		s.c.Copies(protocol.CopyQuery{Index: protocol.ByName, Type: "t", Prefix: "", After: "", Limit: 2 * s.c.env.cfg.Sizes.Walk})
	})
	s.time("listing", func() {
		s.c.Copies(protocol.CopyQuery{Index: protocol.ByName, Type: "t", Prefix: "key-09", After: "key-095",
			Limit: 2 * s.c.env.cfg.Sizes.Walk})
	})
	s.time("stats", func() { s.c.Stats(); s.c.Progress() })
	s.time("left", func() { s.c.Left(5) })
}

// pulls plays a receiver that has no copies. It pulls everything in bulk, and then compares it.
func (s *stalls) pulls(who string, mode protocol.PullMode, session uint64) {
	v := s.c.cluster.placement.Placement
	m, _ := v.Member(who)
	for !s.c.copies.sums.isBuilt { // until then, a source compares nothing
		s.now += 10 * ms
		s.step("building sums", &Tick{})
		s.queue = nil
	}
	for _, isBulk := range []bool{true, false} {
		for next, done := startOf(0), false; !done; {
			from := ring.Token(next.At)
			id := pullID(mode, v.StepBegan, 1)
			var pull protocol.Body = &protocol.DiffRanges{PullID: id, From: next, Digests: digestFrom(from)}
			if isBulk {
				pull = &protocol.CopyRanges{PullID: id, Ranges: []protocol.TokenRange{{First: from, Last: lastToken}},
					Replicas: 3, NextReplicas: 3, MaxBytes: pullBytes}
			}
			s.step("pull", &Recv{protocol.Message{From: who, To: s.c.env.cfg.Self, FromInc: m.Incarnation, Version: v.Version, Body: pull}})
			for _, x := range s.queue {
				if code, _, ok := pullAnswer(x.Body); ok && code != protocol.CodeOK {
					s.t.Fatalf("pull: %v", code)
				}
				switch a := x.Body.(type) {
				case *protocol.RangesCopied:
					next = startOf(a.Next)
				case *protocol.RangesDiffed:
					next = a.Next
				}
			}
			done = next == startOf(0)
			s.queue = nil
		}
	}
}

// fill lets a member join that is told of many copies and has to fetch them.
func (s *stalls) fill(n int) {
	v := stallPlacement(2, protocol.Switch, "abc", "abcd", "")
	records := stallRecords(n).Copies
	slots := make([]slot, n) // sorted by token
	for i := range slots {
		k := protocol.Key{Type: "t", Name: records[i].Key.Name}
		slots[i] = slot{id: k, token: k.Token(), stamp: records[i].Meta.Stamp, promised: records[i].Meta.Promised}
	}
	slices.SortFunc(slots, func(a, b slot) int { return cmp.Compare(a.token, b.token) })
	s.step("joining", &PlacementChanged{Placement: v})
	for end := s.now + 3600*1000*ms; s.now < end && !s.c.receiver.step.done; {
		queue := s.queue
		s.queue = nil
		for _, m := range queue {
			switch b := m.Body.(type) {
			case *protocol.CopyRanges:
				s.reply("pulled", m, &protocol.RangesCopied{PullID: b.PullID})
			case *protocol.DiffRanges:
				s.reply("pulled", m, s.pulled(slots, b))
			case *protocol.Fetch:
				a := &protocol.Fetched{Session: b.Session, Seq: b.Seq}
				for _, k := range b.Keys {
					st := protocol.Stamp{Epoch: protocol.Epoch{Version: 1, Number: protocol.EpochNumber(1, 1), Member: "b"}, Seq: 1}
					a.Entries = append(a.Entries,
						protocol.SentCopy{Key: decoded(k), Meta: protocol.CopyMeta{Promised: st.Epoch, Stamp: st}, Has: true,
							Pages: []protocol.Page{{Name: "v", Stamp: st, Sum: protocol.PageSum("v", nil)}}})
				}
				s.reply("fetched", m, a)
			}
		}
		s.step("tick of a fill", &Tick{}) // also while messages flow: a tick evicts what came since the last one
		s.now += 10 * ms
	}
	if !s.c.receiver.step.done {
		s.t.Errorf("the member has not filled: %d wanted", s.c.Stats().Wanted)
	}
}

// decoded returns a key as it comes from another member, with its name in newly written memory.
func decoded(k protocol.Key) protocol.Key {
	return protocol.Key{Type: k.Type, Name: strings.Clone(k.Name)}
}

// pulled returns a source's answer to a pull. The source gets all copies after the bulk copy.
func (s *stalls) pulled(slots []slot, b *protocol.DiffRanges) *protocol.RangesDiffed {
	a := &protocol.RangesDiffed{PullID: b.PullID, Done: true}
	compare := func(x slot, from protocol.Position) int { return x.position().Compare(from) }
	i, _ := slices.BinarySearchFunc(slots, b.From, compare)
	for ; i < len(slots); i++ {
		x := &slots[i]
		if len(a.Entries) >= s.c.env.cfg.Sizes.PullEntries {
			a.Next, a.Done = x.position(), false
			break
		}
		if slices.Contains(s.c.cluster.placement.next.Replicas(x.token, 3), "d") {
			a.Entries = append(a.Entries, protocol.SentCopy{Key: decoded(x.id), Meta: x.meta()})
		}
	}
	return a
}
