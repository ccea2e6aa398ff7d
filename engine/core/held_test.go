package core

import (
	"fmt"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/upgrade"
)

// holdingSolo returns the member b of a cluster whose replicas hold promises.
func holdingSolo(t *testing.T) *solo {
	s := newSolo(t, "b")
	v := s.next(protocol.Stable, "abc", "abc")
	v.Cluster = upgrade.HeldPromises
	s.adopt(v)
	s.pass(20 * ms)
	return s
}

func epochOfA(count uint64) protocol.Epoch {
	return protocol.Epoch{Version: 5, Number: protocol.EpochNumber(count, 2), Member: "a"}
}

// prepare asks for a promise, and returns the answer.
func (s *solo) prepare(k protocol.Key, e protocol.Epoch) (_ *protocol.Promise, isEarly bool) {
	s.effects = nil
	s.hear("a", &protocol.Prepare{Op: 1, Key: k, Epoch: e})
	for _, x := range s.effects {
		if send, ok := x.(*Send); ok && send.Msg.Body.Kind() == protocol.KindPromise {
			return send.Msg.Body.(*protocol.Promise), send.IsEarly
		}
	}
	s.t.Fatalf("got no answer to the Prepare of %s", e)
	return nil, false
}

// acceptWhole sends a whole state, and returns the code of the answer.
func (s *solo) acceptWhole(k protocol.Key, e protocol.Epoch) protocol.Code {
	stamp := protocol.Stamp{Epoch: e, Seq: 1}
	s.hear("a", &protocol.Accept{Op: 2, Key: k, Stamp: stamp, Full: true, Pages: stored(k, protocol.CopyMeta{Stamp: stamp}).Pages})
	return last[*protocol.Accepted](s).Code
}

// restart replaces the member's process by one that has only the store.
func (s *solo) restart() {
	v := s.Placement()
	s.Core = NewShards(s.env.cfg, 1, s.scene.now, s.storage(), protocol.Saved{Placement: v})[0]
	s.storage().written[0] = 0
	s.scene.cores[s.self] = s.Core
	s.pass(20 * ms)
}

func (s *solo) storedPromise() protocol.Epoch { return s.storage().copies[s.key].Meta.Promised }

func TestColdWriteStoresOneRecordAtEachReplica(t *testing.T) {
	old := writtenBy("c", 1, 1)
	for name, copies := range map[string]map[string]protocol.CopyMeta{"new key": nil, "cold key": {"a": old, "b": old, "c": old}} {
		for cluster, want := range map[int]int{upgrade.HeldPromises - 1: 6, upgrade.HeldPromises: 3} {
			s := newProbeScene(t, copies)
			s.stable.Cluster = cluster
			s.outcome = func(_ *protocol.Execute, x *protocol.Executed) { x.Changes = []protocol.Change{{Name: "p"}} }
			s.call(t, "put")
			if s.writes != want {
				t.Errorf("%s, cluster version %d: got %d records, want %d", name, cluster, s.writes, want)
			}
		}
	}
}

func TestHeldPromiseWaitsOnlyForItsCeiling(t *testing.T) {
	s := holdingSolo(t)
	waits := 0
	for i := range uint64(4 * ceilingHeadroom) {
		if _, isEarly := s.prepare(protocol.Key{Type: "t", Name: fmt.Sprint(i)}, epochOfA(i+1)); !isEarly {
			waits++
		}
	}
	if records := s.copies.seq; waits != 1 || records > 9 {
		t.Errorf("got %d answers that wait and %d records, want 1 and at most 9", waits, records)
	}
	s.skipVersion()
	next := epochOfA(4*ceilingHeadroom + 1)
	next.Version = s.Placement().Version
	if _, isEarly := s.prepare(s.key, next); !isEarly {
		t.Error("got a promise that waits after a new placement is stored, want an early one")
	}
	next.Number *= 100
	if _, isEarly := s.prepare(s.key, next); isEarly {
		t.Error("got an early promise above the durable ceiling, want it to wait for the disk")
	}
}

func TestHeldPromiseWaitsForUnwrittenCopy(t *testing.T) {
	s := holdingSolo(t)
	s.prepare(s.key, epochOfA(1))
	s.hold(stored(s.key, protocol.CopyMeta{Promised: epochOfA(1), Stamp: protocol.Stamp{Epoch: epochOfA(1), Seq: 1}}))
	if _, isEarly := s.prepare(s.key, epochOfA(2)); isEarly {
		t.Error("got an early promise with a stamp that the disk lacks, want it to wait")
	}
}

