package core

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"chainmail/engine/protocol"
)

// forgetScene returns a scene of three members with stores, and a function that makes a call for a
// key at member a.
func forgetScene() (*scene, func(k protocol.Key, method string) protocol.Code) {
	s := newScene(3, func(string) *contents { return nil })
	var code protocol.Code
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *protocol.Execute:
			done := &protocol.Executed{Activation: x.Activation, Seq: x.Seq}
			switch x.Method {
			case "set":
				done.Changes = []protocol.Change{{Name: "v", Data: []byte("x")}}
			case "delete":
				done.Changes = []protocol.Change{{Delete: true}}
			case "request":
				done.Changes = []protocol.Change{{Delete: true}, {Name: protocol.RequestPrefix + "/1", Data: []byte("x")}}
			}
			s.step(id, s.now, done)
		case *Reply:
			code = x.Result.Code
		}
	}
	for _, c := range s.cores {
		c.env.cfg.Types = map[string]protocol.TypeConfig{"t": {Idle: time.Second}}
	}
	s.run(100*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 5, 0, protocol.Stable, "abc", "abc", "", map[string]int{"": 3})})
	calls := uint64(0)
	return s, func(k protocol.Key, method string) protocol.Code {
		calls++
		code = protocol.CodeUnavailable
		s.step("a", s.now, &Call{ID: calls, Request: protocol.Request{Key: k, Method: method}, Deadline: s.now + 5000*ms})
		s.deliver()
		for i := 0; i < 50 && code == protocol.CodeUnavailable; i++ {
			s.pass(20 * ms)
		}
		return code
	}
}

// deliver delivers all messages that are under way.
func (s *scene) deliver() {
	for len(s.queue) > 0 {
		m := s.queue[0]
		s.queue = s.queue[1:]
		if !s.drop(m) {
			s.step(m.To, s.now, &Recv{m})
		}
	}
}

func (s *scene) pass(d protocol.Time) {
	for end := s.now + d; s.now < end; s.now += 20 * ms {
		for _, id := range s.ids {
			s.step(id, s.now, &Tick{})
		}
		s.deliver()
	}
}

// TestKeysAreForgotten checks that nothing stays of keys that were deleted or only read. The
// promises for these keys must still hold.
func TestKeysAreForgotten(t *testing.T) {
	s, call := forgetScene()
	records := map[string]map[protocol.Key]bool{}
	on := s.on
	s.on = func(id string, x Effect) {
		if p, ok := x.(*Persist); ok {
			for _, put := range p.Puts {
				if records[id] == nil {
					records[id] = map[protocol.Key]bool{}
				}
				records[id][put.Key] = true
				if !put.After.Exists {
					delete(records[id], put.Key)
				}
			}
		}
		on(id, x)
	}
	var late []protocol.Message
	lost := 0
	s.drop = func(m protocol.Message) bool {
		if b, ok := m.Body.(*protocol.Accept); ok && m.To == "b" && !b.Full && len(b.Pages) > 0 {
			late = append(late, m)
		}
		_, purge := m.Body.(*protocol.Purge)
		if purge && m.To == "c" && lost < 3 { // c finds out later by itself
			lost++
			return true
		}
		return false
	}
	for round := range 3 {
		for i := range 200 {
			k := protocol.Key{Type: "t", Name: fmt.Sprint("k", round, "-", i)}
			if i%2 == 0 {
				call(k, "set")
				call(k, "delete")
			}
			if c := call(k, "get"); c != protocol.CodeOK {
				t.Fatalf("read of %s: %v", k, c)
			}
		}
		s.pass(protocol.Time(6 * purgeAfter))
		for _, id := range s.ids {
			c := s.cores[id]
			if n := c.count(); n > 0 || len(c.owner.acts) > 0 {
				t.Errorf("round %d: %s still has %d copies and %d activations", round, id, n, len(c.owner.acts))
			}
			if n := len(records[id]); n > 3 {
				t.Errorf("round %d: the store of %s has %d records", round, id, n)
			}
		}
	}
	if lost == 0 || len(late) == 0 {
		t.Fatalf("%d purges were lost, %d commits were made", lost, len(late))
	}
	for _, m := range late { // commits from before a delete must not come back
		s.step("b", s.now, &Recv{m})
	}
	if n := s.cores["b"].count(); n > 0 {
		t.Errorf("%d copies came back by commits that were late", n)
	}
	if c := call(protocol.Key{Type: "t", Name: "k0-0"}, "set"); c != protocol.CodeOK {
		t.Errorf("write of a key that was forgotten: %v", c)
	}
}

