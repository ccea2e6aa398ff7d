package core

import (
	"fmt"
	"slices"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// TestMarkOutlivesItsOwner has the owner of a key die after only one of the two other replicas has
// its mark. The other replica is the next owner and knows nothing of the mark. It must run the key
// anyway, within 500 ms after the dead owner is marked down.
func TestMarkOutlivesItsOwner(t *testing.T) {
	placement := func(revision uint64, down string) *protocol.Placement {
		return (&scene{ids: []string{"a", "b", "c"}}).placement(revision, 5, 0, protocol.Stable, "abc", "abc", down, map[string]int{"": 3})
	}
	r, err := ring.New(placement(1, "").Ring, placement(1, "").Base)
	if err != nil {
		t.Fatal(err)
	}
	for i := range 20 {
		key := protocol.Key{Type: "act", Name: fmt.Sprint("k", i)}
		set := r.Replicas(ring.KeyToken(ring.HashV1, key.Type, key.Name), 3)
		dead, heir, other := set[0], set[1], set[2]
		e := protocol.Epoch{Version: 5, Number: 1, Member: dead}
		page := func(name string) protocol.Page { return protocol.Page{Name: name, Sum: protocol.PageSum(name, nil)} }
		before := protocol.StoredCopy{Key: key,
			Meta: protocol.CopyMeta{Promised: e, Stamp: protocol.Stamp{Epoch: e, Seq: 1}}, Pages: []protocol.Page{page("p")}}
		marked := protocol.StoredCopy{Key: key,
			Meta:  protocol.CopyMeta{Promised: e, Stamp: protocol.Stamp{Epoch: e, Seq: 2}},
			Pages: []protocol.Page{page(protocol.ActivePage), page("p")}}
		s := newScene(3, func(id string) *contents {
			if id == other {
				return &contents{Placement: placement(1, ""), Copies: []protocol.StoredCopy{marked}}
			}
			if i%2 == 0 { // the key has no older copy than the mark
				return &contents{Placement: placement(1, "")}
			}
			return &contents{Placement: placement(1, ""), Copies: []protocol.StoredCopy{before}}
		})
		s.dead[dead] = true
		runs := false
		s.on = func(id string, x Effect) {
			if x, ok := x.(*protocol.Execute); ok {
				runs = runs || id == heir && x.Key == key
			}
		}
		s.run(500*ms, map[protocol.Time]*protocol.Placement{0: placement(2, dead)})
		if !runs {
			t.Errorf("%s of %v is marked at %s and does not run at %s", key, set, other, heir)
		}
	}
}

// missedAtC returns a scene in which c receives nothing until the given time, so that it misses a
// commit of a and b. After 20 s nothing runs and nothing is offered any more.
func missedAtC(key protocol.Key, until protocol.Time) *scene {
	s := newScene(3, func(string) *contents { return nil })
	s.on = func(id string, x Effect) {
		if x, ok := x.(*protocol.Execute); ok {
			s.step(id, s.now, &protocol.Executed{Activation: x.Activation, Seq: x.Seq,
				Changes: []protocol.Change{{Name: "v", Data: []byte("x")}}, Stop: true})
		}
	}
	s.drop = func(m protocol.Message) bool { return m.To == "c" && s.now < until }
	return s
}

// TestMissedMarks has a member that was marked down and up again in a placement that another member
// did not see. It must be given what it missed anyway.
func TestMissedMarks(t *testing.T) {
	key, r := protocol.Key{Type: "x", Name: "k"}, map[string]int{"": 3}
	s := missedAtC(key, 25000*ms)
	v := s.placement(3, 5, 0, protocol.Stable, "abc", "abc", "", r)
	v.Members[2].Marked = 2
	s.cores["a"].Step(0, &PlacementChanged{Placement: s.placement(1, 5, 0, protocol.Stable, "abc", "abc", "", r)}, nil)
	owner := s.cores["a"].Explain(key).Owner
	if owner == "c" {
		key, owner = protocol.Key{Type: "x", Name: "l"}, s.cores["a"].Explain(protocol.Key{Type: "x", Name: "l"}).Owner
	}
	s.step(owner, 0, &Call{ID: 1, Request: protocol.Request{Key: key, Method: "add"}, Deadline: 5000 * ms})
	s.run(40000*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 5, 0, protocol.Stable, "abc", "abc", "", r), 30000 * ms: v})
	a, c := s.cores["a"].Explain(key).Copy.Stamp, s.cores["c"].Explain(key).Copy.Stamp
	if a.IsZero() || a != c {
		t.Errorf("a holds %s of %s, and c, which was down in a placement that nobody saw, %s", a, key, c)
	}
}

