package core

import (
	"encoding/binary"
	"slices"
	"strings"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/upgrade"
)

// probeScene has three replicas of one key, whose owner is a. The method get is a query.
type probeScene struct {
	*scene
	stable     *protocol.Placement
	key        protocol.Key
	writes     int      // to the copies of the key
	runs       []string // methods that were executed; "?" marks a read-only activation
	results    []protocol.Result
	answeredAt protocol.Time                               // of the last result
	outcome    func(*protocol.Execute, *protocol.Executed) // may be nil
}

func newProbeScene(t *testing.T, metas map[string]protocol.CopyMeta) *probeScene {
	s := &probeScene{}
	s.stable = (&scene{ids: []string{"a", "b", "c"}}).placement(1, 5, 0, protocol.Stable, "abc", "abc", "", map[string]int{"": 3})
	s.key = keyOn(t, s.stable, "a", "b", "c")
	s.scene = newScene(3, func(id string) *contents {
		if meta, ok := metas[id]; ok {
			return &contents{Copies: []protocol.StoredCopy{stored(s.key, meta)}}
		}
		return &contents{}
	})
	s.cores["a"].env.cfg.Types = map[string]protocol.TypeConfig{s.key.Type: {Queries: []string{"get"}}}
	s.drop = func(m protocol.Message) bool { return m.Body.Kind() == protocol.KindCompare } // no anti-entropy
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *Persist:
			if slices.ContainsFunc(x.Puts, func(p protocol.Put) bool { return p.Key == s.key }) {
				s.writes++
			}
		case *protocol.Execute:
			s.execute(id, x)
		case *Reply:
			s.results = append(s.results, x.Result)
			s.answeredAt = s.now
		}
	}
	return s
}

func (s *probeScene) execute(id string, e *protocol.Execute) {
	name := e.Method
	if e.IsReadOnly {
		name += "?"
	}
	s.runs = append(s.runs, name)
	x := e.Outcome()
	if s.outcome != nil {
		s.outcome(e, x)
	}
	s.step(id, s.now, x)
}

const callTime = 100 * ms

// try makes all calls at callTime.
func (s *probeScene) try(methods ...string) {
	s.each = func() {
		for i := 0; i < len(methods) && s.now == callTime; i++ {
			s.step("a", s.now, &Call{ID: uint64(i + 1), Request: protocol.Request{Key: s.key, Method: methods[i]}, Deadline: 900 * ms})
		}
	}
	s.run(1000*ms, map[protocol.Time]*protocol.Placement{0: s.stable})
}

// call is like try, and checks that the calls succeed.
func (s *probeScene) call(t *testing.T, methods ...string) {
	t.Helper()
	s.try(methods...)
	hasFailed := func(r protocol.Result) bool { return r.Code != protocol.CodeOK }
	if len(s.results) != len(methods) || slices.ContainsFunc(s.results, hasFailed) {
		t.Fatalf("got results %+v, want %d successes", s.results, len(methods))
	}
}

// writtenBy returns the promise and the stamp of a write. The members of a scene have the boot number 2.
func writtenBy(member string, boot, seq uint64) protocol.CopyMeta {
	e := protocol.Epoch{Version: 4, Number: protocol.EpochNumber(1, boot), Member: member}
	return protocol.CopyMeta{Promised: e, Stamp: protocol.Stamp{Epoch: e, Seq: seq}}
}

func TestColdReadWritesOnlyIfInDoubt(t *testing.T) {
	type copies = map[string]protocol.CopyMeta
	own := writtenBy("a", 2, 1)
	old := writtenBy("a", 1, 1)
	gone := writtenBy("z", 1, 1)
	promised := own
	promised.Promised.Member = "b"
	for _, c := range []struct {
		name      string
		copies    copies
		dead      string
		wantWrite bool
	}{
		{"no key", nil, "c", false},
		{"own write at a majority", copies{"a": own, "b": own}, "c", false},
		{"earlier write at all", copies{"a": old, "b": old, "c": old}, "", false},
		{"own write at a minority", copies{"a": writtenBy("a", 2, 2), "b": own, "c": own}, "", true},
		{"earlier write at a minority", copies{"a": old, "b": old, "c": writtenBy("a", 1, 2)}, "", true},
		{"a silent replica may have a later write", copies{"a": old, "b": old}, "c", true},
		{"a silent writer may have a later write", copies{"a": writtenBy("c", 2, 1), "b": writtenBy("c", 2, 1)}, "c", true},
		{"the writer has departed", copies{"a": gone, "b": gone, "c": gone}, "", false},
		{"the owner has missed the key", copies{"b": old, "c": old}, "", true},
		{"higher promise", copies{"a": own, "b": promised}, "c", true},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := newProbeScene(t, c.copies)
			s.dead[c.dead] = true
			s.call(t, "get")
			if (s.writes > 0) != c.wantWrite || len(s.runs) != 1 {
				t.Errorf("got %d writes and the runs %v, want one run, with writes: %t", s.writes, s.runs, c.wantWrite)
			}
		})
	}
}

