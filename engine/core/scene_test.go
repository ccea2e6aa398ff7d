package core

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// scene is a group of cores. Messages between them arrive immediately and in order.
type scene struct {
	cores map[string]*Core
	ids   []string
	dead  map[string]bool
	drop  func(protocol.Message) bool // reports whether a message does not arrive, or not yet
	on    func(id string, x Effect)   // called for every effect
	each  func()                      // called at each instant before messages arrive; may be nil
	// withholds, unless it is nil, reports whether the test will pass the answer to an effect itself.
	withholds func(Input) bool
	busy      bool // of all ticks
	queue     []protocol.Message
	now       protocol.Time

	linkDelay protocol.Time // Message.Delay of all messages
}

// newScene starts members a, b, and so on. saved returns the data on the disk of each.
func newScene(many int, saved func(id string) *contents) *scene {
	s := &scene{cores: map[string]*Core{}, dead: map[string]bool{}, drop: func(protocol.Message) bool { return false },
		on: func(string, Effect) {}}
	for i := range many {
		id := string(rune('a' + i))
		s.ids = append(s.ids, id)
		s.cores[id] = newSingle(Config{Self: id, Incarnation: uint64(i + 1), Boot: 2, Durable: true}, 0, saved(id))
	}
	return s
}

// placement returns a placement of the scene's members.
func (s *scene) placement(revision, version, began uint64, stage protocol.Stage, base, next, down string,
	replicas map[string]int) *protocol.Placement {
	v := &protocol.Placement{Revision: revision, Version: version, StageBegan: version, StepBegan: began,
		Stage: stage, Ring: ring.Params{Hash: ring.HashV1, VNodes: 8}, Replicas: replicas}
	of := func(ids string) (out []ring.Member) {
		for _, id := range ids {
			out = append(out, ring.Member{ID: string(id), Weight: 1})
		}
		return out
	}
	v.Base, v.Next, v.Target = of(base), of(next), of(next)
	if stage != protocol.Stable {
		v.ChangeBegan = began
	}
	for i, id := range s.ids {
		m := protocol.MemberInfo{ID: id, Incarnation: uint64(i + 1), Down: id == down}
		if m.Down {
			m.Marked = 1
		}
		v.Members = append(v.Members, m)
	}
	return v
}

func (s *scene) step(id string, now protocol.Time, in Input) {
	if s.dead[id] {
		return
	}
	c := s.cores[id]
	out := c.Step(now, in, nil)
	c.storage().apply(out)
	for _, x := range out {
		if m, ok := x.(*Send); ok {
			m.Msg.Delay = s.linkDelay
			s.queue = append(s.queue, m.Msg)
		}
		s.on(id, x)
	}
	for _, x := range out {
		if in := c.storage().answer(x); in != nil && (s.withholds == nil || !s.withholds(in)) {
			s.step(id, now, in)
		}
	}
}

// run ticks all members until the given time. at has placements, which all live members get at
// their times.
func (s *scene) run(until protocol.Time, at map[protocol.Time]*protocol.Placement) {
	for now := protocol.Time(0); now < until; now += 20 * ms {
		s.now = now
		for _, id := range s.ids {
			if v := at[now]; v != nil {
				s.step(id, now, &PlacementChanged{Placement: v})
			}
			s.step(id, now, &Tick{Busy: s.busy, Wall: uint64(now)})
		}
		if s.each != nil {
			s.each()
		}
		for len(s.queue) > 0 {
			m := s.queue[0]
			s.queue = s.queue[1:]
			if s.cores[m.To] != nil && !s.drop(m) {
				s.step(m.To, now, &Recv{m})
			}
		}
	}
}

// delay holds back the messages that s.drop lets pass. Each delay must be a multiple of 20 ms. It uses s.each.
func (s *scene) delay(of func(protocol.Message) protocol.Time) {
	late := map[protocol.Time][]protocol.Message{}
	drop := s.drop
	s.drop = func(m protocol.Message) bool {
		if drop(m) {
			return true
		}
		d := of(m)
		if d > 0 {
			late[s.now+d] = append(late[s.now+d], m)
		}
		return d > 0
	}
	s.each = func() {
		for _, m := range late[s.now] {
			s.step(m.To, s.now, &Recv{m})
		}
	}
}

