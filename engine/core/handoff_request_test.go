package core

import (
	"slices"
	"testing"

	"chainmail/engine/protocol"
)

// requestSolo returns member a with an open request to b.
func requestSolo(t *testing.T) (*solo, *request) {
	s := stableSolo(t, "a")
	r := new(request)
	s.cluster.beginRequest(r, "b")
	return s, r
}

// poll polls a request in each tick for some time, and reports whether it is still open.
func (s *solo) poll(r *request, d protocol.Time) (isOpen bool) {
	for range d / (20 * ms) {
		s.pass(20 * ms)
		isOpen = s.cluster.checkForLoss(r)
	}
	return isOpen
}

// checkAge is the first tick at which a request is followed by a LossCheck.
const checkAge = lossCheckInterval + 10*ms

func TestRequestAcceptsOnlyItsAnswerAndOnlyOnce(t *testing.T) {
	_, r := requestSolo(t)
	seq := r.seq
	got := []bool{r.accept(seq + 1), r.accept(seq), r.accept(seq), r.accept(0)}
	if want := []bool{false, true, false, false}; !slices.Equal(got, want) {
		t.Errorf("another answer, its own, a duplicate and one without a number: got %v, want %v", got, want)
	}
}

func TestRequestsShareOneLossCheckInEachInterval(t *testing.T) {
	s, r := requestSolo(t)
	other := *r
	s.poll(&request{to: "c"}, 20*ms) // it is closed
	if s.poll(r, checkAge-40*ms); len(take[*protocol.LossCheck](s)) > 0 {
		t.Error("got a LossCheck for a new request, want none")
	}
	s.poll(r, 2*checkAge)
	s.cluster.checkForLoss(&other)
	if s.poll(&request{to: "c"}, 40*ms) {
		t.Error("got an open request, want it to stay closed")
	}
	if got := recipients[*protocol.LossCheck](s); got != "bb" {
		t.Errorf("got LossChecks to %q, want two to b", got)
	}
}

func TestRequestIsLostOnlyIfALaterCheckOvertakesIt(t *testing.T) {
	answer := func(s *solo, from string, before uint64) { s.hear(from, &protocol.LossChecked{Before: before}) }
	for _, c := range []struct {
		name     string
		do       func(s *solo, r *request, check uint64)
		wantOpen bool
	}{
		{"nothing arrives", func(s *solo, r *request, _ uint64) { s.poll(r, 2*stallTimeout) }, true},
		{"the check is answered", func(s *solo, _ *request, check uint64) { answer(s, "b", check) }, false},
		{"another member answers", func(s *solo, _ *request, check uint64) { answer(s, "c", check) }, true},
		{"it waits for the rate limit", func(s *solo, r *request, _ uint64) { answer(s, "b", r.seq) }, true},
		{"a check of an earlier process is answered", func(s *solo, _ *request, check uint64) { answer(s, "b", check+1) }, true},
		{"an earlier check is answered", func(s *solo, r *request, check uint64) {
			s.cluster.beginRequest(r, "b")
			answer(s, "b", check)
		}, true},
		{"an earlier check is answered too", func(s *solo, r *request, check uint64) {
			answer(s, "b", check)
			answer(s, "b", r.seq)
		}, false},
		{"the member is marked down", func(s *solo, _ *request, _ uint64) { s.markDown("b") }, false},
	} {
		s, r := requestSolo(t)
		s.poll(r, checkAge+20*ms)
		c.do(s, r, last[*protocol.LossCheck](s).Seq)
		if got := s.cluster.checkForLoss(r); got != c.wantOpen || s.cluster.isAwaited(r) && !got {
			t.Errorf("%s: got open %t and awaited %t, want open %t", c.name, got, s.cluster.isAwaited(r), c.wantOpen)
		}
	}
}

