package core

import (
	"testing"

	"chainmail/engine/protocol"
)

// missedCopies is a scene in which a and b have large copies that c has missed, or has in an older state.
type missedCopies struct {
	*scene
	sent, received map[string]int // bytes of pages, by member
	rewrites       int
}

const missedKeys, missedBytes = 100, 16 << 10

func newMissedCopies(hasOlder bool) *missedCopies {
	older := largeCopies(missedKeys, missedBytes)
	newer := largeCopies(missedKeys, missedBytes)
	for i := range newer.Copies {
		newer.Copies[i].Meta.Stamp.Seq++
	}
	if !hasOlder {
		older = nil
	}
	s := &missedCopies{sent: map[string]int{}, received: map[string]int{}}
	s.scene = newScene(3, func(id string) *contents { return map[string]*contents{"a": newer, "b": newer, "c": older}[id] })
	s.drop = func(m protocol.Message) bool {
		s.sent[m.From] += protocol.PageDataOf(m.Body)
		s.received[m.To] += protocol.PageDataOf(m.Body)
		if m.Body.Kind() == protocol.KindPrepare {
			s.rewrites++
		}
		return false
	}
	return s
}

func (s *missedCopies) setRate(revision uint64, rate int64) {
	v := s.placement(revision, 7, 0, protocol.Stable, "abc", "abc", "", map[string]int{"": 3})
	v.Rate = rate
	for _, id := range s.ids {
		s.step(id, s.now, &PlacementChanged{Placement: v})
	}
}

func TestRepairKeepsTheRateAndSendsEachStateOnce(t *testing.T) {
	const all = missedKeys * missedBytes
	for _, rate := range []int64{0, 16 << 10, 1 << 10} { // at the lowest, a copy takes longer than stallTimeout
		for _, hasOlder := range []bool{false, true} {
			s := newMissedCopies(hasOlder)
			s.setRate(1, rate)
			const seconds = 60
			s.pass(seconds * 1000 * ms)
			limit := int(rate) * (seconds + 2) // with the burst
			if got := s.received["c"]; rate > 0 && (got > limit || got < int(rate)*seconds*9/10-missedBytes) {
				t.Errorf("rate %d, older %t: got %d bytes in %d s", rate, hasOlder, got, seconds)
			}
			s.setRate(2, 0)
			s.pass(12_000 * ms)
			if got := s.received["c"]; got != all || s.rewrites > 0 {
				t.Errorf("rate %d, older %t: got %d bytes and %d rewrites, want %d and none", rate, hasOlder, got, s.rewrites, all)
			}
		}
	}
}

func TestReturnedMemberComparesAfterItsRepair(t *testing.T) {
	s := newMissedCopies(true)
	sentByC := map[protocol.Kind]int{}
	s.drop = func(m protocol.Message) bool {
		if m.From == "c" {
			sentByC[m.Body.Kind()]++
		}
		return false
	}
	v := s.placement(1, 7, 0, protocol.Stable, "abc", "abc", "", map[string]int{"": 3})
	v.Members[2].Marked = 1
	for _, id := range s.ids {
		s.step(id, s.now, &PlacementChanged{Placement: v})
	}
	s.pass(2 * repairHeadStart)
	if compares, offers := sentByC[protocol.KindCompare], sentByC[protocol.KindOffer]; compares == 0 || offers > 0 {
		t.Errorf("got %d Compares and %d Offers from c, want a comparison that finds no difference", compares, offers)
	}
}

func TestOtherReplicaSendsThePagesIfTheAskedOneDoesNot(t *testing.T) {
	offer := func(s *solo, from string, seq uint64) protocol.Code {
		s.hear(from, &protocol.Offer{Entries: []protocol.SentCopy{{Key: s.key, Meta: metaOfB(5, seq)}}})
		return last[*protocol.Offered](s).Answers[0].Code
	}
	for _, c := range []struct {
		name   string
		change func(*solo)
		from   string
		seq    uint64
		want   protocol.Code
	}{
		{"another replica", func(*solo) {}, "b", 1, protocol.CodeReceiving},
		{"the same one again", func(*solo) {}, "a", 1, protocol.CodeNeedFull},
		{"a newer state", func(*solo) {}, "b", 2, protocol.CodeNeedFull},
		{"the first one is down", func(s *solo) { s.markDown("a") }, "b", 1, protocol.CodeNeedFull},
		{"the first one is silent", func(s *solo) { s.pass(stallTimeout) }, "b", 1, protocol.CodeNeedFull},
	} {
		s := stableSolo(t, "c")
		offer(s, "a", 1)
		c.change(s)
		if got := offer(s, c.from, c.seq); got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
		if s.pass(3 * stallTimeout); len(s.sweep.asked.byKey) > 0 {
			t.Errorf("%s: got %v long afterwards, want nothing", c.name, s.sweep.asked.byKey)
		}
	}
}

// c rejects each delta, and reports a debt.
func TestWholeStateWaitsForTheRateLimitUnlessTheRoundNeedsIt(t *testing.T) {
	for down, want := range map[string]int{"": 1, "b": 3} {
		s := ownerSolo(t)
		s.edit(func(v *protocol.Placement) { v.Rate = 1 << 20 })
		s.markDown(down)
		got := 0
		for range 3 {
			op := s.runCall(protocol.Change{Name: "v", Data: []byte("x")})
			s.hear("c", &protocol.Accepted{Op: op, Key: s.key, Code: protocol.CodeNeedFull, Debt: 1 << 20})
			got += len(takeTo[*protocol.Accept](s, "c"))
			s.hear(map[string]string{"": "b", "b": "c"}[down], &protocol.Accepted{Op: op})
		}
		if got != want {
			t.Errorf("down %q: got %d whole states, want %d", down, got, want)
		}
	}
}

