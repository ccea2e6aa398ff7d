package core

import (
	"maps"
	"slices"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// joinerSolo returns member d, which joins a, b and c, in the switch stage.
func joinerSolo(t *testing.T) *solo {
	s := newSolo(t, "d")
	s.adopt(s.next(protocol.Switch, "abc", "abcd"))
	return s
}

func pullID(mode protocol.PullMode, session, seq uint64) protocol.PullID {
	return protocol.PullID{Mode: mode, Session: session, Seq: seq}
}

// takePulls is like take for pulls of all kinds, and returns their number.
func (s *solo) takePulls() int {
	return len(take[*protocol.CopyRanges](s)) + len(take[*protocol.DiffRanges](s)) + len(take[*protocol.PullKey](s))
}

// pullAnswer returns the code and the entries of the answer to a pull of any kind. ok is false for other messages.
func pullAnswer(b protocol.Body) (code protocol.Code, entries []protocol.SentCopy, ok bool) {
	switch b := b.(type) {
	case *protocol.RangesCopied:
		return b.Code, b.Entries, true
	case *protocol.RangesDiffed:
		return b.Code, b.Entries, true
	case *protocol.KeyPulled:
		return b.Code, b.Entries, true
	}
	return 0, nil, false
}

// finalAnswer skips the bulk copy of a fill, and waits until a source is asked for a comparison. It
// returns an answer that completes that.
func (s *solo) finalAnswer(f *session, from string, entries ...protocol.SentCopy) *protocol.RangesDiffed {
	s.t.Helper()
	f.bulk.missing = nil
	for range 1000 {
		if open := f.sources[from].diff.inFlight.open; len(open) > 0 {
			return &protocol.RangesDiffed{PullID: pullID(f.mode, f.id, open[0].seq), Done: true, Entries: entries}
		}
		s.pass(20 * ms)
		s.answerLossChecks() // so earlier pulls are lost
	}
	s.t.Fatalf("got no pull from %s, want one", from)
	return nil
}

// complete lets sources answer a comparison to its end, without any copy.
func (s *solo) complete(f *session, sources ...string) {
	s.t.Helper()
	for _, id := range sources {
		s.hear(id, s.finalAnswer(f, id))
	}
}

// singleAnswer returns an answer to a pull of the key in the active step.
func (s *solo) singleAnswer(entries ...protocol.SentCopy) *protocol.KeyPulled {
	f := &s.receiver.step
	return &protocol.KeyPulled{PullID: pullID(f.mode, f.id, f.serial), Key: s.key, Entries: entries}
}

func (s *solo) isFilled() bool { return s.Explain(s.key).Filled }

func TestKeyIsFilledOnlyByAnswersThatCoverIt(t *testing.T) {
	key := newSolo(t, "d").key
	corrupt := whole(key, metaOfB(5, 1))
	corrupt.Pages[0].Sum++
	type diffed = protocol.RangesDiffed
	for _, c := range []struct {
		name, from   string
		change       func(*diffed)
		changeSingle func(*protocol.KeyPulled)
		want         bool
	}{
		{"complete", "b", func(*diffed) {}, nil, true},
		{"ends after the key", "b", func(b *diffed) { b.Done, b.Next = false, startOf(key.Token()+1) }, nil, true},
		{"ends before the key", "b", func(b *diffed) { b.Done, b.Next = false, startOf(key.Token()) }, nil, false},
		{"to an earlier pull", "b", func(b *diffed) { b.Seq-- }, nil, false},
		{"from no source", "e", func(*diffed) {}, nil, false},
		{"single", "b", nil, func(*protocol.KeyPulled) {}, true},
		{"single, refused", "b", nil, func(b *protocol.KeyPulled) { b.Code = protocol.CodeReceiving }, false},
		{"single, corrupt", "b", nil, func(b *protocol.KeyPulled) { b.Entries = []protocol.SentCopy{corrupt} }, false},
	} {
		s := joinerSolo(t)
		s.complete(&s.receiver.step, "a")
		if answer := s.finalAnswer(&s.receiver.step, "b"); c.change != nil {
			c.change(answer)
			s.hear(c.from, answer)
		} else {
			single := s.singleAnswer()
			c.changeSingle(single)
			s.hear(c.from, single)
		}
		if got := s.isFilled(); got != c.want {
			t.Errorf("the second answer is %s: got filled %t, want %t", c.name, got, c.want)
		}
	}
}

func TestSingleAnswersAddUpOnlyWithinAStep(t *testing.T) {
	s := joinerSolo(t)
	s.hear("a", s.singleAnswer())
	s.adopt(s.next(protocol.Switch, "abc", "abcd"))
	for _, c := range []struct {
		from string
		want bool
	}{{"b", false}, {"a", true}} {
		s.hear(c.from, s.singleAnswer())
		if got := s.isFilled(); got != c.want {
			t.Errorf("after the answer of %s: got filled %t, want %t", c.from, got, c.want)
		}
	}
}

// a has listed a state that may be committed, and b has none.
func TestSourceCountsOnlyIfItSendsWhatItHasListed(t *testing.T) {
	key := newSolo(t, "d").key
	for _, c := range []struct {
		name               string
		answer             protocol.Fetched
		wantNow, wantWithC bool
	}{
		{"sent", protocol.Fetched{Entries: []protocol.SentCopy{whole(key, metaOfB(5, 1))}}, true, true},
		{"postponed", protocol.Fetched{Rest: []protocol.Key{key}}, false, false},
		{"vanished", protocol.Fetched{}, false, true},
	} {
		for _, hasSingle := range []bool{false, true} {
			s := joinerSolo(t)
			s.hear("a", s.finalAnswer(&s.receiver.step, "a", protocol.SentCopy{Key: key, Meta: metaOfB(5, 1)}))
			s.hear("b", s.singleAnswer())
			if hasSingle {
				s.hear("a", s.singleAnswer())
			}
			fetch := last[*protocol.Fetch](s)
			c.answer.Session, c.answer.Seq = fetch.Session, fetch.Seq
			s.hear("e", &c.answer) // it is no source
			s.hear("a", &c.answer)
			now := s.isFilled()
			s.hear("c", s.singleAnswer())
			if withC := s.isFilled(); now != c.wantNow || withC != c.wantWithC {
				t.Errorf("%s, single answer %t: got filled %t, and %t with c; want %t and %t",
					c.name, hasSingle, now, withC, c.wantNow, c.wantWithC)
			}
		}
	}
}

// a no longer has the state that it has listed. b has listed an older one, which may be committed.
func TestVanishedStateIsFetchedFromTheNextSource(t *testing.T) {
	s := joinerSolo(t)
	s.hear("a", s.finalAnswer(&s.receiver.step, "a", protocol.SentCopy{Key: s.key, Meta: metaOfB(5, 2)}))
	s.hear("b", s.singleAnswer(protocol.SentCopy{Key: s.key, Meta: metaOfB(5, 1)}))
	s.hear("c", s.singleAnswer())
	for _, c := range []struct {
		from       string
		entries    []protocol.SentCopy
		wantFilled bool
	}{{"a", nil, false}, {"b", []protocol.SentCopy{whole(s.key, metaOfB(5, 1))}, true}} {
		s.pass(20 * ms)
		fetches := takeTo[*protocol.Fetch](s, c.from)
		if len(fetches) != 1 {
			t.Fatalf("got %d Fetches to %s, want 1", len(fetches), c.from)
		}
		s.hear(c.from, &protocol.Fetched{Session: fetches[0].Session, Seq: fetches[0].Seq, Entries: c.entries})
		if got := s.isFilled(); got != c.wantFilled {
			t.Errorf("after the answer of %s: got filled %t, want %t", c.from, got, c.wantFilled)
		}
	}
}

func TestFetchOfEvictedKeyKeepsTheSource(t *testing.T) {
	s := joinerSolo(t)
	s.complete(&s.receiver.step, "a")
	s.receiver.discardIfVanished("a", []protocol.Key{s.key}, nil)
	if !s.receiver.step.sources["a"].done {
		t.Error("got a source that begins again, want it to stay complete")
	}
}

func TestMergeKeepsHigherPromiseAndNewerStamp(t *testing.T) {
	key := newSolo(t, "d").key
	for _, c := range []struct {
		sent protocol.SentCopy
		want protocol.CopyMeta
	}{
		{whole(key, metaOfB(7, 1)), metaOfB(7, 2)},
		{whole(key, metaOfB(5, 3)), metaOfB(6, 3)},
		{protocol.SentCopy{Key: key, Meta: metaOfB(7, 3)}, metaOfB(6, 2)}, // the promise waits for the pages
	} {
		s := joinerSolo(t)
		s.hear("a", s.singleAnswer(whole(key, metaOfB(6, 2))))
		s.hear("b", s.singleAnswer(c.sent))
		if got := s.meta(); got != c.want {
			t.Errorf("after %+v: got %v, want %v", c.sent, got, c.want)
		}
	}
}

// keyWhere returns a key whose location meets a condition.
func (s *solo) keyWhere(condition func(*location) bool) protocol.Key {
	s.t.Helper()
	for _, c := range manyCopies(200).Copies {
		if condition(s.cluster.placeKey(c.Key.Token(), c.Key)) {
			return c.Key
		}
	}
	s.t.Fatal("got no key with such a location")
	return protocol.Key{}
}

// Raft may have ended the step on the member's report. Its early copies may be of any age.
func TestRestartKeepsFilledCopiesAndDiscardsEarlyOnes(t *testing.T) {
	s := newSolo(t, "d")
	v := s.next(protocol.Switch, "abc", "abcd")
	v.Replicas = map[string]int{"": 2}
	v.Target = slices.Delete(slices.Clone(v.Next), 2, 3)
	s.adopt(v)
	s.pass(20 * ms)
	gained := s.keyWhere(func(p *location) bool { return p.counts })
	early := s.keyWhere(func(p *location) bool { return p.staysHere && !p.counts })
	s.hold(stored(gained, metaOfB(5, 1)))
	s.hold(stored(early, metaOfB(5, 1)))
	s.receiver.finishSession(&s.receiver.step)
	s.receiver.finishSession(&session{mode: protocol.PullRefill, id: 4})
	s.pass(20 * ms)

	c := NewShards(s.env.cfg, 1, 0, s.storage(), protocol.Saved{Placement: v})[0]
	if x := c.Explain(gained); !x.Filled || x.Copy.Stamp.IsZero() {
		t.Errorf("got %v of a gained key, filled %t, want its copy to count", x.Copy, x.Filled)
	}
	if got := c.Explain(early).Copy.Stamp; !got.IsZero() {
		t.Errorf("got the early copy %s, want none", got)
	}
}

// The member may have acknowledged a write of the key, although it has not filled the whole step.
func TestRestartDuringSwitchKeepsGainedCopies(t *testing.T) {
	s := joinerSolo(t)
	s.pass(20 * ms)
	s.hear("a", s.singleAnswer(whole(s.key, metaOfB(5, 1))))
	s.hear("b", s.singleAnswer())

	c := NewShards(s.env.cfg, 1, 0, s.storage(), protocol.Saved{Placement: s.Placement()})[0]
	if got, want := c.Explain(s.key).Copy.Stamp, metaOfB(5, 1).Stamp; got != want {
		t.Errorf("got the copy %s, want %s", got, want)
	}
}

// If all sources were declared lost, no answer is needed, so only the leftovers delay the fill.
func TestFillWaitsUntilLeftoversAreDiscarded(t *testing.T) {
	for _, areLost := range []bool{false, true} {
		s := newSolo(t, "d")
		s.env.cfg.Sizes.Walk = 1
		for _, c := range manyCopies(20).Copies {
			s.hold(c)
		}
		v := s.next(protocol.Switch, "abc", "abcd")
		for i := 0; areLost && i < 3; i++ {
			v.Lost = v.Version
			v.Members[i].GivenUp = true
		}
		s.receiver.throttled = true // otherwise it discards all without waiting for a tick
		s.adopt(v)
		if s.count() == 0 {
			t.Fatal("got no leftovers after the first step, want some")
		}
		for ticks := 0; s.count() > 0; ticks++ {
			if pulls := s.takePulls(); pulls > 0 || s.isFilled() || ticks > 1000 {
				t.Fatalf("lost %t: got %d pulls and filled %t with %d leftovers after %d ticks, want neither",
					areLost, pulls, s.isFilled(), s.count(), ticks)
			}
			s.pass(20 * ms)
		}
	}
}

func TestLastLeftoverCostsNoFurtherStep(t *testing.T) {
	s := joinerSolo(t)
	s.pass(20 * ms)
	b := bulkCopy{leftovers: slices.Clone(s.cluster.placement.ranges[:1])}
	if isDone := s.receiver.discardLeftovers(&b); !isDone || s.env.isResuming {
		t.Errorf("got done %t and a Resume %t, want done without one", isDone, s.env.isResuming)
	}
}

// A source that has restarted begins its answers again.
func TestFinishedFillIsReportedWithoutItsSources(t *testing.T) {
	s := joinerSolo(t)
	s.pass(20 * ms)
	s.receiver.finishSession(&s.receiver.step)
	s.pass(reportInterval)
	if got := last[*Report](s).What; got != protocol.ReportFilled {
		t.Errorf("got the report %v, want %v", got, protocol.ReportFilled)
	}
}

// Until the sums are built, a sum of zero does not show that a range is empty.
func TestLeftoversAreDiscardedBeforeSumsAreBuilt(t *testing.T) {
	s := newSolo(t, "d")
	s.env.cfg.Sizes.Walk = 1
	for _, c := range manyCopies(20).Copies {
		s.hold(c)
	}
	s.adopt(s.next(protocol.Switch, "abc", "abcd"))
	if isBuilt := s.copies.sums.isBuilt; isBuilt || s.count() > 0 {
		t.Errorf("got %d leftovers and built sums %t, want neither", s.count(), isBuilt)
	}
}

// Two types get a third replica, one after the other. The ranges of both steps are the same.
func TestLeftoversAreDiscardedForEachReplicaCount(t *testing.T) {
	s := newSolo(t, "c")
	s.hold(stored(s.key, metaOfB(5, 1)))
	counts := []map[string]int{{"": 2}, {"": 2, "other": 3}, {"": 2, "other": 3, s.key.Type: 3}}
	for i := range 2 {
		v := s.next(protocol.Copy, "abc", "abc")
		v.ChangeBegan = 5
		v.Replicas, v.NextReplicas = counts[i], counts[i+1]
		s.adopt(v)
		if isKept := s.count() > 0; isKept != (i == 0) {
			t.Errorf("step %d: got a copy: %t, want it to be discarded when its key is gained", i, isKept)
		}
	}
}

func TestRefillingMemberIsNoAnswerForItsShrinkingSet(t *testing.T) {
	s := stableSolo(t, "a")
	v := s.next(protocol.Switch, "abc", "ab")
	v.Members[0].Refilling = true
	s.adopt(v)
	s.complete(&s.receiver.step, "b")
	if s.receiver.step.done {
		t.Error("got a filled step with the answer of b alone, want it to wait for c or for the refill")
	}
}

// a refills, and b has answered that it has lost everything too.
func TestKeysStartEmptyOnlyIfAllReplicasHaveNothing(t *testing.T) {
	for _, c := range []struct {
		name, refilling      string
		code                 protocol.Code // of c's answer
		isEmpty              bool
		wantDone, wantReport bool
	}{
		{"is empty", "abc", protocol.CodeReceiving, true, true, false},
		{"has started empty", "abc", protocol.CodeOK, false, true, true},
		{"has pulled something", "abc", protocol.CodeReceiving, false, false, false},
		{"is at another version", "abc", protocol.CodeStale, true, false, false},
		{"has refilled since", "ab", protocol.CodeReceiving, true, false, false},
	} {
		s := stableSolo(t, "a")
		s.startRefill(c.refilling)
		f := &s.receiver.refill
		answer := s.finalAnswer(f, "b")
		answer.Code, answer.Empty = protocol.CodeReceiving, true
		s.hear("b", answer)
		answer = s.finalAnswer(f, "c")
		answer.Code, answer.Empty = c.code, c.isEmpty
		s.hear("c", answer)
		if reports := len(take[*Report](s)) > 0; f.done != c.wantDone || reports != c.wantReport {
			t.Errorf("c %s: got done %t and a report %t, want %t and %t", c.name, f.done, reports, c.wantDone, c.wantReport)
		}
	}
}

func TestJoinerWaitsForSourcesThatHaveLostTheirData(t *testing.T) {
	s := joinerSolo(t)
	s.startRefill("abc")
	for _, id := range []string{"a", "b", "c"} {
		answer := s.finalAnswer(&s.receiver.step, id)
		answer.Code, answer.Empty = protocol.CodeReceiving, true
		s.hear(id, answer)
	}
	if s.isFilled() {
		t.Error("got a filled key, want none")
	}
}

func TestRefillingSourceSaysWhetherItHasAnyState(t *testing.T) {
	s := stableSolo(t, "a")
	s.startRefill("abc")
	f := &s.receiver.refill
	promise := protocol.SentCopy{Key: s.key, Meta: protocol.CopyMeta{Promised: epochOfB(5)}}
	for i, c := range []struct {
		do        func()
		wantCode  protocol.Code
		wantEmpty bool
	}{
		{func() { s.receiver.mergeCopy(f, "c", &promise) }, protocol.CodeReceiving, true},
		{func() {
			s.hold(stored(s.key, metaOfB(5, 1))) // a write was faster than the pull
			s.receiver.mergeCopy(f, "c", new(whole(s.key, metaOfB(5, 1))))
		}, protocol.CodeReceiving, false},
		{func() { s.receiver.mergeCopy(f, "c", &promise) }, protocol.CodeReceiving, false},
		{func() { s.complete(f, "b", "c") }, protocol.CodeOK, false},
	} {
		c.do()
		s.hear("b", &protocol.DiffRanges{PullID: pullID(protocol.PullRefill, 2, 1), Digests: digestFrom(0)})
		if got := last[*protocol.RangesDiffed](s); got.Code != c.wantCode || got.Empty != c.wantEmpty {
			t.Errorf("%d: got %s, empty %t, want %s, %t", i, got.Code, got.Empty, c.wantCode, c.wantEmpty)
		}
	}
}

// The answer of b has left out the keys that it has gained with the new count.
func TestRefillBeginsAgainWithNewReplicaCounts(t *testing.T) {
	s := stableSolo(t, "a")
	s.startRefill("a")
	s.complete(&s.receiver.refill, "b")
	s.edit(func(v *protocol.Placement) { v.Version, v.Replicas = 6, map[string]int{"": 3} })
	s.complete(&s.receiver.refill, "c")
	if s.isFilled() {
		t.Error("got a filled key, want it to wait for a new answer of b")
	}
}

func TestUnregisteredProcessFillsNothing(t *testing.T) {
	for _, self := range []string{"a", "d"} {
		s := newSolo(t, self)
		v := s.next(protocol.Switch, "abc", "abcd")
		v.Members[0].Refilling = true
		v.Members[self[0]-'a'].Start++
		s.adopt(v)
		s.pass(100 * ms)
		if got := s.takePulls(); got > 0 {
			t.Errorf("%s: got %d pulls, want none", self, got)
		}
	}
}

func TestSourceRefusesPullThatDoesNotFit(t *testing.T) {
	diff := func(mode protocol.PullMode, session uint64, first ring.Token) protocol.Body {
		return &protocol.DiffRanges{PullID: pullID(mode, session, 1), Digests: digestFrom(first)}
	}
	bulk := func(session uint64) protocol.Body {
		return &protocol.CopyRanges{PullID: pullID(protocol.PullCopy, session, 1)}
	}
	single := func(mode protocol.PullMode, session uint64) protocol.Body {
		return &protocol.PullKey{PullID: pullID(mode, session, 1)}
	}
	for _, c := range []struct {
		name    string
		self    string
		stage   protocol.Stage
		from    string // c is refilling
		pull    protocol.Body
		hasSums bool
		want    protocol.Code
	}{
		{"comparison", "a", protocol.Switch, "d", diff(protocol.PullSwitch, 5, 0), true, protocol.CodeOK},
		{"without sums", "a", protocol.Switch, "d", diff(protocol.PullSwitch, 5, 0), false, protocol.CodeReceiving},
		{"with a gap", "a", protocol.Switch, "d", diff(protocol.PullSwitch, 5, 1), true, protocol.CodeRejected},
		{"too early", "a", protocol.Copy, "d", diff(protocol.PullSwitch, 5, 0), true, protocol.CodeStale},
		{"earlier step", "a", protocol.Switch, "d", diff(protocol.PullSwitch, 4, 0), true, protocol.CodeStale},
		{"copy", "a", protocol.Copy, "d", bulk(5), false, protocol.CodeOK},
		{"copy, earlier step", "a", protocol.Copy, "d", bulk(4), true, protocol.CodeStale},
		{"copy, no step", "a", protocol.Stable, "d", bulk(0), true, protocol.CodeStale},
		{"copy, earlier step, refilling", "c", protocol.Copy, "d", bulk(4), true, protocol.CodeStale},
		{"refill", "a", protocol.Stable, "c", diff(protocol.PullRefill, 3, 0), true, protocol.CodeOK},
		{"refill, ended", "a", protocol.Stable, "b", diff(protocol.PullRefill, 2, 0), true, protocol.CodeStale},
		{"refill, other store", "a", protocol.Stable, "c", diff(protocol.PullRefill, 9, 0), true, protocol.CodeStale},
		{"single, too early", "a", protocol.Copy, "d", single(protocol.PullSwitch, 5), true, protocol.CodeStale},
		{"single, too early, not in S", "d", protocol.Copy, "c", single(protocol.PullSwitch, 5), true, protocol.CodeStale},
		{"not in S", "d", protocol.Switch, "c", single(protocol.PullRefill, 3), true, protocol.CodeMoved},
	} {
		s := newSolo(t, c.self)
		v := s.next(c.stage, "abc", "abcd")
		v.Members[2].Refilling = true
		s.adopt(v)
		s.copies.sums.isBuilt = c.hasSums
		s.effects = nil
		s.hear(c.from, c.pull)
		if got, _, ok := pullAnswer(last[protocol.Body](s)); !ok || got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

// The source also has orphans, which may be states of keys that were deleted and collected since.
func TestSourceListsExactlyTheKeysThatTheReceiverFillsFromIt(t *testing.T) {
	s := newSolo(t, "a")
	v := s.next(protocol.Switch, "abcd", "abcde")
	v.Replicas = map[string]int{"": 2}
	v.Members[1].Refilling = true
	s.adopt(v)
	copies := manyCopies(100).Copies
	for _, c := range copies {
		s.hold(c)
	}
	for _, c := range []struct {
		to     string
		pull   protocol.PullID
		layout *ring.Ring // on which it has the keys; nil: it needs none
	}{
		{"e", pullID(protocol.PullSwitch, 5, 1), s.cluster.placement.next},
		{"c", pullID(protocol.PullSwitch, 5, 1), nil},
		{"b", pullID(protocol.PullRefill, 2, 1), s.cluster.placement.base},
	} {
		got, want := map[protocol.Key]bool{}, map[protocol.Key]bool{}
		for _, x := range copies {
			isSource := slices.Contains(s.cluster.placement.base.Replicas(x.Key.Token(), 2), "a")
			if isSource && c.layout != nil && slices.Contains(c.layout.Replicas(x.Key.Token(), 2), c.to) {
				want[x.Key] = true
			}
		}
		s.hear(c.to, &protocol.DiffRanges{PullID: c.pull, Digests: digestFrom(0)})
		for _, e := range last[*protocol.RangesDiffed](s).Entries {
			got[e.Key] = true
		}
		if !maps.Equal(got, want) || c.layout != nil && len(want) == 0 {
			t.Errorf("%s: got the keys %v, want %v", c.to, got, want)
		}
	}
}

func TestFetchHasOnlyFilledKeysAndALimitedSize(t *testing.T) {
	s := stableSolo(t, "a")
	s.env.cfg.Sizes.PullBytes = 1
	s.hold(stored(s.key, metaOfB(5, 1)))
	fetch := &protocol.Fetch{Keys: []protocol.Key{s.key, s.key}}
	s.hear("b", fetch)
	if got := last[*protocol.Fetched](s); len(got.Entries) != 1 || len(got.Rest) != 1 {
		t.Errorf("got %+v, want one copy, and one key for the next Fetch", got)
	}
	s.startRefill("a")
	s.hear("b", fetch)
	if got := last[*protocol.Fetched](s); len(got.Entries) > 0 {
		t.Errorf("got %+v from a member that refills, want no copy", got)
	}
}

// Each key is compared with the rings themselves.
func TestAssignmentHasExactlyTheRangesAndSourcesOfAMember(t *testing.T) {
	for _, c := range []struct {
		base, next, target string
		replicas           int
	}{{"abc", "abcd", "abd", 2}, {"abcd", "abc", "abc", 2}, {"abc", "ab", "ab", 3}, {"abc", "abcd", "abd", 1}} {
		for _, self := range []string{"a", "c", "d"} {
			s := newSolo(t, self)
			v := s.next(protocol.Switch, c.base, c.next)
			v.Target = s.next(protocol.Stable, c.target, c.target).Base
			v.Replicas = map[string]int{"": c.replicas}
			v.NoSingles = true
			s.adopt(v)
			a := s.cluster.placement.Assignment
			var step, refill [][]string
			gains := false
			for _, r := range []*ring.Ring{a.base, a.next, a.target} {
				for arc := range r.Arcs() {
					holds := func(r *ring.Ring) bool { return slices.Contains(r.Replicas(arc.Hi, c.replicas), self) }
					from := a.base.Replicas(arc.Hi, c.replicas)
					inNext := c.replicas > 1 && holds(a.next)
					gains = gains || inNext && !holds(a.base)
					if inNext && (!holds(a.base) || len(c.next) < c.replicas) {
						step = append(step, from)
					}
					if holds(a.base) {
						refill = append(refill, from)
					}
					got := slices.ContainsFunc(a.ranges, func(x assignedRange) bool { return x.First <= arc.Hi && arc.Hi <= x.Last })
					if want := holds(a.base) || inNext || c.replicas > 1 && holds(a.target); got != want {
						t.Errorf("%+v, %s: got a range with token %d: %t, want %t", c, self, arc.Hi, got, want)
					}
				}
			}
			step, refill = distinctSets(step), distinctSets(refill)
			hasSameNeeds := slices.EqualFunc(a.stepNeeds, step, slices.Equal) && slices.EqualFunc(a.refillNeeds, refill, slices.Equal)
			if !hasSameNeeds || a.gains != gains {
				t.Errorf("%+v, %s: got the sources %v and %v, gains %t; want %v and %v, %t",
					c, self, a.stepNeeds, a.refillNeeds, a.gains, step, refill, gains)
			}
		}
	}
}

// An earlier loss of another member must not let a member count for the keys that it alone had. Its
// promises are lost too, so it has to refuse all earlier epochs.
func TestOnlyReplicaRefillsWithFloorAfterUnrelatedLoss(t *testing.T) {
	s := newSolo(t, "a")
	v := s.next(protocol.Stable, "a", "a")
	v.Lost = 2
	v.Members[0].Refilling = true
	s.adopt(v)
	s.pass(100 * ms)
	if got := s.copies.floor.Version; got != v.Version {
		t.Errorf("got a floor at version %d, want %d", got, v.Version)
	}
}

// A member fills a step and refills at the same time.
func TestRefillDelaysReportAndKeepsMarkOfStep(t *testing.T) {
	s := newSolo(t, "a")
	v := s.next(protocol.Switch, "abcd", "abc")
	v.Replicas = map[string]int{"": 3}
	v.Members[0].Refilling = true
	s.adopt(v)
	for _, id := range []string{"b", "c", "d"} {
		if !s.receiver.step.done {
			s.complete(&s.receiver.step, id)
		}
	}
	s.pass(2 * reportInterval)
	if !s.receiver.step.done || s.receiver.complete() {
		t.Fatalf("got the step done: %t, and the refill done: %t; want only the step", s.receiver.step.done, s.receiver.complete())
	}
	if got := take[*Report](s); len(got) > 0 {
		t.Errorf("got the report %s, want none", got[0].What)
	}
	if got := s.copies.readMark(cleanMark).Version; got != v.StepBegan {
		t.Errorf("got the mark of step %d, want %d", got, v.StepBegan)
	}
}

func TestAnswerWithoutAFillIsIgnored(t *testing.T) {
	s := stableSolo(t, "a")
	answer := s.singleAnswer(whole(s.key, metaOfB(5, 1)))
	answer.Session = 1 // 0 is that of an inquiry
	s.hear("b", answer)
	if got := s.meta(); !got.Stamp.IsZero() {
		t.Errorf("got the copy %v, want none", got)
	}
}

func TestReceiverTakesTheFloorOfItsSource(t *testing.T) {
	s := stableSolo(t, "b")
	want := metaOfB(5, 1).Promised
	s.receiver.mergeCopy(&s.receiver.refill, "a", &protocol.SentCopy{Meta: protocol.CopyMeta{Promised: want}})
	if got := s.copies.floor; got != want {
		t.Errorf("got the floor %v, want %v", got, want)
	}
}

func TestAnswerForOneKeyCountsOnlyInItsSession(t *testing.T) {
	s := &slot{one: &answered{session: 1, by: []string{"a"}}}
	if same, later := s.answered(1, "a"), s.answered(2, "a"); !same || later {
		t.Errorf("got %t in the same session and %t in a later one, want true and false", same, later)
	}
}
