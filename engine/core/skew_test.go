package core

import (
	"slices"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/upgrade"
)

const hour = 3600_000 * ms

// skewScene is a localScene whose members have cluster times of their own. Member a has written its key once.
type skewScene struct {
	*localScene
	offsets map[string]protocol.Time // from the right time
}

func newSkewScene() *skewScene {
	s := &skewScene{newLocalScene(), map[string]protocol.Time{}}
	v := s.at(2, "")
	v.Cluster = upgrade.CommitTimes
	for _, id := range s.ids {
		s.step(id, s.now, &PlacementChanged{Placement: v})
	}
	s.pass(100 * ms)
	s.ask("set")
	s.codes = nil
	return s
}

// call sends a message to the key at member a, with a deadline of a minute.
func (s *skewScene) call(method string) {
	s.calls++
	s.step("a", s.now, &Call{ID: s.calls, Request: protocol.Request{Key: s.key, Method: method}, Deadline: s.now + 60_000*ms})
}

// pass ticks all members, and delivers their messages, for the time d.
func (s *skewScene) pass(d protocol.Time) {
	for end := s.now + d; s.now < end; {
		s.now += 100 * ms
		for _, id := range s.ids {
			s.step(id, s.now, &Tick{Busy: true, Wall: uint64(100*hour + s.now + s.offsets[id])})
		}
		if s.each != nil {
			s.each()
		}
		for ; len(s.queue) > 0; s.queue = s.queue[1:] {
			if m := s.queue[0]; !s.drop(m) {
				s.step(m.To, s.now, &Recv{m})
			}
		}
	}
}

// stamps returns the stamp of each member's copy.
func (s *skewScene) stamps() (all []protocol.Stamp) {
	for _, id := range s.ids {
		all = append(all, s.cores[id].copies.peek(s.key).stamp)
	}
	return all
}

// The owner's time is corrected while the round is in flight. Its replicas may not have seen the first attempt.
func TestSkewedOwnerStoresAndAnswersNothing(t *testing.T) {
	for _, offset := range []protocol.Time{-hour, hour} {
		for _, isCutOff := range []bool{false, true} {
			for _, method := range []string{"set", "get"} {
				s := newSkewScene()
				before := s.stamps()
				s.offsets["a"] = offset
				s.drop = func(m protocol.Message) bool { return isCutOff && m.To != "a" }
				s.pass(100 * ms)
				s.call(method)
				s.pass(1000 * ms)
				if len(s.codes) > 0 {
					t.Errorf("%s, offset %d: got the answers %v before the correction", method, offset, s.codes)
				}
				activation := s.cores["a"].owner.activationOf(s.key)
				s.offsets["a"] = 0
				s.drop = func(protocol.Message) bool { return false }
				s.pass(2000 * ms)
				if s.cores["a"].owner.activationOf(s.key) == activation {
					t.Errorf("%s, offset %d, cut off %t: the activation has survived the correction", method, offset, isCutOff)
				}
				want := []protocol.Code{protocol.CodeUnknownOutcome} // which the caller repeats
				if method == "set" && (!slices.Equal(s.codes, want) || !slices.Equal(s.stamps(), before)) {
					t.Errorf("offset %d, cut off %t: got %v and the stamps %v, want %v and %v", offset, isCutOff, s.codes, s.stamps(), want, before)
				}
			}
		}
	}
}

func TestWriteCommitsWhileItsQuorumSharesTheTime(t *testing.T) {
	const slow = 15_000 * ms
	for name, prepare := range map[string]func(*skewScene){
		"skewed replica": func(s *skewScene) { s.offsets["b"] = hour },
		"partition": func(s *skewScene) {
			end := s.now + slow
			s.drop = func(protocol.Message) bool { return s.now < end }
		},
		"slow link": func(s *skewScene) {
			s.delay(func(m protocol.Message) protocol.Time {
				if m.To != "a" && protocol.PageDataOf(m.Body) > 0 {
					return slow
				}
				return 0
			})
		},
		"slow handler": func(s *skewScene) {
			run := s.on
			s.on = func(id string, x Effect) {
				if _, ok := x.(*protocol.Execute); ok {
					s.pass(slow)
				}
				run(id, x)
			}
		},
		"only other replica lags": func(s *skewScene) {
			s.dead["b"] = true
			s.ask("set")
			s.codes = nil
			s.dead = map[string]bool{"c": true}
		},
	} {
		s := newSkewScene()
		prepare(s)
		s.pass(100 * ms)
		s.call("set")
		s.pass(slow + 3000*ms)
		if !slices.Equal(s.codes, []protocol.Code{protocol.CodeOK}) {
			t.Errorf("%s: got the answers %v, want one success", name, s.codes)
		}
	}
}