// TestTombstonesWaitForAllReplicas has a member that does not answer, or is down. The others must keep
// their tombstones.
func TestTombstonesWaitForAllReplicas(t *testing.T) {
	for _, down := range []string{"", "c"} {
		s, call := forgetScene()
		s.drop = func(m protocol.Message) bool { return m.From == "c" || m.To == "c" }
		for _, id := range []string{"a", "b"} {
			s.step(id, s.now, &PlacementChanged{Placement: s.placement(7, 7, 0, protocol.Stable, "abc", "abc", down,
				map[string]int{"": 3})})
		}
		var keys []protocol.Key
		for i := range 200 {
			k := protocol.Key{Type: "t", Name: fmt.Sprint("k", i)}
			if s.cores["a"].Explain(k).Owner == "c" {
				continue
			}
			if c := call(k, "request"); c != protocol.CodeOK {
				t.Fatal(c)
			}
			keys = append(keys, k)
		}
		s.pass(protocol.Time(5 * purgeAfter))
		if n := s.cores["a"].count(); n < len(keys) {
			t.Errorf("down %q: a has forgotten keys that c holds: %d copies of %d are left", down, n, len(keys))
		}
	}
}

// TestForgetfulReplica has one replica that never heard of an activation. It cannot tell whether
// the activation is older than the moment when the key was forgotten. The activation continues with
// the other replicas and then ends. The next activation has all three replicas.
func TestForgetfulReplica(t *testing.T) {
	s, call := forgetScene()
	k := protocol.Key{Type: "t", Name: "k"}
	for s.cores["a"].Explain(k).Owner != "a" {
		k.Name += "k"
	}
	deaf := true
	s.drop = func(m protocol.Message) bool { return deaf && m.To == "c" }
	if c := call(k, "get"); c != protocol.CodeOK {
		t.Fatal(c)
	}
	deaf = false
	s.cores["c"].copies.raiseCollected(protocol.Epoch{Version: 5, Number: 1 << 40})
	for range 3 {
		if c := call(k, "set"); c != protocol.CodeOK {
			t.Errorf("write while a replica has forgotten the key: %v", c)
		}
	}
	s.pass(3000 * ms)
	for _, id := range s.ids {
		if x := s.cores[id].Explain(k); x.Pages != 1 || x.Copy.Stamp != s.cores["a"].Explain(k).Copy.Stamp {
			t.Errorf("%s holds %v with %d pages", id, x.Copy, x.Pages)
		}
	}
}

// TestLoneWriteIsRepaired has one replica that accepted a write of an owner that has lost the key.
// The other replicas hold nothing. In the end all must hold the same.
func TestLoneWriteIsRepaired(t *testing.T) {
	s, call := forgetScene()
	k := protocol.Key{Type: "t", Name: "k"}
	if c := call(k, "get"); c != protocol.CodeOK {
		t.Fatal(c)
	}
	b := s.cores["b"]
	x := b.copies.slot(k)
	b.copies.install(x, x.promised, protocol.Stamp{Epoch: x.promised, Seq: 1},
		[]protocol.Page{{Name: "v", Stamp: protocol.Stamp{Epoch: x.promised, Seq: 1},
			Sum: protocol.PageSum("v", []byte("x")), Data: []byte("x")}})
	s.pass(protocol.Time(6 * purgeAfter))
	for _, id := range s.ids {
		if x := s.cores[id].Explain(k); x.Pages != 1 || x.Copy.Stamp != s.cores["a"].Explain(k).Copy.Stamp {
			t.Errorf("%s holds %v with %d pages", id, x.Copy, x.Pages)
		}
	}
}