// TestHandOverBesideStarts checks that copies that have to go are offered while marked keys still
// wait to be started.
func TestHandOverBesideStarts(t *testing.T) {
	saved := func(id string) *contents {
		out := &contents{}
		for k := range 2000 {
			e := protocol.Epoch{Version: 5, Number: 1, Member: "a"}
			out.Copies = append(out.Copies, protocol.StoredCopy{Key: protocol.Key{Type: "act",
				Name: fmt.Sprint("k", k)}, Meta: protocol.CopyMeta{Promised: e, Stamp: protocol.Stamp{Epoch: e, Seq: 1}},
				Pages: []protocol.Page{{Name: protocol.ActivePage, Stamp: protocol.Stamp{Epoch: e, Seq: 1},
					Sum: protocol.PageSum(protocol.ActivePage, nil)}}})
		}
		return out
	}
	s := newScene(4, saved)
	offered := map[protocol.Key]bool{}
	s.on = func(id string, x Effect) {
		if m, ok := x.(*Send); ok && id == "a" {
			if o, ok := m.Msg.Body.(*protocol.Offer); ok {
				for _, e := range o.Entries {
					offered[e.Key] = true
				}
			}
		}
	}
	s.drop = func(m protocol.Message) bool { // no activation can begin
		return sumsDiffer(m) || m.Body.Kind() == protocol.KindPrepare
	}
	v := s.placement(1, 5, 0, protocol.Stable, "abcd", "abcd", "", map[string]int{"": 3})
	s.run(1000*ms, map[protocol.Time]*protocol.Placement{0: v})
	gone := 0
	for k := range 2000 {
		key := protocol.Key{Type: "act", Name: fmt.Sprint("k", k)}
		if slices.Contains(s.cores["a"].Explain(key).Base, "a") {
			continue
		}
		if gone++; !offered[key] {
			t.Fatalf("%s is not offered by a, which need not hold it, after 1 s; %d others are", key, len(offered))
		}
	}
	if gone < 100 {
		t.Errorf("%d keys have to go", gone)
	}
}

func TestClosedOffersDoNotDelayOpenOnes(t *testing.T) {
	s := newScene(3, func(string) *contents { return nil })
	c := s.cores["a"]
	placement := s.placement(1, 5, 0, protocol.Stable, "abc", "abc", "", map[string]int{"": 3})
	c.Step(0, &PlacementChanged{Placement: placement}, nil)
	e := protocol.Epoch{Version: 5, Number: 1, Member: "a"}
	k := c.copies.slot(protocol.Key{Type: "x", Name: "k"})
	for seq := range uint64(3 * c.env.cfg.Sizes.Walk) {
		c.copies.install(k, e, protocol.Stamp{Epoch: e, Seq: seq + 1}, []protocol.Page{{Name: "p"}})
		c.handover.startRepair(k, nil)
	}
	c.handover.reoffer()
	if got := c.handover.offered.len(); got != 1 {
		t.Errorf("got %d queued offers after one tick, want only the open one", got)
	}
}