func TestHeldPromiseIsStored(t *testing.T) {
	for name, event := range map[string]func(*solo){
		"after its time":   func(s *solo) { s.pass(maxHoldTime + 20*ms) },
		"before a step":    func(s *solo) { s.adopt(s.next(protocol.Switch, "abc", "abd")) },
		"before a stop":    func(s *solo) { s.step(&Stop{}) },
		"with its commit":  func(s *solo) { s.acceptWhole(s.key, epochOfA(7)) },
		"with a late pull": func(s *solo) { s.hold(stored(s.key, metaOfB(5, 1))); s.pass(20 * ms) },
	} {
		s := holdingSolo(t)
		s.env.cfg.Sizes.CacheEntries = 1
		s.prepare(s.key, epochOfA(7))
		s.prepare(protocol.Key{Type: "t", Name: "other"}, epochOfA(8))
		s.pass(maxHoldTime / 2)
		if got := s.storedPromise(); !got.IsZero() {
			t.Fatalf("%s: got the stored promise %s too early", name, got)
		}
		event(s)
		if got := s.storedPromise(); got != epochOfA(7) || !s.SumsMatchCopies() {
			t.Errorf("%s: got the stored promise %s, want %s and matching sums", name, got, epochOfA(7))
		}
	}
}

func TestRestartKeepsHeldPromise(t *testing.T) {
	other := protocol.Key{Type: "t", Name: "other"}
	for _, c := range []struct {
		name          string
		before        func(*solo)
		want, another protocol.Code
	}{
		{"crash", func(*solo) {}, protocol.CodeBelowFloor, protocol.CodeBelowFloor},
		{"two crashes", func(s *solo) { s.restart(); s.prepare(other, epochOfA(9999)); s.step(&Stop{}) },
			protocol.CodeBelowFloor, protocol.CodeRefused},
		{"crash, then orderly stops", func(s *solo) { s.restart(); s.prepare(other, epochOfA(9999)); s.step(&Stop{}); s.restart() },
			protocol.CodeBelowFloor, protocol.CodeRefused},
		{"orderly stop", func(s *solo) { s.step(&Stop{}) }, protocol.CodeRefused, protocol.CodeOK},
		{"promise after the stop", func(s *solo) { s.step(&Stop{}); s.prepare(s.key, epochOfA(8)) }, protocol.CodeRefused, protocol.CodeOK},
		{"crash while idle", func(s *solo) { s.pass(ceilingTTL + second) }, protocol.CodeRefused, protocol.CodeOK},
	} {
		s := holdingSolo(t)
		s.prepare(s.key, epochOfA(7))
		c.before(s)
		s.restart()
		if got, another := s.acceptWhole(s.key, epochOfA(6)), s.acceptWhole(other, epochOfA(6)); got != c.want || another != c.another {
			t.Errorf("%s: got %s for a lower epoch and %s for another key, want %s and %s", c.name, got, another, c.want, c.another)
		}
	}
}

func TestCeilingLastsUntilItsRemovalIsDurable(t *testing.T) {
	s := holdingSolo(t)
	s.prepare(s.key, epochOfA(7))
	effects := s.Step(s.scene.now, &Stop{}, nil)
	if !s.HasCeiling() {
		t.Error("got no ceiling before the store has its removal")
	}
	s.storage().apply(effects)
	if s.HasCeiling() {
		t.Error("got a ceiling after the store has its removal")
	}
}

func TestMemberThatCopiesHoldsNoPromise(t *testing.T) {
	for name, fill := range map[string]func(*solo){
		"refill": func(s *solo) { s.startRefill("b"); s.receiver.refill.done = true },
		"step": func(s *solo) {
			v := s.next(protocol.Switch, "acd", "abcd")
			v.Cluster = upgrade.HeldPromises
			s.adopt(v)
			s.receiver.step.done = true
		},
	} {
		s := holdingSolo(t)
		fill(s)
		if ans, isEarly := s.prepare(s.key, epochOfA(7)); ans.Code != protocol.CodeOK || isEarly || s.storedPromise() != epochOfA(7) {
			t.Errorf("%s: got %s, early: %t, and the stored promise %s; want it stored first", name, ans.Code, isEarly, s.storedPromise())
		}
	}
}

