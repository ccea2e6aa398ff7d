package core

import (
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// joinOfB returns a placement in which member b copies all keys of member a.
func joinOfB(rate int64) *protocol.Placement {
	members := []ring.Member{{ID: "a", Weight: 1}, {ID: "b", Weight: 1}}
	return &protocol.Placement{Revision: 2, Version: 2, StepBegan: 2, StageBegan: 2, Stage: protocol.Copy,
		Rate: rate, Base: members[:1], Next: members, Target: members,
		Members: []protocol.MemberInfo{{ID: "a", Incarnation: 1}, {ID: "b", Incarnation: 1}},
		Ring:    ring.Params{Hash: ring.HashV1, VNodes: 4}, Replicas: map[string]int{"": 2}}
}

// countPages returns the number of pages that each member of a scene has been sent so far.
func (s *scene) countPages() map[string]int {
	pages := map[string]int{}
	s.drop = func(m protocol.Message) bool {
		_, entries, _ := pullAnswer(m.Body)
		if b, ok := m.Body.(*protocol.Fetched); ok {
			entries = b.Entries
		}
		for _, e := range entries {
			pages[m.To] += len(e.Pages)
		}
		return false
	}
	return pages
}

// TestPagesTravelOnce changes some states and all promises between the two stages of a join. Only the pages
// of those states may travel again. A key without a quorum gets new promises all the time.
func TestPagesTravelOnce(t *testing.T) {
	const keys, writtenEvery = 2000, 10
	s := newScene(4, func(id string) *contents { return manyCopies(map[string]int{"a": keys, "b": keys, "c": keys}[id]) })
	pages, four := s.countPages(), map[string]int{"": 4}
	s.run(1000*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 6, 6, protocol.Copy, "abc", "abcd", "", four)})
	for _, id := range s.ids[:3] {
		c := s.cores[id]
		for i, x := range c.Snapshot() {
			slot := c.copies.slot(x.Key)
			if c.copies.promise(slot, protocol.Epoch{Version: 6, Number: 1, Member: "a"}); i%writtenEvery == 0 {
				c.copies.install(slot, protocol.Epoch{},
					protocol.Stamp{Epoch: protocol.Epoch{Version: 6, Number: 1, Member: "a"}, Seq: 1}, x.Pages)
			}
		}
		c.storage().apply(c.Step(s.now, &PlacementChanged{Placement: s.placement(2, 7, 6, protocol.Switch, "abc", "abcd", "", four)}, nil))
	}
	s.step("d", s.now, &PlacementChanged{Placement: s.cores["a"].Placement()})
	s.pass(3000 * ms)
	if want := keys + keys/writtenEvery; pages["d"] != want {
		t.Errorf("got %d pages, want %d", pages["d"], want)
	}
	if !reflect.DeepEqual(s.cores["a"].Snapshot(), s.cores["d"].Snapshot()) {
		t.Error("the copies of a and d differ")
	}
}

// TestLaterJoinersCopyEarly adds three members. Each one must have its copies during the first step, count
// for none of them before its own step, receive none twice, and drop them after an abort.
func TestLaterJoinersCopyEarly(t *testing.T) {
	const keys = 1000
	s := newScene(6, func(id string) *contents { return manyCopies(map[string]int{"a": keys, "b": keys, "c": keys}[id]) })
	pages, f := s.countPages(), s.cores["f"]
	enter := func(version, began uint64, stage protocol.Stage, base, next string) {
		v := s.placement(version, version, began, stage, base, next, "", map[string]int{"": 3})
		if stage != protocol.Stable {
			v.ChangeBegan, v.Target = 6, s.placement(0, 0, 0, protocol.Stable, "", "abcdef", "", nil).Next
		}
		for _, id := range s.ids {
			s.step(id, s.now, &PlacementChanged{Placement: v})
		}
		s.pass(3000 * ms)
	}
	enter(6, 6, protocol.Copy, "abc", "abcd")
	early := maps.Clone(pages)
	enter(7, 6, protocol.Switch, "abc", "abcd")
	enter(8, 8, protocol.Copy, "abcd", "abcde")
	enter(9, 8, protocol.Switch, "abcd", "abcde")
	for _, x := range manyCopies(keys).Copies {
		isHeld := slices.Contains(f.cluster.placement.target.Replicas(x.Key.Token(), 3), "f")
		if e := f.Explain(x.Key); e.Filled || isHeld != (e.Copy.Stamp == x.Meta.Stamp) {
			t.Fatalf("f will hold %s: %t; it has stamp %s, and counts: %t", x.Key, isHeld, e.Copy.Stamp, e.Filled)
		}
	}
	if !maps.Equal(pages, early) {
		t.Errorf("got %v pages in the first stage and %v in all, want the same", early, pages)
	}
	if enter(10, 10, protocol.Stable, "abcd", "abcd"); f.count() > 0 {
		t.Errorf("f has %d copies after the abort, want 0", f.count())
	}
}