// TestNewerRepair checks when an open offer is replaced. An offer of a newer state replaces an
// offer of an older one. An offer is also made again if a member that has accepted it may have lost
// the state since.
func TestNewerRepair(t *testing.T) {
	s := newScene(3, func(string) *contents { return nil })
	c := s.cores["a"]
	c.Step(0, &PlacementChanged{Placement: s.placement(1, 5, 0, protocol.Stable, "abc", "abc", "", map[string]int{"": 3})}, nil)
	e := protocol.Epoch{Version: 5, Number: 1, Member: "a"}
	k := c.copies.slot(protocol.Key{Type: "x", Name: "k"})
	for seq := range uint64(2) {
		c.copies.install(k, e, protocol.Stamp{Epoch: e, Seq: seq + 1}, []protocol.Page{{Name: "p"}})
		c.handover.startRepair(k, nil)
		c.handover.reoffer()
		if k.offer == nil || k.offer.stamp.Seq != seq+1 {
			t.Fatalf("state %d is offered by %+v", seq+1, k.offer)
		}
	}
	k.offer.acked = []string{"b"}
	c.handover.startRepair(k, nil)
	if len(k.offer.acked) != 1 {
		t.Error("an offer that is answered in part was made again without need")
	}
	c.handover.returned["b"] = true
	c.handover.startRepair(k, nil)
	if len(k.offer.acked) != 0 {
		t.Error("what b said before it came back is taken for what it holds")
	}
	k.offer.acked = []string{"b"}
	c.handover.startRepair(k, []string{"b"})
	if to := slices.Collect(c.handover.recipients(k.offer)); len(to) != 2 || len(k.offer.acked) != 0 {
		t.Errorf("c has not taken an offer that is made again because b is back, and it goes to %v", to)
	}
}

// keyOn returns a key that has exactly these replicas, in this order, on the base ring of a
// placement.
func keyOn(t *testing.T, v *protocol.Placement, replicas ...string) protocol.Key {
	t.Helper()
	base, err := ring.New(v.Ring, v.Base)
	if err != nil {
		t.Fatal(err)
	}
	for i := 0; ; i++ {
		k := protocol.Key{Type: "x", Name: fmt.Sprint("k", i)}
		if slices.Equal(base.Replicas(ring.KeyToken(ring.HashV1, k.Type, k.Name), len(replicas)), replicas) {
			return k
		}
	}
}

// TestOwnerThatForgotRepairs has an owner that lost its memory. One member gives it back a copy
// that the third member never had. The owner must give that copy to the third member.
func TestOwnerThatForgotRepairs(t *testing.T) {
	r := map[string]int{"": 3}
	first := (&scene{ids: []string{"a", "b", "c"}}).placement(1, 5, 0, protocol.Stable, "abc", "abc", "", r)
	key := keyOn(t, first, []string{"a", "c", "b"}...)
	e := protocol.Epoch{Version: 5, Number: 1, Member: "a"}
	s := newScene(3, func(id string) *contents {
		if id != "b" {
			return nil
		}
		return &contents{Copies: []protocol.StoredCopy{stored(key,
			protocol.CopyMeta{Promised: e, Stamp: protocol.Stamp{Epoch: e, Seq: 1}})}}
	})
	last := s.placement(2, 5, 0, protocol.Stable, "abc", "abc", "", r)
	first.Members[0].Refilling, first.Members[0].Marked, last.Members[0].Marked = true, 1, 2
	s.run(5000*ms, map[protocol.Time]*protocol.Placement{0: first, 1000 * ms: last})
	for _, id := range s.ids {
		if got := s.cores[id].Explain(key).Copy.Stamp; got != (protocol.Stamp{Epoch: e, Seq: 1}) {
			t.Errorf("%s holds %s of %s", id, got, key)
		}
	}
}