func TestRequestIsAwaitedWhileItsMemberIsHeard(t *testing.T) {
	apart := Reach{Unreachable: [][2]string{{"a", "b"}}}
	for _, c := range []struct {
		name string
		do   func(s *solo, r *request)
		want bool
	}{
		{"slow", func(s *solo, r *request) { s.poll(r, stallTimeout) }, true},
		{"silent", func(s *solo, r *request) { s.poll(r, stallTimeout+20*ms) }, false},
		{"reported as unreachable", func(s *solo, r *request) {
			s.scene.know(apart, "a")
			s.poll(r, unreachableTimeout)
		}, true},
		{"unreachable and silent", func(s *solo, r *request) {
			s.scene.know(apart, "a")
			s.poll(r, unreachableTimeout+20*ms)
		}, false},
		{"unreachable, but it has answered a check late", func(s *solo, r *request) {
			s.scene.know(apart, "a")
			s.poll(r, 2*unreachableTimeout)
			s.hear("b", &protocol.LossChecked{Before: r.seq})
			s.cluster.beginRequest(r, "b")
			s.poll(r, 2*unreachableTimeout)
		}, true},
		{"waiting for its rate limit", func(s *solo, r *request) {
			s.poll(r, stallTimeout)
			s.hear("b", &protocol.LossChecked{Before: r.seq})
			s.poll(r, stallTimeout)
		}, true},
	} {
		s, r := requestSolo(t)
		c.do(s, r)
		if got := s.cluster.isAwaited(r); got != c.want || !r.accept(r.seq) {
			t.Errorf("b is %s: got awaited %t, want %t, and that its answer still counts", c.name, got, c.want)
		}
	}
}

func TestLossCheckSparesPullThatWaitsForTheRateLimit(t *testing.T) {
	s := newSolo(t, "a")
	v := s.next(protocol.Copy, "abc", "abcd")
	v.Rate = 1
	s.adopt(v)
	s.pass(20 * ms)
	s.source.credit.chargeBytes(1 << 20)
	s.hear("d", &protocol.CopyRanges{PullID: pullID(protocol.PullCopy, v.StepBegan, 6)})
	s.hear("d", &protocol.CopyRanges{PullID: pullID(protocol.PullCopy, v.StepBegan, 7)}) // d has given up the first
	s.hear("d", &protocol.CopyRanges{PullID: pullID(protocol.PullRefill, 4, 8)})
	s.hear("e", &protocol.CopyRanges{PullID: pullID(protocol.PullCopy, v.StepBegan, 3)})
	for from, want := range map[string]uint64{"b": 9, "d": 7, "e": 3} {
		s.hear(from, &protocol.LossCheck{Seq: 9})
		if got := last[*protocol.LossChecked](s).Before; got != want {
			t.Errorf("%s: got all requests answered before %d, want %d", from, got, want)
		}
	}
}

// transferScene has d take the place of c, while b lacks some states. So there are requests of all
// kinds. done reports whether the work is finished.
func transferScene() (s *scene, run func(), done func() bool) {
	const keys = 100
	s = newScene(4, func(id string) *contents { return manyCopies(map[string]int{"a": keys, "b": keys - 10, "c": keys}[id]) })
	three := map[string]int{"": 3}
	run = func() {
		s.run(24_000*ms, map[protocol.Time]*protocol.Placement{
			0:           s.placement(1, 7, 6, protocol.Switch, "abc", "abd", "", three),
			12_000 * ms: s.placement(2, 8, 0, protocol.Stable, "abd", "abd", "", three),
		})
	}
	isFilled := false
	s.on = func(id string, x Effect) {
		r, ok := x.(*Report)
		isFilled = isFilled || ok && id == "d" && r.What == protocol.ReportFilled
	}
	return s, run, func() bool { return isFilled && s.cores["b"].count() == keys && s.cores["c"].count() == 0 }
}

func TestLostTransferMessagesAreRepeated(t *testing.T) {
	for _, kind := range []protocol.Kind{
		protocol.KindCopyRanges, protocol.KindRangesCopied, protocol.KindDiffRanges, protocol.KindRangesDiffed,
		protocol.KindFetch, protocol.KindFetched, protocol.KindCompare, protocol.KindCompared,
		protocol.KindOffer, protocol.KindOffered,
	} {
		s, run, done := transferScene()
		sent := map[[2]string]int{}
		s.drop = func(m protocol.Message) bool {
			onlyNames(m)
			sumsDiffer(m)
			link := [2]string{m.From, m.To}
			if m.Body.Kind() == kind {
				sent[link]++
			}
			return m.Body.Kind() == kind && sent[link] <= 3
		}
		if run(); !done() || len(sent) == 0 {
			t.Errorf("kind %d: got done %t after the messages %v, want true", kind, done(), sent)
		}
	}
}