// aheadAtC returns the disk of a member. There are 200 keys, and only c has taken the last commit
// of each.
func aheadAtC(id string) *contents {
	saved := &contents{}
	for k := range 200 {
		e := protocol.Epoch{Version: 5, Number: protocol.EpochNumber(1, 0), Member: "c"}
		st := protocol.Stamp{Epoch: e, Seq: 1}
		if id == "c" {
			st.Seq = 2
		}
		if id != "d" {
			saved.Copies = append(saved.Copies,
				stored(protocol.Key{Type: "t", Name: fmt.Sprint("k", k)}, protocol.CopyMeta{Promised: e, Stamp: st}))
		}
	}
	return saved
}

// onlyNames empties the answer to a bulk copy, so that the receiver has to fetch each state that it is told of.
func onlyNames(m protocol.Message) {
	if b, ok := m.Body.(*protocol.RangesCopied); ok {
		b.Entries = nil
	}
}

// sumsDiffer changes the answer to a comparison so that all copies have to be offered. It drops no
// message.
func sumsDiffer(m protocol.Message) bool {
	if b, ok := m.Body.(*protocol.Compared); ok {
		b.Differs = slices.Repeat([]bool{true}, len(b.Differs))
	}
	return false
}

// TestSourceDies has a source that names newer copies than the others, and dies before it sends
// them. The receiver must finish without them.
func TestSourceDies(t *testing.T) {
	for stage, want := range map[protocol.Stage]protocol.Reported{protocol.Copy: protocol.ReportCopied,
		protocol.Switch: protocol.ReportFilled} {
		s := newScene(4, aheadAtC)
		reports := 0
		s.on = func(id string, x Effect) {
			if r, ok := x.(*Report); ok && id == "d" && r.What == want {
				reports++
			}
		}
		s.drop = func(m protocol.Message) bool {
			_, sweeps := m.Body.(*protocol.Offer)
			if m.To == "c" && (stage == protocol.Copy || m.Body.Kind() == protocol.KindFetch) {
				s.dead["c"] = true
			}
			onlyNames(m)
			isLost := m.From == "b" && !s.dead["c"] && m.Body.Kind() != protocol.KindLossChecked // so that d needs c
			return sweeps || isLost
		}
		r := map[string]int{"": 3}
		s.run(30000*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 7, 6, stage, "abc", "abcd", "", r),
			10000 * ms: s.placement(2, 7, 6, stage, "abc", "abcd", "c", r)})
		if !s.dead["c"] || reports == 0 || s.cores["d"].Stats().Wanted > 0 {
			t.Errorf("%s: c died: %t; %d reports; %d keys are wanted", stage, s.dead["c"], reports, s.cores["d"].Stats().Wanted)
		}
	}
}

// TestSourcesTakeTurns checks a receiver with one stream. Sources that have nothing to give now
// must not keep it from asking the others.
func TestSourcesTakeTurns(t *testing.T) {
	s := newScene(6, aheadAtC)
	reports := 0
	s.on = func(id string, x Effect) {
		if r, ok := x.(*Report); ok && id == "f" && r.What == protocol.ReportFilled {
			reports++
		}
	}
	s.drop = func(m protocol.Message) bool {
		_, _, filled := pullAnswer(m.Body)
		return filled && (m.To == "a" || m.To == "b")
	}
	v := s.placement(1, 7, 6, protocol.Switch, "abcde", "abcdef", "", map[string]int{"": 5})
	v.Members[0].Refilling, v.Members[1].Refilling = true, true
	s.run(10000*ms, map[protocol.Time]*protocol.Placement{0: v})
	if reports == 0 {
		t.Errorf("with two of five sources that refill, f waits for %s", s.cores["f"].receiver.step.missing())
	}
}