func TestFetchWaitsForTheRateLimitsOfBothMembers(t *testing.T) {
	const rate = 1 << 20
	for name, overdraw := range map[string]func(*solo, *protocol.Fetched){
		"the receiver": func(s *solo, _ *protocol.Fetched) { s.receiver.credit.chargeBytes(2 * rate) },
		"the source":   func(_ *solo, b *protocol.Fetched) { b.Debt = rate },
	} {
		s := joinerSolo(t)
		s.edit(func(v *protocol.Placement) { v.Rate = rate })
		s.receiver.mergeCopy(&s.receiver.step, "a", &protocol.SentCopy{Key: s.key, Meta: metaOfB(5, 1)})
		s.pass(20 * ms)
		fetch := last[*protocol.Fetch](s)
		answer := &protocol.Fetched{Session: fetch.Session, Seq: fetch.Seq, Rest: fetch.Keys}
		overdraw(s, answer)
		s.hear("a", answer)
		s.pass(500 * ms)
		early := len(take[*protocol.Fetch](s))
		s.pass(2000 * ms)
		if late := len(take[*protocol.Fetch](s)); early != 0 || late != 1 {
			t.Errorf("%s: got %d Fetches during its debt and %d afterwards, want 0 and 1", name, early, late)
		}
	}
}

func TestReplacedOffersDoNotPileUpBehindTheRateLimit(t *testing.T) {
	s := stableSolo(t, "a")
	s.edit(func(v *protocol.Placement) { v.Rate = 1 })
	s.hear("c", &protocol.Offered{Debt: 1 << 20})
	for seq := range uint64(100) {
		s.hold(stored(s.key, metaOfB(5, 1+seq)))
		s.handover.startRepair(s.copies.slot(s.key), []string{"c"})
		s.pass(20 * ms)
	}
	if got := s.handover.streams["c"].len(); got == 0 || got > 4 {
		t.Errorf("got %d queued offers of one key, want 1 to 4", got)
	}
}

// The replicas have collected tombstones since the orphans of a were written, so they refuse those. The repeated
// offers alone use up the limit.
func TestRefusedCopiesAreRewrittenWithinTheRateLimit(t *testing.T) {
	const rate, stateBytes, seconds = 4 << 10, 1 << 10, 10
	s := newScene(3, func(id string) *contents { return map[string]*contents{"a": largeCopies(200, stateBytes)}[id] })
	for _, id := range []string{"b", "c"} {
		s.cores[id].copies.raiseCollected(protocol.Epoch{Version: 6})
	}
	rewrites := 0
	s.drop = func(m protocol.Message) bool {
		isTouch := m.Body.Kind() == protocol.KindAsk
		if isTouch && s.now >= seconds*1000*ms { // after the burst
			rewrites++
		}
		return isTouch
	}
	v := s.placement(1, 7, 0, protocol.Stable, "bc", "bc", "", map[string]int{"": 2})
	v.Rate = rate
	s.run(2*seconds*1000*ms, map[protocol.Time]*protocol.Placement{0: v})
	if got, limit := rewrites*stateBytes, rate*seconds; got < limit/4 || got > limit {
		t.Errorf("got rewrites of %d bytes, want %d to %d", got, limit/4, limit)
	}
}

// The sender's own limit holds the pages back, for longer than a silent member is waited for.
func TestOfferDoesNotStallBehindTheRateLimitOfItsSender(t *testing.T) {
	const rate = 1 << 10
	s := stableSolo(t, "a")
	s.edit(func(v *protocol.Placement) { v.Rate = rate })
	s.pass(20 * ms)
	s.source.credit.chargeBytes(rate * 2 * int(stallTimeout/(1000*ms)))
	meta := metaOfB(5, 1)
	s.hold(stored(s.key, meta))
	s.handover.startRepair(s.copies.slot(s.key), []string{"c"})
	s.pass(20 * ms)
	answer := protocol.OfferAnswer{Key: s.key, Offer: meta.Stamp, Code: protocol.CodeNeedFull}
	s.hear("c", &protocol.Offered{Seq: last[*protocol.Offer](s).Seq, Answers: []protocol.OfferAnswer{answer}})
	s.pass(2*stallTimeout + 1000*ms)
	if offers := take[*protocol.Offer](s); len(offers) != 1 || !offers[0].Entries[0].Has {
		t.Errorf("got the offers %+v, want one with the pages", offers)
	}
}

func TestWholeStateDoesNotWaitIfTheOtherReplicaIsFull(t *testing.T) {
	s := ownerSolo(t)
	s.edit(func(v *protocol.Placement) { v.Rate = 1 << 20 })
	s.hear("c", &protocol.Offered{Debt: 1 << 20})
	s.fillDisk("b")
	op := s.runCall(protocol.Change{Name: "v", Data: []byte("x")})
	s.answerRound(op, protocol.CodeNeedFull, "c")
	if got := len(takeTo[*protocol.Accept](s, "c")); got != 1 {
		t.Errorf("got %d whole states, want 1", got)
	}
}