// subjectsOf returns what a request of a transfer asks for, or nil for other messages.
func subjectsOf(body protocol.Body) (subjects []any) {
	switch b := body.(type) {
	case *protocol.CopyRanges:
		return []any{b.Ranges[0]}
	case *protocol.DiffRanges:
		return []any{b.From}
	case *protocol.Compare:
		return []any{b.Digests[0]}
	case *protocol.Fetch:
		for _, k := range b.Keys {
			subjects = append(subjects, k)
		}
	case *protocol.Offer:
		for _, e := range b.Entries {
			subjects = append(subjects, e.Key)
		}
	}
	return subjects
}

func TestSlowAnswersCauseNoRepeat(t *testing.T) {
	const delay = 1200 * ms
	s, run, done := transferScene()
	s.drop = func(m protocol.Message) bool {
		onlyNames(m)
		return sumsDiffer(m)
	}
	arrivals := map[[4]any]protocol.Time{} // by link, kind and subject
	s.delay(func(m protocol.Message) protocol.Time {
		if isAnswer(m.Body) {
			return 0
		}
		for _, subject := range subjectsOf(m.Body) {
			id := [4]any{m.From, m.To, m.Body.Kind(), subject}
			if s.now < arrivals[id] {
				t.Fatalf("at %d ms: got a repeat of %v, which is still on its way", s.now/ms, id)
			}
			arrivals[id] = s.now + delay
		}
		return delay
	})
	run()
	if dropped := s.cores["d"].Stats().DroppedAnswers; !done() || dropped > 0 {
		t.Errorf("got done %t and %d dropped answers, want true and 0", done(), dropped)
	}
}

// a has begun to answer a comparison. Its further answers are slow or lost, but it answers LossChecks.
func TestOnlyASourceWhosePullsAreLostGivesWayToOthers(t *testing.T) {
	for _, areLost := range []bool{false, true} {
		s := joinerSolo(t)
		f := &s.receiver.step
		answer := s.finalAnswer(f, "a")
		answer.Done, answer.Next = false, startOf(1)
		s.hear("a", answer)
		s.effects = nil
		for range 100 {
			s.pass(20 * ms)
			if !areLost {
				takeTo[*protocol.LossCheck](s, "a")
			}
			s.answerLossChecks()
		}
		if got := len(takeTo[*protocol.DiffRanges](s, "b")) > 0; got != areLost {
			t.Errorf("they are lost: %t; got a pull from b: %t", areLost, got)
		}
	}
}

func TestDroppedAnswersAreCounted(t *testing.T) {
	s := joinerSolo(t)
	s.hear("a", &protocol.RangesCopied{})
	s.hear("a", &protocol.RangesDiffed{})
	s.hear("a", &protocol.Fetched{})
	if got := s.Stats().DroppedAnswers; got != 3 {
		t.Errorf("got %d dropped answers, want 3", got)
	}
}

// a and b have listed the same state, and a is asked for it first.
func TestFetchGoesToAnotherSourceOnlyIfItIsLostOrHasStalled(t *testing.T) {
	for _, c := range []struct {
		name string
		do   func(*solo)
		want string
	}{
		{"slow", func(s *solo) { s.pass(stallTimeout - 100*ms) }, ""},
		{"lost", func(s *solo) { s.pass(checkAge); s.answerLossChecks() }, "b"},
		{"stalled", func(s *solo) { s.pass(stallTimeout) }, "b"},
	} {
		s := joinerSolo(t)
		listed := protocol.SentCopy{Key: s.key, Meta: metaOfB(5, 1)}
		s.hear("a", s.finalAnswer(&s.receiver.step, "a", listed))
		s.hear("b", s.finalAnswer(&s.receiver.step, "b", listed))
		s.effects = nil
		c.do(s)
		s.pass(60 * ms)
		if got := recipients[*protocol.Fetch](s); got != c.want {
			t.Errorf("it is %s: got Fetches to %q, want %q", c.name, got, c.want)
		}
	}
}