// A delete frees the disk within a minute, however long the type keeps idle activations.
func TestTombstoneDoesNotWaitForIdleTimeout(t *testing.T) {
	for _, idle := range []time.Duration{0, time.Hour} {
		s, call := forgetScene()
		for _, c := range s.cores {
			c.env.cfg.Types = map[string]protocol.TypeConfig{"t": {Idle: idle}}
		}
		deleted, rewritten := protocol.Key{Type: "t", Name: "deleted"}, protocol.Key{Type: "t", Name: "rewritten"}
		call(deleted, "set")
		call(rewritten, "set")
		s.pass(protocol.Time(2 * maxIdleCheckInterval))
		call(deleted, "delete")
		call(rewritten, "delete")
		call(rewritten, "set")
		s.pass(protocol.Time(time.Minute))
		activations := 0
		for id, c := range s.cores {
			activations += len(c.owner.acts)
			if c.copies.peek(deleted).hasCopy() {
				t.Errorf("idle timeout %v: %s still has the tombstone", idle, id)
			}
		}
		if activations != 1 {
			t.Errorf("idle timeout %v: got %d activations, want that of the rewritten key", idle, activations)
		}
	}
}

// Writes to the dedup table neither begin nor end the short idle timeout of a deleted key.
func TestOnlyADeleteShortensTheIdleTimeout(t *testing.T) {
	for _, methods := range [][]string{{"request"}, {"set", "delete", "request"}} {
		s, call := forgetScene()
		for _, c := range s.cores {
			c.env.cfg.Types = map[string]protocol.TypeConfig{"t": {Idle: time.Hour}}
		}
		for _, method := range methods {
			call(protocol.Key{Type: "t", Name: "k"}, method)
		}
		s.pass(protocol.Time(time.Minute))
		isActive := false
		for _, c := range s.cores {
			isActive = isActive || len(c.owner.acts) > 0
		}
		if want := !slices.Contains(methods, "delete"); isActive != want {
			t.Errorf("a minute after %v: got an activation %t, want %t", methods, isActive, want)
		}
	}
}

// TestReturningMemberPromisesWhatWasForgotten checks a member that returns to a key's replicas. It
// must have promised at least as much as the others. This also holds if they forgot the key while
// the member was away with its own copy.
func TestReturningMemberPromisesWhatWasForgotten(t *testing.T) {
	s, call := forgetScene()
	replicas := map[string]int{"": 3} // so that c gains both keys
	change := func(version uint64, stage protocol.Stage, base, next string) {
		v := s.placement(version, version, 6, stage, base, next, "", replicas)
		for _, id := range s.ids {
			s.step(id, s.now, &PlacementChanged{Placement: v})
		}
		s.pass(1000 * ms)
	}
	written, read := protocol.Key{Type: "t", Name: "written"}, protocol.Key{Type: "t", Name: "read"}
	call(written, "set")
	call(read, "get")
	// c does not learn that it has left.
	s.drop = func(m protocol.Message) bool { return m.From == "c" || m.To == "c" }
	for _, id := range []string{"a", "b"} {
		s.step(id, s.now, &PlacementChanged{Placement: s.placement(10, 10, 0, protocol.Stable, "ab", "ab", "", replicas)})
	}
	s.pass(1000 * ms)
	call(written, "delete")
	call(read, "get")
	s.pass(protocol.Time(6 * purgeAfter))
	for _, k := range []protocol.Key{written, read} {
		if s.cores["a"].copies.peek(k).hasCopy() {
			t.Fatalf("a has not forgotten %s", k)
		}
		if !s.cores["c"].copies.peek(k).hasCopy() {
			t.Fatalf("c holds nothing of %s: this test shows nothing", k)
		}
	}
	s.drop = func(protocol.Message) bool { return false }
	change(11, protocol.Copy, "ab", "abc")
	change(12, protocol.Switch, "ab", "abc")
	for _, k := range []protocol.Key{written, read} {
		for _, id := range s.ids {
			if x := s.cores[id].Explain(k); x.Copy.Promised.Less(s.cores["a"].copies.collected) || !x.Copy.Stamp.IsZero() {
				t.Errorf("%s holds %v of %s, which was forgotten up to %v", id, x.Copy, k, s.cores["a"].copies.collected)
			}
		}
	}
}