// TestRefillBesideAChange checks a member without memory that refills during a change. The answer
// of a source must not count for keys that the source gains afterwards.
func TestRefillBesideAChange(t *testing.T) {
	r := map[string]int{"": 3}
	before := (&scene{ids: []string{"a", "b", "c", "d"}}).placement(1, 7, 0, protocol.Stable, "abcd", "abcd", "", r)
	base, err := ring.New(before.Ring, before.Base)
	if err != nil {
		t.Fatal(err)
	}
	key := protocol.Key{Type: "t", Name: "k"}
	for i := 0; slices.Contains(base.Replicas(ring.KeyToken(ring.HashV1, key.Type, key.Name), 3), "b"); i++ {
		key.Name = fmt.Sprint("k", i)
	}
	e := protocol.Epoch{Version: 5, Number: 1, Member: "d"}
	// b takes the place of d, and has received from d a write that a has missed.
	s := newScene(4, func(id string) *contents {
		seq := map[string]uint64{"a": 1, "b": 2, "d": 2}[id]
		if seq == 0 {
			return nil
		}
		return &contents{Copies: []protocol.StoredCopy{stored(key,
			protocol.CopyMeta{Promised: e, Stamp: protocol.Stamp{Epoch: e, Seq: seq}})}}
	})
	s.drop = func(m protocol.Message) bool {
		switch m.Body.(type) {
		case *protocol.Offer, *protocol.Accept:
			return true
		case *protocol.RangesCopied, *protocol.RangesDiffed, *protocol.KeyPulled, *protocol.Fetched:
			return m.From == "d" && m.To == "c"
		}
		return false
	}
	after := s.placement(2, 8, 0, protocol.Stable, "abc", "abc", "", r)
	before.Members[2].Refilling, after.Members[2].Refilling = true, true
	s.run(15_000*ms, map[protocol.Time]*protocol.Placement{0: before, 10_000 * ms: after}) // the bulk copy first waits for d in vain
	if x := s.cores["c"].Explain(key); !x.Filled || x.Copy.Stamp.Seq != 2 {
		t.Errorf("c counts for %s: %t, with %s; b has %s", key, x.Filled, x.Copy.Stamp, protocol.Stamp{Epoch: e, Seq: 2})
	}
}

// A source that has left a key's replica set must not count for the key in the refill of a member
// that does not know that yet.
func TestRefillIgnoresSourceWithNewerRing(t *testing.T) {
	key := protocol.Key{Type: "t", Name: "k"}
	e := protocol.Epoch{Version: 5, Number: 1, Member: "b"}
	// c has lost a write that a has missed. d has received it from b, and has taken its place.
	s := newScene(4, func(id string) *contents {
		seq := map[string]uint64{"a": 1, "b": 2, "d": 2}[id]
		if seq == 0 {
			return nil
		}
		return &contents{Copies: []protocol.StoredCopy{stored(key,
			protocol.CopyMeta{Promised: e, Stamp: protocol.Stamp{Epoch: e, Seq: seq}})}}
	})
	r := map[string]int{"": 3}
	before := s.placement(1, 7, 0, protocol.Stable, "abc", "abc", "", r)
	after := s.placement(2, 8, 0, protocol.Stable, "acd", "acd", "", r)
	before.Members[2].Refilling = true
	after.Members[2].Refilling = true
	s.step("a", 0, &PlacementChanged{Placement: before})
	s.step("b", 0, &PlacementChanged{Placement: after})
	s.step("c", 0, &PlacementChanged{Placement: before})
	s.drop = func(m protocol.Message) bool { return m.Body.Kind() == protocol.KindOffer }
	s.run(5000*ms, nil)
	if x := s.cores["c"].Explain(key); x.Filled {
		t.Fatalf("under the old ring, c counts for the key with %s, want it to wait", x.Copy.Stamp)
	}
	s.run(10_000*ms, map[protocol.Time]*protocol.Placement{5000 * ms: after})
	if x := s.cores["c"].Explain(key); !x.Filled || x.Copy.Stamp.Seq != 2 {
		t.Errorf("under the new ring, got filled: %t with %s, want the write with the sequence number 2", x.Filled, x.Copy.Stamp)
	}
}

// TestReportsGoOn has a source that names copies after enough others have answered. This must not
// end the repeated reports, because the first report may be lost.
func TestReportsGoOn(t *testing.T) {
	s := newScene(4, aheadAtC)
	reports := 0
	var late []protocol.Message
	s.on = func(id string, x Effect) {
		if r, ok := x.(*Report); ok && id == "d" && r.What == protocol.ReportFilled {
			if reports++; reports == 1 {
				s.queue = append(s.queue, late...)
			}
		}
	}
	s.drop = func(m protocol.Message) bool {
		_, sweeps := m.Body.(*protocol.Offer)
		_, asks := m.Body.(*protocol.Fetch)
		if m.Body.Kind() == protocol.KindLossChecked {
			return false
		}
		if reports == 0 && m.From == "c" && m.To == "d" {
			late = append(late, m)
			return true
		}
		cIsNotAskedYet := len(late) == 0 && m.From == "b" && m.To == "d"
		return sweeps || asks && m.To == "c" || cIsNotAskedYet
	}
	s.run(10000*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 7, 6, protocol.Switch, "abc", "abcd", "",
		map[string]int{"": 3})})
	if len(late) == 0 || reports < 5 {
		t.Errorf("%d messages came late; %d reports in 10 s", len(late), reports)
	}
}