func TestRefusedPrepareShowsNoState(t *testing.T) {
	s := holdingSolo(t)
	s.hold(stored(s.key, metaOfB(5, 1)))
	s.prepare(s.key, epochOfA(7))
	if ans, _ := s.prepare(s.key, epochOfA(6)); ans.Code != protocol.CodeRefused || !ans.Stamp.IsZero() || len(ans.Pages) > 0 {
		t.Errorf("got %s with the stamp %s, want a refusal without a state", ans.Code, ans.Stamp)
	}
}

func TestProbeTellsOfFloorOnlyFromVersion5(t *testing.T) {
	for want, s := range map[protocol.Code]*solo{protocol.CodeOK: stableSolo(t, "b"), protocol.CodeBelowFloor: holdingSolo(t)} {
		s.copies.assumeFloor(epochOfA(7))
		s.hear("a", &protocol.Probe{Key: s.key})
		if got := last[*protocol.Confirmed](s).Code; got != want {
			t.Errorf("cluster version %d: got %s, want %s", s.Placement().Cluster, got, want)
		}
	}
}

func TestHeldPromiseOutlivesCollection(t *testing.T) {
	tombstone := protocol.CopyMeta{Promised: epochOfA(3), Stamp: protocol.Stamp{Epoch: epochOfA(3), Seq: 1}}
	s := holdingSolo(t)
	s.hold(protocol.StoredCopy{Key: s.key, Meta: tombstone})
	s.prepare(s.key, epochOfA(7))
	s.hear("a", &protocol.Purge{Copies: []protocol.SentCopy{{Key: s.key, Meta: tombstone}}})
	if got := s.acceptWhole(s.key, epochOfA(6)); got != protocol.CodeRefused {
		t.Errorf("got %s for a lower epoch after a Purge, want it refused", got)
	}

	s = holdingSolo(t)
	s.prepare(s.key, epochOfA(7))
	s.copies.raiseCollected(epochOfA(8))
	if got := s.acceptWhole(s.key, epochOfA(7)); got != protocol.CodeOK {
		t.Errorf("got %s for the promised epoch after another key was collected, want it accepted", got)
	}
}

func TestColdReadAfterCrash(t *testing.T) {
	type copies = map[string]protocol.CopyMeta
	own, later := writtenBy("a", 2, 1), writtenBy("c", 2, 1)
	all := copies{"a": own, "b": own, "c": own}
	for _, c := range []struct {
		name      string
		copies    copies
		crashed   string
		hasFilled bool
		isDown    bool // c
		wantWrite bool
	}{
		{name: "all have crashed", copies: all, crashed: "abc"},
		{name: "no key", crashed: "abc", hasFilled: true},
		{name: "the lost promise was to a later writer", copies: copies{"a": own, "b": own, "c": later}, crashed: "b", wantWrite: true},
		{name: "that writer may be down", copies: all, crashed: "b", isDown: true, wantWrite: true},
		{name: "the state may have been pulled", copies: all, crashed: "b", hasFilled: true, wantWrite: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newProbeScene(t, c.copies)
			s.stable.Cluster = upgrade.HeldPromises
			s.stable.Members[2].Down = c.isDown
			s.dead["c"] = c.isDown
			for _, id := range c.crashed {
				copies := s.cores[string(id)].copies
				copies.assumeFloor(protocol.Epoch{Version: 5})
				if c.hasFilled {
					s.place(s.stable, string(id))
					s.cores[string(id)].receiver.mergeCopies(&session{}, "a", nil)
				}
			}
			s.call(t, "get")
			if (s.writes > 0) != c.wantWrite || s.answeredAt != callTime {
				t.Errorf("got %d writes and an answer after %d ms, want no wait, and writes: %t", s.writes, (s.answeredAt-callTime)/ms, c.wantWrite)
			}
		})
	}
}