// TestSourceKeepsTheRate lets four members copy from one. Together they must not get more than the rate, and
// none may starve.
func TestSourceKeepsTheRate(t *testing.T) {
	const keys, size, rate, seconds = 2000, 8 << 10, 1 << 20, 10
	held := largeCopies(keys, size)
	s := newScene(5, func(id string) *contents { return map[string]*contents{"a": held}[id] })
	v := s.placement(1, 6, 6, protocol.Copy, "a", "ab", "", map[string]int{"": 5})
	v.Rate, v.Target = rate, s.placement(0, 0, 0, protocol.Stable, "", "abcde", "", nil).Next
	s.run(seconds*1000*ms, map[protocol.Time]*protocol.Placement{0: v})
	var got []int
	for _, id := range s.ids[1:] {
		got = append(got, int(s.cores[id].receiver.taken)*size)
	}
	if all := got[0] + got[1] + got[2] + got[3]; all < rate*seconds*9/10 || all > rate*seconds+rateBurst || slices.Min(got) < all/8 {
		t.Errorf("got %v bytes, want about %d each", got, rate*seconds/4)
	}
}

// TestSubtract compares subtract with sets of tokens.
func TestSubtract(t *testing.T) {
	const tokens = 12
	r := rand.New(rand.NewPCG(1, 2))
	draw := func() (out []assignedRange) {
		for w := range 2 {
			for first, last := r.IntN(4), 0; first < tokens; first = last + 1 + r.IntN(4) {
				last = min(first+r.IntN(5), tokens-1)
				at := protocol.TokenRange{First: lastToken - tokens + 1 + ring.Token(first), Last: lastToken - tokens +
					1 + ring.Token(last)}
				out = append(out, assignedRange{TokenRange: at, counts: replicaCounts{w, w}})
			}
		}
		return out
	}
	count := func(ranges []assignedRange, w int, t ring.Token) (n int) {
		for _, x := range ranges {
			if x.counts.base == w && x.First <= t && t <= x.Last {
				n++
			}
		}
		return n
	}
	for range 2000 {
		a, b := draw(), draw()
		got := subtract(a, b)
		for i := range 2 * tokens {
			if w, at := i%2, lastToken-ring.Token(i/2); count(got, w, at) != max(count(a, w, at)-count(b, w, at), 0) {
				t.Fatalf("%v without %v: got %v", a, b, got)
			}
		}
	}
}

// TestBulkCopyAvoidsSilentSource breaks the link to one source, which is not marked down. The others must
// take over its part, and much sooner if the failure detector reports it.
func TestBulkCopyAvoidsSilentSource(t *testing.T) {
	held := largeCopies(400, 32<<10)
	for _, isReported := range []bool{true, false} {
		s := newScene(4, func(id string) *contents { return map[string]*contents{"a": held, "b": held, "c": held}[id] })
		s.drop = func(m protocol.Message) bool { return m.To == "a" }
		s.place(s.placement(1, 6, 6, protocol.Copy, "abc", "abcd", "", map[string]int{"": 4}), s.ids...)
		s.pass(100 * ms)
		if isReported {
			s.know(Reach{Unreachable: [][2]string{{"a", "d"}}}, "d")
		} else {
			s.pass(stallTimeout)
		}
		s.pass(unreachableTimeout)
		if got := s.cores["d"].count(); got != len(held.Copies) {
			t.Errorf("reported %t: got %d copies, want %d", isReported, got, len(held.Copies))
		}
	}
}