// The link from d to one source breaks for good, when that has listed a whole backlog of states.
func TestFillEndsWithoutSilentSource(t *testing.T) {
	s := newScene(4, func(id string) *contents { return manyCopies(map[string]int{"a": 1000, "b": 1000, "c": 1000}[id]) })
	d := s.cores["d"].receiver
	d.env.cfg.Sizes.FetchKeys = 2 // so that pulls outrun fetches
	silent := ""
	s.drop = func(m protocol.Message) bool {
		onlyNames(m)
		if silent == "" && m.Body.Kind() == protocol.KindFetch && d.backlogged(&d.step) {
			silent = m.To
			s.know(Reach{Unreachable: [][2]string{{silent, "d"}}}, "d")
		}
		return m.From == silent && m.To == "d" || m.From == "d" && m.To == silent
	}
	switching := s.placement(1, 7, 6, protocol.Switch, "abc", "abcd", "", map[string]int{"": 4})
	s.run(stallTimeout, map[protocol.Time]*protocol.Placement{0: switching})
	if silent == "" || !d.step.done {
		t.Errorf("got the silent source %q, and the fill done: %t (%s); want one, and true", silent, d.step.done, d.step.missing())
	}
}

// a gains ranges in this step and in later ones. When the switch stage begins, its early copies wait for
// the rate limit of the sources.
func TestComparisonDoesNotWaitForEarlyCopies(t *testing.T) {
	s := newScene(6, func(string) *contents { return nil })
	three := map[string]int{"": 3}
	copying := s.placement(1, 7, 7, protocol.Copy, "abcdef", "abcde", "", three)
	switching := s.placement(2, 8, 7, protocol.Switch, "abcdef", "abcde", "", three)
	for _, v := range []*protocol.Placement{copying, switching} {
		v.Target = s.placement(1, 7, 7, protocol.Copy, "abc", "abc", "", three).Base
		v.Rate = 1 << 20
	}
	a := s.cores["a"].receiver
	isLimited := false
	s.drop = func(m protocol.Message) bool {
		if m.From == "a" && m.Body.Kind() == protocol.KindCopyRanges && a.phaseOf(&a.step) == copyingEarly {
			isLimited = true
			s.cores[m.To].source.credit.chargeBytes(30 << 20)
		}
		return false
	}
	s.step("a", 0, &PlacementChanged{Placement: copying})
	a.step.bulk.missing = slices.DeleteFunc(a.step.bulk.missing, isActive) // or one round would get all ranges
	for _, src := range a.step.sources {
		src.bulkPull = request{}
	}
	s.queue = nil
	s.run(2000*ms, map[protocol.Time]*protocol.Placement{0: copying, 1000 * ms: switching})
	if !isLimited || !a.step.done {
		t.Errorf("got a limited early copy: %t, and the fill done: %t; want both", isLimited, a.step.done)
	}
}

// d has asked for copies in one step, and gets the answer in the next one.
func TestCopiesFromAnEarlierStepAreKeptOnlyWithinAChange(t *testing.T) {
	for _, isSameChange := range []bool{true, false} {
		s := newSolo(t, "d")
		first := s.next(protocol.Copy, "abc", "abcd")
		first.ChangeBegan = first.Version
		s.adopt(first)
		s.pass(20 * ms)
		var from string
		var pull *protocol.CopyRanges
		for _, id := range []string{"a", "b", "c"} {
			for _, b := range takeTo[*protocol.CopyRanges](s, id) {
				from, pull = id, b
			}
		}
		second := s.next(protocol.Copy, "abc", "abcd")
		second.ChangeBegan = second.Version
		if isSameChange {
			second.ChangeBegan = first.ChangeBegan
		}
		s.adopt(second)
		s.hear(from, &protocol.RangesCopied{PullID: pull.PullID, Entries: []protocol.SentCopy{whole(s.key, metaOfB(5, 1))}})
		if isKept := !s.meta().Stamp.IsZero(); isKept != isSameChange {
			t.Errorf("in the same change: %t; got the copy %v", isSameChange, s.meta())
		}
	}
}