func TestCommitBelowFloor(t *testing.T) {
	for crashed, want := range map[string]protocol.Code{"b": protocol.CodeOK, "bc": protocol.CodeUnknownOutcome} {
		s := newProbeScene(t, nil)
		s.outcome = func(_ *protocol.Execute, x *protocol.Executed) { x.Changes = []protocol.Change{{Name: "p"}} }
		s.call(t, "put")
		for _, id := range crashed {
			s.cores[string(id)].copies.assumeFloor(epochOfA(1000))
		}
		for id := range uint64(2) {
			s.step("a", s.now, &Call{ID: 2 + id, Request: protocol.Request{Key: s.key, Method: "put"}, Deadline: s.now + second})
			s.deliver()
		}
		if len(s.results) != 3 || s.results[1].Code != want || s.results[2].Code != protocol.CodeOK {
			t.Errorf("after crashes of %s: got %+v, want %s and then a success, without a wait", crashed, s.results[1:], want)
		}
	}
}

func TestSecondReadBelowFloorNeedsOnlyAMajority(t *testing.T) {
	old := writtenBy("c", 1, 1)
	for name, copies := range map[string]map[string]protocol.CopyMeta{"old key": {"a": old, "b": old, "c": old}, "no key": nil} {
		s := newProbeScene(t, copies)
		s.stable.Cluster = upgrade.HeldPromises
		s.cores["b"].copies.assumeFloor(protocol.Epoch{Version: 5})
		s.call(t, "get")
		s.dead["c"] = true
		s.step("a", s.now, &Call{ID: 2, Request: protocol.Request{Key: s.key, Method: "get"}, Deadline: s.now + second})
		s.deliver()
		if len(s.results) != 2 || s.results[1].Code != protocol.CodeOK {
			t.Errorf("%s: got %+v while c is silent, want two successes", name, s.results)
		}
	}
}

func TestSlowReplicaThatRefusesBusyKeyCatchesUp(t *testing.T) {
	for name, refuse := range map[string]func(*copies, protocol.Key){
		"floor":   func(c *copies, _ protocol.Key) { c.assumeFloor(epochOfA(1000)) },
		"promise": func(c *copies, k protocol.Key) { c.promise(c.slot(k), epochOfA(1000)) },
	} {
		s := newProbeScene(t, nil)
		s.stable.Cluster = upgrade.HeldPromises
		s.outcome = func(_ *protocol.Execute, x *protocol.Executed) { x.Changes = []protocol.Change{{Name: "p"}} }
		s.delay(func(m protocol.Message) protocol.Time {
			return map[string]protocol.Time{"b": 60 * ms, "c": 20 * ms}[m.From]
		})
		deliverLate := s.each
		s.each = func() {
			if s.now == second {
				refuse(s.cores["b"].copies, s.key)
			}
			s.step("a", s.now, &Call{ID: uint64(s.now) + 1, Request: protocol.Request{Key: s.key, Method: "put"}, Deadline: s.now + second})
			deliverLate()
		}
		s.run(2*second, map[protocol.Time]*protocol.Placement{0: s.stable})
		if got, want := s.cores["b"].Explain(s.key).Copy.Stamp, s.cores["c"].Explain(s.key).Copy.Stamp; got != want {
			t.Errorf("%s: got %s at the slow replica, want %s", name, got, want)
		}
		for _, r := range s.results {
			if r.Code != protocol.CodeOK {
				t.Errorf("%s: got %s: %s, want no failed call", name, r.Code, r.Text)
			}
		}
	}
}

func TestReplicasAgreeAfterRefusedCommit(t *testing.T) {
	for _, refuser := range []string{"a", "b"} {
		s := newProbeScene(t, nil)
		s.stable.Cluster = upgrade.HeldPromises
		s.stable.Members[2].Down = true
		s.dead["c"] = true
		s.outcome = func(_ *protocol.Execute, x *protocol.Executed) { x.Changes = []protocol.Change{{Name: "p"}} }
		s.call(t, "put")
		s.cores[refuser].copies.assumeFloor(epochOfA(1000))
		s.step("a", s.now, &Call{ID: 2, Request: protocol.Request{Key: s.key, Method: "put"}, Deadline: s.now + second})
		s.deliver()
		s.pass(10 * second)
		if a, b := s.cores["a"].Explain(s.key).Copy.Stamp, s.cores["b"].Explain(s.key).Copy.Stamp; a != b {
			t.Errorf("%s has refused a commit: got %s at the owner and %s at b, want the same", refuser, a, b)
		}
	}
}