// TestPinnedEndsWithItsMember checks a member that leaves. It must end the activations of keys that
// are pinned to it.
func TestPinnedEndsWithItsMember(t *testing.T) {
	s := newScene(4, func(string) *contents { return nil })
	ran, ended := false, false
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *protocol.Execute:
			ran = true
			s.step(id, x.Now, &protocol.Executed{Activation: x.Activation, Seq: x.Seq,
				Changes: []protocol.Change{{Name: "v", Data: []byte("x")}}})
		case *protocol.Ended:
			ended = true
		}
	}
	r := map[string]int{"": 3, "p": Pinned}
	began := s.placement(1, 5, 5, protocol.Copy, "abcd", "abc", "", r)
	s.step("d", 0, &PlacementChanged{Placement: began})
	s.cores["d"].OpenPinned([]string{"p"})
	s.step("d", 0, &Call{ID: 1, Request: protocol.Request{Key: protocol.Key{Type: "p", Name: "k@d"}, Method: "add"}, Deadline: 5000 * ms})
	s.run(20000*ms, map[protocol.Time]*protocol.Placement{0: began, 2000 * ms: s.placement(2, 6, 0, protocol.Stable, "abc", "abc", "", r)})
	if !ran || !ended || s.cores["d"].Stats().Activations > 0 {
		t.Errorf("ran %t, ended %t, %d activations", ran, ended, s.cores["d"].Stats().Activations)
	}
}

// TestWaitForPlacementAges checks that the time that a request waits for a placement counts in its
// age.
func TestWaitForPlacementAges(t *testing.T) {
	s := newScene(2, func(string) *contents { return nil })
	var tried []time.Duration
	s.on = func(id string, x Effect) {
		if x, ok := x.(*protocol.Execute); ok && x.RequestID == "r" {
			tried = append(tried, x.Tried)
		}
	}
	r := map[string]int{"": 1}
	first := s.placement(1, 5, 0, protocol.Stable, "a", "a", "", r)
	s.step("a", 0, &PlacementChanged{Placement: first})
	s.step("a", 0, &Recv{protocol.Message{From: "b", To: "a", FromInc: 2, Version: 6,
		Body: &protocol.Ask{ID: 7, Request: protocol.Request{Key: protocol.Key{Type: "x", Name: "k"}, Method: "add",
			RequestID: "r"}, Deadline: 60000 * ms}}})
	s.dead["b"] = true
	s.run(22000*ms, map[protocol.Time]*protocol.Placement{0: first, 20000 * ms: s.placement(2, 6, 0, protocol.Stable, "a", "a", "", r)})
	if len(tried) != 1 || !slices.ContainsFunc(tried, func(d time.Duration) bool { return d > 19*time.Second }) {
		t.Errorf("a request that waited 20 s runs with %v", tried)
	}
}

// TestFullOfParkedRefuses checks that a message is not run if there is no room for it until a
// placement comes. Its caller must be told so.
func TestFullOfParkedRefuses(t *testing.T) {
	s := newScene(2, func(string) *contents { return nil })
	answers, ran := map[protocol.Code]int{}, 0
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *Reply:
			answers[x.Result.Code]++
		case *protocol.Execute:
			ran++
			s.step(id, x.Now, &protocol.Executed{Activation: x.Activation, Seq: x.Seq})
		}
	}
	r := map[string]int{"": 1}
	next := s.placement(2, 6, 0, protocol.Stable, "a", "a", "", r)
	s.step("a", 0, &PlacementChanged{Placement: s.placement(1, 5, 0, protocol.Stable, "a", "a", "", r)})
	s.step("b", 0, &PlacementChanged{Placement: next})
	for i := range maxParked + 10 {
		s.step("b", 0, &Call{ID: uint64(i + 1),
			Request:  protocol.Request{Key: protocol.Key{Type: "t", Name: fmt.Sprint("k", i%100)}, Method: "add"},
			Deadline: 60000 * ms})
	}
	s.run(1000*ms, nil)
	if ran > 0 || len(answers) != 1 || answers[protocol.CodeOverloaded] != 10 {
		t.Errorf("before the placement: %v were answered, %d ran", answers, ran)
	}
	s.run(2000*ms, map[protocol.Time]*protocol.Placement{1000 * ms: next})
	if ran != maxParked || answers[protocol.CodeOK] != maxParked || answers[protocol.CodeOverloaded] != 10 {
		t.Errorf("after the placement: %v were answered, %d ran", answers, ran)
	}
}