// tombstoneSolo returns the owner of the key, which has a tombstone of it.
func tombstoneSolo(t *testing.T) *solo {
	s := stableSolo(t, "a")
	s.hold(protocol.StoredCopy{Key: s.key, Meta: metaOfB(5, 2)})
	return s
}

// collect does what a Purge of the key's tombstone does.
func (s *solo) collect() {
	s.copies.raiseCollected(epochAbove(s.meta()))
	s.copies.drop(s.copies.slot(s.key))
}

// useWithoutWrite activates the key, and leaves its copy as it is.
func (s *solo) useWithoutWrite() { s.ask("get") }

func TestReplicaAgreesToAndPurgesOnlyTheSameUnusedTombstone(t *testing.T) {
	for _, c := range []struct {
		name                  string
		prepare               func(*solo)
		version               uint64 // of the messages
		wantAgrees, wantEmpty bool
	}{
		{"same", func(*solo) {}, 5, true, true},
		{"collected", (*solo).collect, 5, true, true},
		{"never held", func(s *solo) { s.copies.drop(s.copies.slot(s.key)) }, 5, false, true},
		{"repairing", func(s *solo) { s.handover.resumed = true }, 5, false, true},
		{"sender is behind", (*solo).skipVersion, 5, false, false},
		{"active", (*solo).useWithoutWrite, 5, false, false},
		{"higher promise", func(s *solo) { s.copies.promise(s.copies.slot(s.key), epochOfB(9)) }, 5, false, false},
		{"later write", func(s *solo) { s.hold(stored(s.key, metaOfB(9, 3))) }, 5, false, false},
		{"state", func(s *solo) { s.hold(stored(s.key, metaOfB(5, 2))) }, 5, false, false},
		{"no replica", func(s *solo) { s.adopt(s.next(protocol.Stable, "bc", "bc")) }, 6, false, false},
		{"being fetched", func(s *solo) { s.copies.slot(s.key).want = &want{} }, 5, true, false},
		{"change", func(s *solo) { s.adopt(s.next(protocol.Copy, "abc", "abcd")) }, 6, true, false},
		{"replica is down", func(s *solo) { s.markDown("c") }, 5, true, false},
	} {
		s := tombstoneSolo(t)
		copies := []protocol.SentCopy{{Key: s.key, Meta: s.meta()}}
		c.prepare(s)
		s.hearAt(c.version, "b", &protocol.TombstoneCheck{Copies: copies})
		agrees := len(last[*protocol.TombstoneChecked](s).Kept) == 0
		s.hearAt(c.version, "b", &protocol.Purge{Copies: copies})
		if isEmpty := s.count() == 0; agrees != c.wantAgrees || isEmpty != c.wantEmpty {
			t.Errorf("%s: got agreement %t, and no copy after a Purge %t; want %t and %t",
				c.name, agrees, isEmpty, c.wantAgrees, c.wantEmpty)
		}
	}
}

// awaitPoll returns the next poll about tombstones, or nil if there is none for a long time.
func (s *solo) awaitPoll() *protocol.TombstoneCheck {
	for end := s.scene.now.Add(3 * purgeAfter); s.scene.now < end; s.pass(20 * ms) {
		if polls := take[*protocol.TombstoneCheck](s); len(polls) > 0 {
			return polls[0]
		}
	}
	return nil
}

func TestPollBeginsAfterRetentionAndIsRepeated(t *testing.T) {
	s := tombstoneSolo(t)
	if s.awaitPoll() == nil || s.scene.now < protocol.Time(purgeAfter) {
		t.Errorf("got the first poll or none at %v, want it after %v", s.scene.now, purgeAfter)
	}
	if s.awaitPoll() == nil {
		t.Error("got no second poll, want one, because the first had no answer")
	}
}

func TestLostPollIsRepeatedSoon(t *testing.T) {
	s := tombstoneSolo(t)
	s.awaitPoll()
	s.pass(checkAge + 20*ms)
	s.answerLossChecks()
	if lostAt := s.scene.now; s.awaitPoll() == nil || s.scene.now-lostAt >= stallTimeout-1000*ms {
		t.Errorf("got the next poll or none after %d ms, want it with the next pass", (s.scene.now-lostAt)/ms)
	}
}