func TestTimesAreSkewedOnlyIfKnownAndFarApart(t *testing.T) {
	for other, want := range map[uint64]bool{0: false, 89: true, 90: false, 110: false, 111: true} {
		if isSkewed(100, other) != want || isSkewed(other, 100) != want {
			t.Errorf("100 and %d: got skewed = %t, want %t", other, !want, want)
		}
	}
}

func TestSkewedReplicaStoresOnlyItsOwnCommit(t *testing.T) {
	for from, want := range map[string]bool{"a": false, "b": true} {
		s := stableSolo(t, "b")
		s.step(&Tick{Wall: uint64(hour)})
		s.owner.activate(s.copies.slot(s.key)) // a member stores its own commit only while it runs the key
		m := s.cluster.message(1, "b", s.commitOf(5, 1))
		m.From = from
		m.FromInc = uint64(from[0]-'a') + 1
		s.step(&Recv{m})
		if got := !s.meta().Stamp.IsZero(); got != want {
			t.Errorf("commit of %s: got stored = %t, want %t", from, got, want)
		}
	}
}

// No disk finishes a sync, so only early messages arrive.
func TestOwnerStoresDuringSyncOfOnlyOtherReplica(t *testing.T) {
	for _, c := range []struct {
		name, down string
		offset     protocol.Time
		stores     bool
	}{{"all up", "", 0, false}, {"one down", "c", 0, true}, {"one down, skewed", "c", -hour, false}} {
		s := newSkewScene()
		v := s.placement(3, 1, 0, protocol.Stable, "abc", "abc", c.down, map[string]int{"": 3})
		v.Cluster = upgrade.CommitTimes
		for _, id := range s.ids {
			s.step(id, s.now, &PlacementChanged{Placement: v})
		}
		s.dead[c.down] = true
		s.offsets["a"] = c.offset
		s.pass(100 * ms)
		before := s.stamps()[0]
		isEarly, run := map[protocol.Body]bool{}, s.on
		s.on = func(id string, x Effect) {
			if send, ok := x.(*Send); ok {
				isEarly[send.Msg.Body] = Early(x)
			}
			run(id, x)
		}
		s.drop = func(m protocol.Message) bool { return !isEarly[m.Body] }
		s.call("set")
		s.pass(100 * ms)
		if got := s.stamps()[0] != before; got != c.stores || len(s.codes) > 0 {
			t.Errorf("%s: stored = %t with the answers %v, want %t and none", c.name, got, s.codes, c.stores)
		}
		s.drop = func(m protocol.Message) bool { return m.From != "a" && !isEarly[m.Body] }
		s.pass(1000 * ms)
		if len(s.codes) > 0 {
			t.Errorf("%s: got the answers %v after only the owner's sync, want none", c.name, s.codes)
		}
	}
}

// timedOwnerSolo is like ownerSolo, in a cluster whose replicas check the time of commits.
func timedOwnerSolo(t *testing.T) *solo {
	s := ownerSolo(t)
	s.edit(func(v *protocol.Placement) { v.Cluster = upgrade.CommitTimes })
	return s
}

func TestBatchKeepsTheTimeOfItsFirstWrite(t *testing.T) {
	s := ownerSolo(t)
	s.write() // the next two wait for its round
	for _, wall := range []protocol.Time{hour, 2 * hour} {
		s.step(&Tick{Wall: uint64(wall)})
		s.write()
	}
	s.acknowledge("b")
	if got, want := s.owner.proposer.wallOf(s.owner.activationOf(s.key)), uint64(hour/second); got != want {
		t.Errorf("got a commit with the time %d, want %d", got, want)
	}
}

func TestAgreementIsNotAnAnswer(t *testing.T) {
	s := timedOwnerSolo(t)
	s.write()
	a := s.owner.activationOf(s.key)
	s.answerRound(a.op, protocol.CodeAgreed, "b")
	if got := a.answer("b"); got != nil || !a.hasAcked("a") {
		t.Errorf("got the answer %+v of b and stored = %t, want none and true", got, a.hasAcked("a"))
	}
}

func TestOwnerNeedsNoAgreementToConfirmARead(t *testing.T) {
	s := timedOwnerSolo(t)
	s.read()
	if !s.owner.activationOf(s.key).hasAcked("a") {
		t.Error("got no confirmation of the owner, want it at once")
	}
}

func TestSoleReplicaNeedsNoAgreement(t *testing.T) {
	s := newSolo(t, "a")
	v := s.next(protocol.Stable, "a", "a")
	v.Cluster = upgrade.CommitTimes
	s.adopt(v)
	s.pass(20 * ms)
	s.write()
	if got := last[*Reply](s).Result.Code; got != protocol.CodeOK {
		t.Errorf("got %s, want success", got)
	}
}