// TestAnswerToTheRunBefore gives a member late answers to a question about one key. The member
// asked it before it lost its memory. The answers must not count now, because later changes of the
// key were sent only to the earlier run.
func TestAnswerToTheRunBefore(t *testing.T) {
	key := protocol.Key{Type: "t", Name: "k"}
	e := protocol.Epoch{Version: 5, Number: 1, Member: "a"}
	at := func(seq uint64) protocol.StoredCopy {
		return stored(key, protocol.CopyMeta{Promised: e, Stamp: protocol.Stamp{Epoch: e, Seq: seq}})
	}
	s := newScene(3, func(id string) *contents {
		if id == "c" {
			return nil
		}
		return &contents{Copies: []protocol.StoredCopy{at(2)}}
	})
	s.drop = func(m protocol.Message) bool { return m.From == "c" } // c has not asked anybody yet
	s.run(100*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 7, 6, protocol.Switch, "ab", "abc", "", map[string]int{"": 3})})
	late := &protocol.KeyPulled{PullID: pullID(protocol.PullSwitch, 6, 0), Code: protocol.CodeOK, Key: key,
		Entries: []protocol.SentCopy{{Key: key, Meta: at(1).Meta, Has: true, Pages: at(1).Pages}}}
	for _, from := range []string{"a", "b"} {
		s.step("c", s.now, &Recv{protocol.Message{From: from, To: "c", FromInc: s.cores[from].env.cfg.Incarnation, Version: 7, Body: late}})
	}
	if x := s.cores["c"].Explain(key); x.Filled {
		t.Errorf("c counts for %s with %s by what its run before was told; a and b hold %s", key, x.Copy.Stamp, at(2).Meta.Stamp)
	}
}

// TestNewestNamedIsLost has a source that names a state and is lost before it sends that state.
// Another source has named an older state and still counts. The receiver must hold that older state
// before the key counts.
func TestNewestNamedIsLost(t *testing.T) {
	key := protocol.Key{Type: "t", Name: "k"}
	e := protocol.Epoch{Version: 5, Number: 1, Member: "a"}
	s := newScene(3, func(id string) *contents {
		seq := map[string]uint64{"a": 2, "b": 1}[id]
		if seq == 0 {
			return nil
		}
		return &contents{Copies: []protocol.StoredCopy{stored(key,
			protocol.CopyMeta{Promised: e, Stamp: protocol.Stamp{Epoch: e, Seq: seq}})}}
	})
	s.drop = func(m protocol.Message) bool {
		onlyNames(m)
		switch m.Body.(type) {
		case *protocol.Offer, *protocol.Prepare, *protocol.Accept:
			return true
		case *protocol.Fetch:
			return s.now < 2000*ms
		}
		return false
	}
	r := map[string]int{"": 3}
	first, last := s.placement(1, 7, 6, protocol.Switch, "ab", "abc", "", r), s.placement(2, 7, 6, protocol.Switch, "ab", "abc", "a", r)
	counted := protocol.Time(0)
	s.on = func(id string, x Effect) {
		if c := s.cores["c"]; id == "c" && c.cluster.placement != nil && counted == 0 {
			if x := c.Explain(key); x.Filled {
				counted = s.now
				if x.Copy.Stamp.Seq != 1 {
					t.Errorf("c counts for %s at %v with %s; b holds %s", key, s.now, x.Copy.Stamp, protocol.Stamp{Epoch: e, Seq: 1})
				}
			}
		}
	}
	s.run(4000*ms, map[protocol.Time]*protocol.Placement{0: first, 1000 * ms: last})
	if counted < 2000*ms {
		t.Errorf("c counts for %s since %v; what it has to hold comes at 2 s", key, counted)
	}
}