// b agrees. The answer of c arrives twice.
func TestPollPurgesOnlyIfAllAgreeAndNothingHasChanged(t *testing.T) {
	keep := func(k protocol.Key, meta protocol.CopyMeta) []protocol.SentCopy {
		return []protocol.SentCopy{{Key: k, Meta: meta}}
	}
	for _, c := range []struct {
		name        string
		change      func(s *solo, answerOfC *protocol.TombstoneChecked)
		wantPurge   bool
		wantPromise uint64 // afterwards; 0: there is no copy
	}{
		{"agrees", func(*solo, *protocol.TombstoneChecked) {}, true, 0},
		{"agrees slowly", func(s *solo, _ *protocol.TombstoneChecked) { s.pass(stallTimeout / 2) }, true, 0},
		{"keeps another key", func(_ *solo, b *protocol.TombstoneChecked) { b.Kept = keep(protocol.Key{}, metaOfB(5, 2)) }, true, 0},
		{"has a higher promise", func(s *solo, b *protocol.TombstoneChecked) { b.Kept = keep(s.key, metaOfB(9, 2)) }, false, 9},
		{"answers an earlier poll", func(_ *solo, b *protocol.TombstoneChecked) { b.Seq-- }, false, 5},
		{"agrees after a new version", func(s *solo, _ *protocol.TombstoneChecked) { s.skipVersion() }, false, 5},
		{"agrees after a call", func(s *solo, _ *protocol.TombstoneChecked) { s.useWithoutWrite() }, false, 5},
		{"agrees after a promise", func(s *solo, _ *protocol.TombstoneChecked) {
			s.copies.promise(s.copies.slot(s.key), epochOfB(9))
		}, false, 9},
		{"has a lower promise after a Purge", func(s *solo, b *protocol.TombstoneChecked) {
			s.collect()
			b.Kept = keep(s.key, protocol.CopyMeta{Promised: epochOfB(1)})
		}, false, 0},
	} {
		s := tombstoneSolo(t)
		s.awaitPoll()
		wait := s.tombstoneGC.poll.wait
		answer := &protocol.TombstoneChecked{Seq: wait["c"].seq}
		s.hear("b", &protocol.TombstoneChecked{Seq: wait["b"].seq})
		c.change(s, answer)
		s.hear("c", answer)
		s.hear("c", answer)
		purges := len(take[*protocol.Purge](s)) > 0
		if promise := s.meta().Promised.Number; purges != c.wantPurge || promise != c.wantPromise {
			t.Errorf("c %s: got a Purge %t and the promise %d, want %t and %d", c.name, purges, promise, c.wantPurge, c.wantPromise)
		}
	}
}

// A replica that lacks the key would refuse the repair, if its epoch is below that of collected keys.
func TestNoPollBeginsDuringARepair(t *testing.T) {
	s := tombstoneSolo(t)
	s.pass(100 * ms) // the sweep ends, so it does not finish the repair
	s.handover.resumed = true
	if s.awaitPoll() != nil {
		t.Error("got a poll, want none")
	}
}

// A replica that has collected a key refuses the old epoch for good. The write succeeds with the
// other two, and the activation ends, so that the next one gets an epoch that all three accept.
func TestActivationEndsIfAReplicaHasCollectedItsKey(t *testing.T) {
	s := newProbeScene(t, nil)
	s.drop = func(m protocol.Message) bool {
		if b, ok := m.Body.(*protocol.Accepted); ok && m.From == "b" {
			b.Code = protocol.CodeBelowFloor
		}
		return false
	}
	s.outcome = func(_ *protocol.Execute, x *protocol.Executed) {
		x.Changes = []protocol.Change{{Name: "v", Data: []byte("1")}}
	}
	var reasons []string
	observe := s.on
	s.on = func(id string, x Effect) {
		if ended, ok := x.(*protocol.Ended); ok {
			reasons = append(reasons, ended.Reason)
		}
		observe(id, x)
	}
	s.call(t, "put")
	if !slices.Equal(reasons, []string{"fenced"}) {
		t.Errorf("got activations that ended for %q, want one that was fenced", reasons)
	}
}