// TestOwnerIsTouchedAgain has a replica that refuses a repair, because it has promised a higher
// epoch. The repair ends only after the owner has written. The first messages that tell the owner
// may be lost, so they must be repeated.
func TestOwnerIsTouchedAgain(t *testing.T) {
	r := map[string]int{"": 3}
	key := protocol.Key{Type: "x", Name: "k"}
	e, higher := protocol.Epoch{Version: 5, Number: 1, Member: "a"}, protocol.Epoch{Version: 5, Number: 2, Member: "b"}
	s := newScene(3, func(id string) *contents {
		rec := stored(key, protocol.CopyMeta{Promised: e, Stamp: protocol.Stamp{Epoch: e, Seq: 1}})
		if id == "c" {
			rec.Meta, rec.Pages = protocol.CopyMeta{Promised: higher}, nil
		}
		return &contents{Copies: []protocol.StoredCopy{rec}}
	})
	touched, late := 0, 0
	s.drop = func(m protocol.Message) bool {
		_, ask := m.Body.(*protocol.Ask)
		switch {
		case ask && s.now > 6000*ms:
			late++
		case ask:
			touched++
		}
		return ask && s.now < 3000*ms
	}
	first, last := s.placement(1, 5, 0, protocol.Stable, "abc", "abc", "c", r), s.placement(2, 5, 0, protocol.Stable, "abc", "abc", "", r)
	last.Members[2].Marked = 2
	s.run(15000*ms, map[protocol.Time]*protocol.Placement{0: first, 1000 * ms: last})
	want := s.cores["a"].Explain(key).Copy.Stamp
	for _, id := range s.ids {
		if got := s.cores[id].Explain(key).Copy.Stamp; got != want || got == (protocol.Stamp{Epoch: e, Seq: 1}) {
			t.Errorf("%s holds %s of %s, a %s; the owner was told %d times", id, got, key, want, touched)
		}
	}
	if late > 0 {
		t.Errorf("the owner is told %d times more, though all hold the same", late)
	}
}

// TestFullReplicaThatIsBehindCausesNoRewrites has a replica that finds in a repair that it is behind,
// and has no space for the newer state. It must catch up once it has.
func TestFullReplicaThatIsBehindCausesNoRewrites(t *testing.T) {
	key := protocol.Key{Type: "x", Name: "k"}
	e := protocol.Epoch{Version: 5, Number: 1, Member: "a"}
	newer := protocol.Stamp{Epoch: e, Seq: 2}
	s := newScene(3, func(id string) *contents {
		rec := stored(key, protocol.CopyMeta{Promised: e, Stamp: protocol.Stamp{Epoch: e, Seq: 1}})
		if id != "c" {
			rec.Meta.Stamp = newer
			rec.Pages = append(rec.Pages, protocol.Page{Name: "q", Stamp: newer, Sum: protocol.PageSum("q", nil)})
		}
		return &contents{Copies: []protocol.StoredCopy{rec}}
	})
	setReach := func(r Reach) {
		for _, id := range s.ids {
			s.step(id, s.now, &ReachChanged{r})
		}
	}
	setReach(Reach{Full: []string{"c"}, Yielding: []string{"c"}})
	counts := s.countMessages()
	v := s.placement(1, 5, 0, protocol.Stable, "abc", "abc", "", map[string]int{"": 3})
	s.run(5000*ms, map[protocol.Time]*protocol.Placement{0: v})
	if touches, open := counts[protocol.KindAsk], s.cores["c"].Stats().HandingOver; touches > 0 || open > 0 {
		t.Errorf("got %d requests for a rewrite and %d open offers, want none", touches, open)
	}
	setReach(Reach{})
	s.pass(30_000 * ms)
	s.same(t, key, newer)
}

// TestRefusedAfterTheCommit has a replica that has promised a higher epoch. It refuses a write of
// the owner, but only after the others have committed it. The owner must begin again with a higher
// epoch. Otherwise it would work without this replica for as long as its activation lives.
func TestRefusedAfterTheCommit(t *testing.T) {
	r := map[string]int{"": 3}
	v := (&scene{ids: []string{"a", "b", "c"}}).placement(1, 5, 0, protocol.Stable, "abc", "abc", "", r)
	key := keyOn(t, v, []string{"a", "b", "c"}...)
	s := newScene(3, func(id string) *contents {
		if id != "c" {
			return nil
		}
		return &contents{Copies: []protocol.StoredCopy{{Key: key,
			Meta: protocol.CopyMeta{Promised: protocol.Epoch{Version: 5, Number: 1 << 40, Member: "b"}}}}}
	})
	s.each = func() {
		if s.now == 1000*ms || s.now == 2000*ms {
			s.queue = append(s.queue, protocol.Message{From: "b", To: "a", FromInc: 2, Version: 5,
				Body: &protocol.Ask{Request: protocol.Request{Key: key, Method: protocol.TouchMethod}, Deadline: s.now + 1000*ms}})
		}
	}
	s.run(4000*ms, map[protocol.Time]*protocol.Placement{0: v})
	want := s.cores["a"].Explain(key).Copy.Stamp
	if want.IsZero() {
		t.Fatal("a has written nothing")
	}
	for _, id := range s.ids {
		if got := s.cores[id].Explain(key).Copy.Stamp; got != want {
			t.Errorf("%s holds %s of %s, a %s", id, got, key, want)
		}
	}
}