func TestKeyThatIsOnlyReadIsNeverWritten(t *testing.T) {
	old := writtenBy("c", 1, 1)
	s := newProbeScene(t, map[string]protocol.CopyMeta{"a": old, "b": old, "c": old})
	s.stable.Cluster = upgrade.HeldPromises
	s.call(t, "get")
	s.dead["b"] = true // it has denied a later write, so a majority is enough from now on
	for id := range uint64(3) {
		s.step("a", s.now, &Call{ID: 2 + id, Request: protocol.Request{Key: s.key, Method: "get"}, Deadline: s.now + second})
		s.deliver()
	}
	if s.writes > 0 || len(s.results) != 4 {
		t.Errorf("got %d writes and %d results, want 0 and 4", s.writes, len(s.results))
	}
}

func TestReplicaWithEqualSumReadsNoCopy(t *testing.T) {
	type copies = map[string]protocol.CopyMeta
	old := writtenBy("c", 1, 1)
	promised := old
	promised.Promised.Number++
	for _, c := range []struct {
		name    string
		copies  copies
		differs bool
	}{
		{"equal copies", copies{"a": old, "b": old, "c": old}, false},
		{"no key", nil, false},
		{"later write", copies{"a": old, "b": writtenBy("c", 1, 2), "c": old}, true},
		{"higher promise", copies{"a": old, "b": promised, "c": old}, true},
		{"missed key", copies{"a": old, "c": old}, true},
		{"key that the owner has missed", copies{"b": old, "c": old}, true},
	} {
		for _, method := range []string{"get", "put"} {
			s := newProbeScene(t, c.copies)
			s.stable.Cluster = upgrade.BucketSums
			loads, on := 0, s.on
			s.on = func(id string, x Effect) {
				if _, isLoad := x.(*Load); isLoad && id == "b" {
					loads++
				}
				on(id, x)
			}
			s.call(t, method)
			_, hasCopy := c.copies["b"] // the sums show that a token is empty
			if wantReads := c.differs && hasCopy; (loads > 0) != wantReads {
				t.Errorf("%s, %s: got %d reads at b, want some: %t", c.name, method, loads, wantReads)
			}
			if method == "get" && (s.writes > 0) != c.differs {
				t.Errorf("%s, %s: got %d writes, want some: %t", c.name, method, s.writes, c.differs)
			}
		}
	}
}

func TestReadOnlyActivationKeepsOrder(t *testing.T) {
	s := newProbeScene(t, nil)
	s.call(t, "get", "put", "get")
	if want := []string{"get?", "put", "get"}; !slices.Equal(s.runs, want) {
		t.Errorf("got the runs %v, want %v", s.runs, want)
	}
}

func TestQueryWithChangesRunsAgainWithEpoch(t *testing.T) {
	s := newProbeScene(t, nil)
	s.outcome = func(e *protocol.Execute, x *protocol.Executed) {
		if !e.First {
			t.Error("the runner is not told to discard its changes")
		}
		x.Changes = []protocol.Change{{Name: "p"}}
	}
	s.call(t, "get")
	if want := []string{"get?", "get"}; !slices.Equal(s.runs, want) || s.results[0].Stamp.IsZero() {
		t.Errorf("got the runs %v and stamp %s, want %v and a commit", s.runs, s.results[0].Stamp, want)
	}
}

func TestIncompleteReplicaAgreesToNoProbe(t *testing.T) {
	s := newProbeScene(t, map[string]protocol.CopyMeta{"c": writtenBy("c", 1, 1)})
	s.stable.Members[1].Refilling = true // b had the write too
	s.dead["c"] = true
	s.try("get")
	if len(s.runs) > 0 || len(s.results) != 1 {
		t.Errorf("got the runs %v and the results %+v, want only an error", s.runs, s.results)
	}
}

