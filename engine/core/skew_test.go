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