// TestLaterMemberOffersOnce has a member that will hold a key only on a later ring, and has an old
// copy of it. It must not make the owner write again and again, because the owner's writes are not
// sent to it.
func TestLaterMemberOffersOnce(t *testing.T) {
	r := map[string]int{"": 2}
	placement := func(revision uint64) *protocol.Placement {
		v := (&scene{ids: []string{"a", "b", "c", "d", "e"}}).placement(revision, 7, 6, protocol.Copy, "abcde", "abcd", "", r)
		v.Target = v.Base[:3]
		return v
	}
	var rings []*ring.Ring
	for _, ms := range [][]ring.Member{placement(1).Base, placement(1).Next, placement(1).Target} {
		x, err := ring.New(placement(1).Ring, ms)
		if err != nil {
			t.Fatal(err)
		}
		rings = append(rings, x)
	}
	key := protocol.Key{Type: "x", Name: "k"}
	for i := 0; ; i++ {
		key.Name = fmt.Sprint("k", i)
		on := func(n int) []string { return rings[n].Replicas(ring.KeyToken(ring.HashV1, key.Type, key.Name), 2) }
		if !slices.Contains(on(0), "c") && !slices.Contains(on(1), "c") && slices.Contains(on(2), "c") && slices.Contains(on(0), "a") {
			break
		}
	}
	e := protocol.Epoch{Version: 5, Number: 1, Member: "a"}
	s := newScene(5, func(string) *contents {
		return &contents{Copies: []protocol.StoredCopy{stored(key,
			protocol.CopyMeta{Promised: e, Stamp: protocol.Stamp{Epoch: e, Seq: 1}})}}
	})
	touched, open := 0, 0
	s.drop = func(m protocol.Message) bool {
		if x, ok := m.Body.(*protocol.Ask); ok && x.Method == protocol.TouchMethod && m.From == "c" {
			touched++
		}
		return false
	}
	s.run(1000*ms, map[protocol.Time]*protocol.Placement{0: placement(1)})
	a, c := s.cores["a"], s.cores["c"]
	a.copies.install(a.copies.slot(key), e, protocol.Stamp{Epoch: e, Seq: 2},
		stored(key, protocol.CopyMeta{Promised: e, Stamp: protocol.Stamp{Epoch: e, Seq: 2}}).Pages)
	c.handover.startRepair(c.copies.slot(key), nil) // as if its activation had ended with a commit in flight
	s.pass(5000 * ms)
	open = s.cores["c"].Stats().HandingOver
	if touched > 0 || open > 0 {
		t.Errorf("c, which holds %s on the last ring alone, has the owner touched %d times; %d offers are open", key, touched, open)
	}
	if got := s.cores["c"].Explain(key).Copy.Stamp; got.IsZero() {
		t.Errorf("c has given up %s", key)
	}
}