func TestColdReadFencesFormerOwner(t *testing.T) {
	old := writtenBy("b", 2, 1)
	s := newProbeScene(t, map[string]protocol.CopyMeta{"a": old, "b": old, "c": old})
	// b's handler is still running, although its caller has given up.
	s.place(s.stable, "b")
	b := s.cores["b"]
	b.copies.slot(s.key).act = &activation{state: active, work: new(work), gen: b.cluster.gen}
	s.call(t, "get")
	if got := s.cores["c"].Explain(s.key).Copy.Promised; !old.Promised.Less(got) {
		t.Errorf("got the promise %s, want one that refuses the write of b", got)
	}
}

// The work may arrive with a repair, after the query has read an older state.
func TestSweepWakesKeyWithReadOnlyActivation(t *testing.T) {
	for page, method := range map[string]string{
		protocol.DuePage:             protocol.DueMethod,
		protocol.ActivePage:          protocol.TouchMethod,
		protocol.PendingPrefix + "x": protocol.ResumeMethod,
	} {
		s := newProbeScene(t, nil)
		s.call(t, "get")
		meta := writtenBy("b", 1, 1)
		data := binary.BigEndian.AppendUint64(nil, uint64(2000*ms))
		pages := []protocol.Page{{Name: page, Stamp: meta.Stamp, Sum: protocol.PageSum(page, data), Data: data}}
		offer := &protocol.Offer{Entries: []protocol.SentCopy{{Key: s.key, Meta: meta, Has: true, Pages: pages}}}
		s.queue = append(s.queue, protocol.Message{From: "b", FromInc: 2, To: "a", Version: s.stable.Version, Body: offer})
		s.each = nil
		s.run(3000*ms, nil)
		if !slices.Contains(s.runs, method) {
			t.Errorf("got the runs %v, want %s", s.runs, method)
		}
		if a := s.cores["a"]; a.owner.starts.started != 0 || !a.SharedPartsAreEmpty() {
			t.Errorf("%s: got %d unfinished starts or a change of env.noWork, want neither", method, a.owner.starts.started)
		}
	}
}

func TestExplainNamesReplicasOnlyAfterAResend(t *testing.T) {
	s := newProbeScene(t, nil)
	s.dead["b"] = true
	s.dead["c"] = true
	s.each = func() {
		if s.now == callTime {
			s.step("a", s.now, &Call{ID: 1, Request: protocol.Request{Key: s.key, Method: "put"}, Deadline: 900 * ms})
		}
		why := s.cores["a"].Explain(s.key).Why
		if s.now == callTime && why != "" || s.now == callTime+2*resendFirst && !strings.Contains(why, "b (no answer)") {
			t.Errorf("got %q after %d ms, want the silent replicas only after a resend", why, (s.now-callTime)/ms)
		}
	}
	s.run(1000*ms, map[protocol.Time]*protocol.Placement{0: s.stable})
}

func TestPrepareBringsOnlyASmallState(t *testing.T) {
	for name, pages := range map[string][]protocol.Page{
		"small state": stored(protocol.Key{}, metaOfB(5, 1)).Pages,
		"large state": largeCopies(1, protocol.MaxInlineBytes+1).Copies[0].Pages,
		"tombstone":   nil,
	} {
		s := stableSolo(t, "a")
		s.hold(protocol.StoredCopy{Key: s.key, Meta: metaOfB(5, 1), Pages: pages})
		s.ask("put")
		b := last[*protocol.Prepare](s)
		if want := name == "small state"; !b.BucketSum.IsZero() != want || (len(b.Pages) > 0) != want {
			t.Errorf("%s: got the sum %v and %d pages, want both: %t", name, b.BucketSum, len(b.Pages), want)
		}
	}
}

func TestSumsThatAreNotBuiltProveNothing(t *testing.T) {
	s := stableSolo(t, "b")
	s.storage().set(stored(s.key, metaOfB(5, 1)))
	s.copies.sums = newSums(s.cluster.placement, protocol.BucketBits)
	s.hear("a", &protocol.Probe{Key: s.key})
	if got := last[*protocol.Confirmed](s).Code; got != protocol.CodeRefused {
		t.Errorf("got %s for a Probe that misses a stored key, want it refused", got)
	}
}