func TestRefusedBulkCopyIsAskedForAgain(t *testing.T) {
	s := newSolo(t, "d")
	s.adopt(s.next(protocol.Copy, "abc", "abcd"))
	s.pass(20 * ms)
	want := sizeOf(s.receiver.step.bulk.missing)
	refused := 0
	for _, id := range []string{"a", "b", "c"} {
		for _, pull := range takeTo[*protocol.CopyRanges](s, id) {
			s.hear(id, &protocol.RangesCopied{PullID: pull.PullID, Code: protocol.CodeStale})
			refused++
		}
	}
	s.pass(2 * pullRetryDelay)
	if got, pulls := sizeOf(s.receiver.step.bulk.missing), s.takePulls(); got != want || refused == 0 || pulls == 0 {
		t.Errorf("got %v of the tokens missing and %d pulls after %d refusals, want %v and some", got, pulls, refused, want)
	}
}

// b lacks more keys than may be in flight.
func TestOnlyTheAnswerToAnOpenOfferLetsTheNextOneGo(t *testing.T) {
	s := stableSolo(t, "a")
	for _, c := range manyCopies(2 * maxPipelined * offerEntries).Copies {
		s.hold(c)
		s.handover.startRepair(s.copies.slot(c.Key), []string{"b"})
	}
	s.pass(20 * ms)
	seq := take[*protocol.Offer](s)[0].Seq
	for _, c := range []struct {
		seq  uint64
		want string
	}{{seq - 1, ""}, {seq, "b"}, {seq, ""}} {
		s.hear("b", &protocol.Offered{Seq: c.seq})
		if got := recipients[*protocol.Offer](s); got != c.want {
			t.Errorf("after the answer to %d, with %d in flight: got Offers to %q, want %q", c.seq, seq, got, c.want)
		}
	}
}

func TestOnlyThrottledTicksAnswerWaitingPulls(t *testing.T) {
	s := newSolo(t, "a")
	v := s.next(protocol.Copy, "abc", "abcd")
	v.Rate = 1 << 20
	s.adopt(v)
	s.pass(20 * ms)
	s.source.credit.chargeBytes(2 << 20)
	for _, from := range []string{"d", "e"} {
		s.hear(from, &protocol.CopyRanges{PullID: pullID(protocol.PullCopy, v.StepBegan, 6)})
	}
	s.source.credit.forgive()
	for i, want := range []string{"", "de"} {
		s.step(&Tick{Busy: i == 0})
		if got := recipients[*protocol.RangesCopied](s); got != want {
			t.Errorf("tick %d: got answers to %q, want %q", i, got, want)
		}
	}
}

// b lacks all keys. Its queue of offers takes longer than stallTimeout.
func TestRepairOfSlowMemberOffersEachCopyTwice(t *testing.T) {
	const keys = 4 * offerEntries
	s := newScene(2, func(id string) *contents { return map[string]*contents{"a": manyCopies(keys)}[id] })
	s.drop = func(protocol.Message) bool { return false }
	offered := 0
	s.delay(func(m protocol.Message) protocol.Time {
		if b, ok := m.Body.(*protocol.Offer); ok {
			offered += len(b.Entries)
		}
		return map[string]protocol.Time{"b": 4000 * ms}[m.From]
	})
	stable := s.placement(1, 7, 0, protocol.Stable, "ab", "ab", "", map[string]int{"": 2})
	s.run(60_000*ms, map[protocol.Time]*protocol.Placement{0: stable})
	if got := s.cores["b"].count(); got != keys || offered != 2*keys {
		t.Errorf("got %d keys at b after %d offers, want %d after %d: without and with pages", got, offered, keys, 2*keys)
	}
}