// TestFencedReadIsRunAgain has a read whose state is being written back when a higher epoch is
// found. The read is run again. It changed nothing, so its caller must not get an unknown outcome.
func TestFencedReadIsRunAgain(t *testing.T) {
	r := map[string]int{"": 3}
	v := (&scene{ids: []string{"a", "b", "c"}}).placement(1, 5, 0, protocol.Stable, "abc", "abc", "", r)
	key := keyOn(t, v, []string{"a", "b", "c"}...)
	e := protocol.Epoch{Version: 5, Number: 1, Member: "a"}
	for method, want := range map[string]protocol.Code{"get": protocol.CodeOK, "set": protocol.CodeUnknownOutcome} {
		s := newScene(3, func(id string) *contents {
			rec := stored(key, protocol.CopyMeta{Promised: e, Stamp: protocol.Stamp{Epoch: e, Seq: 1}})
			if id == "c" {
				rec.Meta.Promised = protocol.Epoch{Version: 5, Number: 1 << 40, Member: "b"}
			}
			return &contents{Copies: []protocol.StoredCopy{rec}}
		})
		var got []protocol.Result
		s.on = func(id string, x Effect) {
			switch x := x.(type) {
			case *protocol.Execute:
				done := &protocol.Executed{Activation: x.Activation, Seq: x.Seq}
				if x.Method == "set" {
					done.Changes = []protocol.Change{{Name: "p", Data: []byte("x")}}
				}
				s.step(id, s.now, done)
			case *Reply:
				got = append(got, x.Result)
			}
		}
		s.drop = func(m protocol.Message) bool { // c refuses before b has taken the write
			_, accepted := m.Body.(*protocol.Accepted)
			return accepted && m.From == "b" && s.now < 100*ms
		}
		s.each = func() {
			if s.now == 20*ms {
				s.step("a", s.now, &Call{ID: 1, Request: protocol.Request{Key: key, Method: method}, Deadline: s.now + 2000*ms})
			}
		}
		s.run(4000*ms, map[protocol.Time]*protocol.Placement{0: v})
		if len(got) != 1 || got[0].Code != want {
			t.Errorf("%s is answered with %+v, want %s", method, got, want)
		}
	}
}

// Background work begins whichever message has started the activation. Some do not reach the actor.
func TestMarkAfterAnyMessage(t *testing.T) {
	key, e := protocol.Key{Type: "act", Name: "k"}, protocol.Epoch{Version: 5, Number: 1, Member: "a"}
	v := (&scene{ids: []string{"a"}}).placement(1, 5, 0, protocol.Stable, "a", "a", "", map[string]int{"": 3})
	for _, first := range []string{protocol.StampMethod, protocol.FetchMethod} {
		s := newScene(1, func(string) *contents {
			return &contents{Placement: v,
				Copies: []protocol.StoredCopy{{Key: key,
					Meta: protocol.CopyMeta{Promised: e, Stamp: protocol.Stamp{Epoch: e, Seq: 1}}, Changed: 0,
					Pages: []protocol.Page{{Name: protocol.ActivePage, Sum: protocol.PageSum(protocol.ActivePage, nil)}}}}}
		})
		began := false
		s.on = func(id string, x Effect) {
			if x, ok := x.(*protocol.Execute); ok {
				began = began || x.Method == protocol.TouchMethod && x.First
				s.step(id, s.now, &protocol.Executed{Activation: x.Activation, Seq: x.Seq})
			}
		}
		s.step("a", 0, &Call{ID: 1, Request: protocol.Request{Key: key, Method: first}, Deadline: 5000 * ms})
		if s.run(10000*ms, nil); !began {
			t.Errorf("an active key got %s first, and then no %s", first, protocol.TouchMethod)
		}
	}
}

// While all ticks are Busy, a member keeps its old copies, but still looks for keys to activate.
func TestBusyTicks(t *testing.T) {
	r := map[string]int{"": 3}
	for name, x := range map[string]struct {
		ring  string
		saves bool
	}{"stays": {"abcd", false}, "has left": {"bcd", false}, "saves memory": {"abcd", true}} {
		s := newScene(4, aheadAtC)
		s.cores["a"].handover.resumed = false // it has just started, and would repair all copies
		s.step("a", 0, &SaveMemory{On: x.saves})
		s.busy = true
		s.run(12000*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 7, 0, protocol.Stable, x.ring, x.ring, "", r)})
		a := s.cores["a"]
		if a.count() != 200 {
			t.Errorf("a %s: it has %d of 200 copies left", name, a.count())
		}
		if a.sweep.background.again < s.now-100*ms {
			t.Errorf("a %s: its next sweep is due since %v", name, a.sweep.background.again)
		}
		s.busy = false
		s.run(20000*ms, nil)
		if s.cores["d"].count() == 0 {
			t.Errorf("a %s: b and c have not repaired the copies of d", name)
		}
		for _, c := range a.Snapshot() {
			if !a.cluster.placeKey(c.Key.Token(), c.Key).staysHere {
				t.Errorf("a %s: it still has %v", name, c.Key)
			}
		}
	}
}

// TestOffersDoNotFloodSlowMember has a member hand its copies over to a member that answers more slowly than
// offers are resent. Resends must not fill its queue, in which pulls wait too. After the first
// window, it has one Offer at a time.
func TestOffersDoNotFloodSlowMember(t *testing.T) {
	const keys, maxQueued, firstWindowEnds = 3 * maxPipelined * offerEntries, offerEntries, 2 * maxPipelined * 700 * ms
	s := newScene(4, func(string) *contents { return manyCopies(keys) })
	var queue []protocol.Message
	queued, peak := 0, 0
	s.drop = func(m protocol.Message) bool {
		if m.To == "d" {
			sumsDiffer(m)
		}
		o, isOffer := m.Body.(*protocol.Offer)
		if m.To != "a" || !isOffer && m.Body.Kind() != protocol.KindLossCheck {
			return false
		}
		queue = append(queue, m)
		if isOffer {
			queued += len(o.Entries)
			if s.now > firstWindowEnds {
				peak = max(peak, queued)
			}
		}
		return true
	}
	s.each = func() {
		for len(queue) > 0 {
			m := queue[0]
			o, isOffer := m.Body.(*protocol.Offer)
			if isOffer && s.now%(700*ms) != 0 {
				return
			}
			queue = queue[1:]
			s.step("a", s.now, &Recv{m})
			if isOffer {
				queued -= len(o.Entries)
				return
			}
		}
	}
	s.run(30_000*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 5, 0, protocol.Stable, "abc", "abc", "",
		map[string]int{"": 3})})
	if left := s.cores["d"].Stats().Orphans; peak == 0 || peak > maxQueued || left > 0 {
		t.Errorf("up to %d offers were queued and %d copies are left, want at most %d and 0", peak, left, maxQueued)
	}
}

// TestSweepKeepsQueueLimit has many marked keys whose activations get no promises. The sweep must not start more
// of them than Limits.Queued allows.
func TestSweepKeepsQueueLimit(t *testing.T) {
	const queued = 3
	at, held := protocol.Stamp{Epoch: protocol.Epoch{Version: 5, Number: 1, Member: "a"}, Seq: 1}, &contents{}
	for i := range 50 {
		pages := []protocol.Page{{Name: protocol.ActivePage, Stamp: at, Sum: protocol.PageSum(protocol.ActivePage, nil)}}
		held.Copies = append(held.Copies, protocol.StoredCopy{Key: protocol.Key{Type: "t", Name: fmt.Sprint(i)},
			Meta: protocol.CopyMeta{Promised: at.Epoch, Stamp: at}, Pages: pages})
	}
	s, most := newScene(3, func(string) *contents { return held }), 0
	s.drop = func(m protocol.Message) bool { return m.Body.Kind() == protocol.KindPromise }
	s.each = func() { most = max(most, s.cores["a"].Stats().Queued) }
	s.step("a", 0, &SetLimits{protocol.Limits{Queued: queued}})
	s.run(5000*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 5, 0, protocol.Stable, "abc", "abc", "", map[string]int{"": 3})})
	if most != queued {
		t.Errorf("got up to %d queued messages, want %d", most, queued)
	}
}

func TestRepairWaitsForSwitchUnlessStuck(t *testing.T) {
	s := newScene(4, aheadAtC)
	var first protocol.Time
	s.drop = func(m protocol.Message) bool {
		if m.Body.Kind() == protocol.KindCompare && first == 0 {
			first = s.now + 1
		}
		return false
	}
	want := protocol.Time(maxSkippedSweeps * sweepEvery)
	stuck := s.placement(1, 7, 6, protocol.Switch, "abc", "abcd", "", map[string]int{"": 3})
	s.run(want+1000*ms, map[protocol.Time]*protocol.Placement{0: stuck})
	if first < want {
		t.Errorf("got the first comparison at %d ms (0: none), want it at %d ms", first/ms, want/ms)
	}
}