// d is off the ring. c is reported as unreachable, but it answers late after a silence.
func TestLeaverHandsOverToSlowUnreachableReplica(t *testing.T) {
	s := newScene(4, func(string) *contents { return manyCopies(50) })
	s.step("d", 0, &PlacementChanged{Placement: s.placement(1, 7, 0, protocol.Stable, "abc", "abc", "", map[string]int{"": 3})})
	s.know(Reach{Unreachable: [][2]string{{"c", "d"}}}, "d")
	s.drop = func(m protocol.Message) bool { return m.From == "c" && s.now < 2*stallTimeout }
	s.delay(func(m protocol.Message) protocol.Time {
		return map[string]protocol.Time{"c": 2 * unreachableTimeout}[m.From]
	})
	s.run(5*stallTimeout, map[protocol.Time]*protocol.Placement{0: s.cores["d"].Placement()})
	if got := s.cores["d"].count(); got != 0 {
		t.Errorf("got %d copies at d, want none", got)
	}
}

func TestOffersGoOnAfterAStall(t *testing.T) {
	s := orphanSolo(t)
	s.handover.startHandover(s.copies.slot(s.key))
	for _, wait := range []protocol.Time{stallTimeout, 100 * ms} {
		s.pass(wait)
		if got := recipients[*protocol.Offer](s); got != "abc" {
			t.Errorf("at %d ms: got Offers to %q, want one more to each replica", s.scene.now/ms, got)
		}
	}
}

func TestSendWindowFollowsTheDelayInTransit(t *testing.T) {
	const start = 8 * minWindowBytes
	for _, c := range []struct {
		name  string
		bytes int
		delay protocol.Time
		want  int
	}{
		{"full and very quick", start, 0, start * 4},
		{"full and quick", start, targetLinkDelay / 4, start * 3 / 2},
		{"small and quick", 100, 0, start},
		{"late and below the window", start / 2, targetLinkDelay + 1, start / 4},
		{"on target", start, targetLinkDelay, start},
		{"late", start, targetLinkDelay + 1, start / 2},
	} {
		w := sendWindow{start}
		if w.adapt(c.bytes, c.delay); w.size() != c.want {
			t.Errorf("%s: got %d bytes, want %d", c.name, w.size(), c.want)
		}
	}
}

// The answers take long in both cases. That alone may be due to a busy member.
func TestTransfersShrinkOnlyOnASlowLink(t *testing.T) {
	const keys, size = 300, 2 << 10
	held := largeCopies(keys, size)
	for _, stage := range []protocol.Stage{protocol.Copy, protocol.Stable} { // a bulk copy, and a repair
		for _, delay := range []protocol.Time{0, 2 * targetLinkDelay} {
			s := newScene(2, func(id string) *contents { return map[string]*contents{"a": held}[id] })
			base := map[protocol.Stage]string{protocol.Copy: "a", protocol.Stable: "ab"}[stage]
			largest := 0
			s.drop = func(m protocol.Message) bool {
				switch b := m.Body.(type) {
				case *protocol.RangesCopied:
					largest = max(largest, sizeOfCopies(b.Entries))
				case *protocol.Offer:
					largest = max(largest, sizeOfCopies(b.Entries))
				}
				return false
			}
			s.linkDelay = delay
			s.delay(func(protocol.Message) protocol.Time { return 200 * ms })
			s.run(8000*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 6, 6, stage, base, "ab", "", map[string]int{"": 2})})
			if isSmall := largest < 2*minWindowBytes; isSmall != (delay > 0) || largest < size {
				t.Errorf("%s, a delay of %d ms: got messages of up to %d bytes", stage, delay/ms, largest)
			}
		}
	}
}

// A source that sends the state that it has listed keeps its progress, even if another source has
// listed a newer state meanwhile.
func TestSourceThatDeliversIsNotAskedAgain(t *testing.T) {
	s := joinerSolo(t)
	f := &s.receiver.step
	s.hear("a", s.finalAnswer(f, "a", protocol.SentCopy{Key: s.key, Meta: metaOfB(5, 1)}))
	fetch := last[*protocol.Fetch](s)
	s.receiver.mergeCopies(f, "b", []protocol.SentCopy{{Key: s.key, Meta: metaOfB(5, 2)}})
	s.hear("a", &protocol.Fetched{Session: fetch.Session, Seq: fetch.Seq, Entries: []protocol.SentCopy{whole(s.key, metaOfB(5, 1))}})
	if got := s.meta().Stamp.Seq; got != 1 || !f.sources["a"].done {
		t.Errorf("got the state %d, and a done: %t; want 1 and true", got, f.sources["a"].done)
	}
}
