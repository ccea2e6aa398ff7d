package core

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"chainmail/engine/protocol"

	"github.com/google/btree"
)

// contents is what a store has when a test opens it.
type contents struct {
	Placement *protocol.Placement
	Copies    []protocol.StoredCopy
}

// testStorage is a Storage that has only the Persists that a test passes to apply. Without them, all
// changed copies stay pinned in the cache.
type testStorage struct {
	copies  map[protocol.Key]protocol.StoredCopy
	indexes [][protocol.Indexes]*btree.BTreeG[protocol.Position] // by shard
	written []uint64
	spooled []protocol.Put
	reads   int   // calls of Get, and entries of scans
	err     error // returned by all reads
}

func newShards(cfg Config, shards int, now protocol.Time, have *contents) []*Core {
	st := &testStorage{copies: map[protocol.Key]protocol.StoredCopy{}, written: make([]uint64, shards)}
	st.indexes = make([][protocol.Indexes]*btree.BTreeG[protocol.Position], shards)
	for shard := range shards {
		for x := range protocol.Indexes {
			st.indexes[shard][x] = btree.NewG(16, func(a, b protocol.Position) bool { return a.Compare(b) < 0 })
		}
	}
	have = cmp.Or(have, &contents{})
	for _, c := range have.Copies {
		st.set(c)
	}
	return NewShards(cfg, shards, now, st, protocol.Saved{Placement: have.Placement, HasCopies: len(have.Copies) > 0})
}

// newSingle returns a Core that handles all keys.
func newSingle(cfg Config, now protocol.Time, have *contents) *Core {
	return newShards(cfg, 1, now, have)[0]
}

func (c *Core) storage() *testStorage { return c.copies.storage.(*testStorage) }

// count returns the number of copies of a Core.
func (c *Core) count() int { return len(c.Snapshot()) }

func (st *testStorage) set(c protocol.StoredCopy) {
	st.index(st.copies[c.Key], (*btree.BTreeG[protocol.Position]).Delete)
	st.index(c, (*btree.BTreeG[protocol.Position]).ReplaceOrInsert)
	st.copies[c.Key] = c
	if c.Meta == (protocol.CopyMeta{}) {
		delete(st.copies, c.Key)
	}
}

func (st *testStorage) index(c protocol.StoredCopy,
	change func(*btree.BTreeG[protocol.Position], protocol.Position) (protocol.Position, bool)) {
	summary := protocol.Summarize(c.Meta, c.Changed, protocol.NewPages(c.Pages))
	for x := range protocol.Indexes {
		if at, ok := summary.At(x, uint64(c.Key.Token())); ok && c.Key.Type != protocol.MarkType {
			change(st.indexes[protocol.ShardOf(c.Key, len(st.indexes))][x], protocol.Position{At: at, Key: c.Key})
		}
	}
}

// apply writes the Persists among effects.
func (st *testStorage) apply(effects []Effect) {
	for _, x := range effects {
		if persist, ok := x.(*Persist); ok {
			for _, p := range persist.Puts {
				if !p.Full {
					p.Pages = protocol.NewPages(st.copies[p.Key].Pages).Merge(p.Pages, p.Removed).All()
				}
				st.set(protocol.StoredCopy{Key: p.Key, Meta: p.Meta, Changed: p.After.Changed, Pages: p.Pages})
				st.written[p.Shard] = max(st.written[p.Shard], p.Seq)
			}
		}
	}
}

// answer carries out an effect that has an answer, and returns that. Otherwise it returns nil.
func (st *testStorage) answer(x Effect) Input {
	switch x := x.(type) {
	case *Load:
		stored, err := st.Get(x.Key)
		return &Loaded{stored, err}
	case *Spool:
		st.spooled = append(st.spooled, x.Puts...)
		return &Spooled{Shard: x.Shard}
	case *Ingest:
		st.apply([]Effect{&Persist{Puts: st.spooled}})
		st.spooled = nil
		return &Ingested{x.Shard}
	case *Resume:
		return x
	}
	return nil
}

func (st *testStorage) Written(shard int) uint64 { return st.written[shard] }

func (st *testStorage) Unindexed(string, string) int { return 0 }

func (st *testStorage) Get(k protocol.Key) (protocol.StoredCopy, error) {
	st.reads++
	c := st.copies[k]
	c.Key = k
	return c, st.err
}

func (st *testStorage) Scan(shard int, x protocol.Index, from protocol.Position, to uint64, visit func(*protocol.Entry) bool) error {
	st.indexes[shard][x].AscendGreaterOrEqual(from, func(p protocol.Position) bool {
		st.reads++
		c := st.copies[p.Key]
		large := protocol.Summarize(c.Meta, c.Changed, protocol.NewPages(c.Pages)).Large
		return st.err == nil && p.At <= to && visit(&protocol.Entry{Position: p, Meta: c.Meta, Changed: c.Changed,
			Large: large, Copy: storedPages(c.Pages)})
	})
	return st.err
}

func (st *testStorage) ScanBackward(shard int, x protocol.Index, from, before protocol.Position, visit func(protocol.Position) bool) error {
	st.indexes[shard][x].DescendLessOrEqual(before, func(p protocol.Position) bool {
		return p == before || p.Compare(from) >= 0 && visit(p)
	})
	return st.err
}

type storedPages []protocol.Page

var errChecksum = errors.New("a page does not match its checksum")

func (ps storedPages) ReadPages() ([]protocol.Page, error) {
	if !protocol.SoundPages(ps) {
		return nil, errChecksum
	}
	return ps, nil
}

// manyCopies returns n copies with a state.
func manyCopies(n int) *contents {
	e, out := protocol.Epoch{Version: 5, Number: 1, Member: "a"}, &contents{}
	for i := range n {
		out.Copies = append(out.Copies, stored(protocol.Key{Type: "t", Name: fmt.Sprint("k", i)},
			protocol.CopyMeta{Promised: e, Stamp: protocol.Stamp{Epoch: e, Seq: 1}}))
	}
	return out
}

// largeCopies returns n copies with one page of size bytes.
func largeCopies(n, size int) *contents {
	at, data, out := protocol.Stamp{Epoch: protocol.Epoch{Version: 5, Number: 1, Member: "a"}, Seq: 1}, make([]byte, size), &contents{}
	pages := []protocol.Page{{Name: "v", Stamp: at, Sum: protocol.PageSum("v", data), Data: data}}
	for i := range n {
		out.Copies = append(out.Copies, protocol.StoredCopy{Key: protocol.Key{Type: "t", Name: fmt.Sprint(i)},
			Meta: protocol.CopyMeta{Promised: at.Epoch, Stamp: at}, Pages: pages})
	}
	return out
}

// TestScansSeeUnwrittenChanges compares all indexes with those of a store that has every change, while
// the Core's own store lags by a random number of changes.
func TestScansSeeUnwrittenChanges(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	c, current := newSingle(Config{Sizes: Sizes{CacheEntries: 1}}, 0, nil), newSingle(Config{}, 0, nil).storage()
	var unwritten []Effect
	for i := range uint64(3000) {
		s, at := c.copies.slot(protocol.Key{Type: "t", Name: fmt.Sprint(r.IntN(40))}),
			protocol.Stamp{Epoch: protocol.Epoch{Version: 1, Number: i + 1, Member: "a"}, Seq: 1}
		var pages []protocol.Page
		for _, name := range []string{protocol.ActivePage, protocol.DuePage, protocol.RequestPrefix, "p", "q"} {
			data := append(make([]byte, 7+r.IntN(8)/7*protocol.MaxInlineBytes), byte(r.IntN(4)))
			if r.IntN(3) == 0 {
				pages = append(pages, protocol.Page{Name: name, Stamp: at, Sum: protocol.PageSum(name, data), Data: data})
			}
		}
		switch r.IntN(4) {
		case 0:
			c.copies.drop(s)
		case 1:
			c.copies.promise(s, at.Epoch)
		default:
			c.copies.install(s, at.Epoch, at, pages)
		}
		out := c.Step(protocol.Time(i), &Tick{}, nil)
		current.apply(out)
		unwritten = append(unwritten, out...)
		n := r.IntN(len(unwritten)+1) * (r.IntN(8) / 7)
		c.storage().apply(unwritten[:n])
		unwritten = unwritten[n:]

		x := protocol.Index(r.IntN(int(protocol.Indexes)))
		from, to := protocol.Position{At: r.Uint64N(2) * r.Uint64() >> r.IntN(64)}, r.Uint64()>>r.IntN(64)|-r.Uint64N(2)
		var got, want []protocol.Position
		c.copies.scan(x, from, to, func(e *protocol.Entry) bool { got = append(got, e.Position); return true })
		current.Scan(0, x, from, to, func(e *protocol.Entry) bool { want = append(want, e.Position); return true })
		if !slices.Equal(got, want) {
			t.Fatalf("change %d: index %d from %x to %x: got %v, want %v", i, x, from.At, to, got, want)
		}
		if last := len(want) - 1; last >= 0 {
			got = nil
			c.copies.scanBackward(x, want[0], want[last], func(p protocol.Position) bool { got = append(got, p); return true })
			slices.Reverse(got)
			if !slices.Equal(got, want[:last]) {
				t.Fatalf("change %d: index %d backward: got %v, want %v", i, x, got, want[:last])
			}
		}
		stored := current.copies[s.id]
		if stamp, pages := c.State(s.id); stamp != stored.Meta.Stamp || len(pages) > 0 && !reflect.DeepEqual(pages, stored.Pages) {
			t.Fatalf("change %d: got %s with %v, want %v", i, stamp, pages, current.copies[s.id])
		}
	}
}

// TestCacheStaysWithinBudget calls many more keys than the cache can hold. A key that is used all the
// time must keep its activation, and each of the others must keep its state.
func TestCacheStaysWithinBudget(t *testing.T) {
	const budget, keys = 64 << 10, 1000
	s := newScene(1, func(string) *contents { return nil })
	s.step("a", 0, &SetLimits{protocol.Limits{CacheBytes: budget}})
	hot, ended := protocol.Key{Type: "t", Name: "hot"}, map[protocol.Key]string{}
	s.on = func(id string, x Effect) {
		switch x := x.(type) {
		case *protocol.Execute:
			old, _ := x.State.Data("v")
			changes := []protocol.Change{{Name: "v", Data: append(slices.Clip(old), 1)}}
			s.step(id, s.now, &protocol.Executed{Activation: x.Activation, Seq: x.Seq, Changes: changes})
		case *protocol.Ended:
			ended[x.Key] = x.Reason
		}
	}
	s.run(100*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 5, 0, protocol.Stable, "a", "a", "", nil)})
	for i := range uint64(2 * keys) {
		for j, k := range []protocol.Key{hot, {Type: "t", Name: fmt.Sprint(i % keys)}} {
			s.step("a", s.now, &Call{ID: 2*i + uint64(j) + 1, Request: protocol.Request{Key: k, Method: "add"}, Deadline: s.now + 1000*ms})
			s.deliver()
		}
		if got := s.cores["a"].Stats().CacheBytes; got > budget+budget/8 {
			t.Fatalf("after %d keys the cache has %d bytes, want about %d", i, got, budget)
		}
	}
	if ended[hot] != "" || ended[protocol.Key{Type: "t", Name: "0"}] != "evicted" {
		t.Errorf("the hot key has ended as %q, and a cold one as %q", ended[hot], ended[protocol.Key{Type: "t", Name: "0"}])
	}
	for i := range keys {
		if _, pages := s.cores["a"].State(protocol.Key{Type: "t", Name: fmt.Sprint(i)}); len(pages) != 1 || len(pages[0].Data) != 2 {
			t.Fatalf("key %d has %v, want two writes", i, pages)
		}
	}
}

// TestMissDoesNotBlock checks that other keys are served while a key is being read, and that the requests
// for that key keep their order.
func TestMissDoesNotBlock(t *testing.T) {
	s := newScene(2, func(string) *contents { return manyCopies(1) })
	b := s.cores["b"]
	b.Step(0, &PlacementChanged{Placement: s.placement(1, 5, 0, protocol.Stable, "ab", "ab", "", map[string]int{"": 2})}, nil)
	cold, warm, e := protocol.Key{Type: "t", Name: "k0"}, protocol.Key{Type: "t", Name: "warm"},
		protocol.Epoch{Version: 5, Number: 1, Member: "a"}
	b.copies.slot(warm)
	var answered []uint64
	step := func(in Input) {
		for _, x := range b.Step(0, in, nil) {
			if m, ok := x.(*Send); ok {
				answered = append(answered, m.Msg.Body.(*protocol.Confirmed).Op)
			}
		}
	}
	reads := b.storage().reads
	for op, k := range []protocol.Key{cold, warm, cold} {
		step(&Recv{protocol.Message{From: "a", To: "b", FromInc: 1, Version: 5, Body: &protocol.Confirm{Op: uint64(op), Key: k, Epoch: e}}})
	}
	step(&Loaded{Copy: protocol.StoredCopy{Key: cold}})
	if want := []uint64{1, 0, 2}; !slices.Equal(answered, want) || b.storage().reads != reads {
		t.Errorf("got the answers %v after %d reads by the Core, want %v after none", answered, b.storage().reads-reads, want)
	}
}

// TestIdleReadsNothing checks that the background work of a member does not depend on its data, and that
// a transfer leaves no copies in its cache.
func TestIdleReadsNothing(t *testing.T) {
	s := newScene(3, func(id string) *contents { return manyCopies(map[string]int{"a": 5000, "b": 5000}[id]) })
	s.run(10_000*ms, map[protocol.Time]*protocol.Placement{
		0:         s.placement(1, 6, 6, protocol.Copy, "ab", "abc", "", map[string]int{"": 3}),
		4000 * ms: s.placement(2, 7, 6, protocol.Switch, "ab", "abc", "", map[string]int{"": 3}),
		6000 * ms: s.placement(3, 8, 0, protocol.Stable, "abc", "abc", "", map[string]int{"": 3}),
	})
	for _, c := range s.cores {
		c.storage().reads = 0
	}
	s.pass(60_000 * ms)
	for id, c := range s.cores {
		if reads, cached := c.storage().reads, len(c.copies.cache.slots); reads > 0 || cached > 0 || c.count() != 5000 {
			t.Errorf("%s: got %d reads in an idle minute, %d cached keys and %d copies; want 0, 0 and 5000", id, reads, cached, c.count())
		}
	}
}

// TestDueKeyIsActivated checks that a key with a DuePage has no activation until its time.
func TestDueKeyIsActivated(t *testing.T) {
	const due = 20_000 * ms
	at, data := protocol.Stamp{Epoch: protocol.Epoch{Version: 5, Number: 1, Member: "a"}, Seq: 1},
		binary.BigEndian.AppendUint64(nil, uint64(due))
	s := newScene(3, func(string) *contents {
		pages := []protocol.Page{{Name: protocol.DuePage, Stamp: at, Sum: protocol.PageSum(protocol.DuePage, data), Data: data}}
		return &contents{Copies: []protocol.StoredCopy{{Key: protocol.Key{Type: "t", Name: "k"},
			Meta: protocol.CopyMeta{Promised: at.Epoch, Stamp: at}, Pages: pages}}}
	})
	var woken []protocol.Time
	s.on = func(id string, x Effect) {
		if x, ok := x.(*protocol.Execute); ok && x.Method == protocol.DueMethod {
			woken = append(woken, s.now)
			s.step(id, s.now, &protocol.Executed{Activation: x.Activation, Seq: x.Seq})
		}
	}
	s.run(due+dueAgain+1000*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 5, 0, protocol.Stable, "abc",
		"abc", "", map[string]int{"": 3})})
	if len(woken) != 2 || woken[0] < due || woken[0] > due+50*ms {
		t.Errorf("got DueMethod at %v, want it right after %v, and once more because the key stays due", woken, due)
	}
}

// TestLargeCopiesMoveWithinTheBudget checks that a handover keeps only a few large copies in memory at
// a time.
func TestLargeCopiesMoveWithinTheBudget(t *testing.T) {
	const keys, size = 200, 1 << 20
	held := largeCopies(keys, size)
	s, peak := newScene(2, func(string) *contents { return held }), 0
	s.drop = sumsDiffer
	s.on = func(id string, _ Effect) { peak = max(peak, s.cores[id].copies.cache.bytes) }
	s.run(5000*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 5, 0, protocol.Stable, "b", "b", "", map[string]int{"": 1})})
	if left := s.cores["a"].count(); left > 0 || peak > 2*maxOfferedBytes {
		t.Errorf("got %d copies left and a peak of %d bytes in a cache, want 0 and at most %d", left, peak, 2*maxOfferedBytes)
	}
}

// TestRepairOffersOnlyWhatDiffers restarts three members, of which one lacks a few of many copies.
func TestRepairOffersOnlyWhatDiffers(t *testing.T) {
	const keys, lacking = 5000, 3
	s := newScene(3, func(id string) *contents { return manyCopies(keys - map[string]int{"c": lacking}[id]) })
	counts := s.countMessages()
	s.run(5000*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 5, 0, protocol.Stable, "abc", "abc", "", map[string]int{"": 3})})
	if got, offered := s.cores["c"].count(), counts[protocol.KindOffer]; got != keys || offered > keys/5 {
		t.Errorf("got %d copies on c after %d offers, want %d after at most %d", got, offered, keys, keys/5)
	}
}

// TestUnansweredComparisonIsRepeated checks that a replica is repaired although its first answers are lost.
// If its LossChecked is lost too, the comparison skips it.
func TestUnansweredComparisonIsRepeated(t *testing.T) {
	for _, lost := range [][]protocol.Kind{{protocol.KindCompared}, {protocol.KindCompared, protocol.KindLossChecked}} {
		s := newScene(3, func(id string) *contents { return manyCopies(map[string]int{"a": 10, "b": 10}[id]) })
		s.drop = func(m protocol.Message) bool {
			return slices.Contains(lost, m.Body.Kind()) && s.now < stallTimeout+1000*ms
		}
		v := s.placement(1, 5, 0, protocol.Stable, "abc", "abc", "", map[string]int{"": 3})
		s.run(stallTimeout+4000*ms, map[protocol.Time]*protocol.Placement{0: v})
		if got := s.cores["c"].count(); got != 10 {
			t.Errorf("the kinds %v are lost: got %d copies on c, want 10", lost, got)
		}
	}
}

// TestFailedReadStopsTheCore lets each kind of read fail. Nothing may be sent on the basis of such a read.
func TestFailedReadStopsTheCore(t *testing.T) {
	k, failure := protocol.Key{Type: "t", Name: "k1"}, errors.New("input/output error")
	for name, body := range map[string]protocol.Body{
		"prepare":    &protocol.Prepare{Key: k, Epoch: protocol.Epoch{Version: 5, Number: 2, Member: "b"}},
		"range pull": &protocol.DiffRanges{PullID: pullID(protocol.PullCopy, 2, 1), Digests: digestFrom(0)},
		"bulk pull": &protocol.CopyRanges{PullID: pullID(protocol.PullCopy, 2, 1),
			Ranges: []protocol.TokenRange{{First: 0, Last: lastToken}}, Replicas: 2, NextReplicas: 2},
		"single pull": &protocol.PullKey{PullID: pullID(protocol.PullCopy, 2, 1), Key: k},
		"fetch":       &protocol.Fetch{Keys: []protocol.Key{k}},
		"offer":       &protocol.Offer{Entries: []protocol.SentCopy{{Key: k}}},
		"compare":     &protocol.Compare{Replicas: 2, NextReplicas: 2, Digests: digestFrom(k.Token())},
		"GC poll":     &protocol.TombstoneCheck{Copies: []protocol.SentCopy{{Key: k}}},
	} {
		a := newSingle(Config{Self: "a", Incarnation: 1}, 0, manyCopies(3))
		a.Step(0, &PlacementChanged{Placement: joinOfB(0)}, nil)
		a.storage().err = failure
		out := a.Step(0, &Recv{protocol.Message{From: "b", To: "a", FromInc: 1, Version: 2, Body: body}}, nil)
		out = a.Step(0, &Tick{}, out)
		if failed, _ := out[0].(*ReadFailed); len(out) != 1 || failed == nil || failed.Err != failure {
			t.Errorf("%s: got %#v, want only ReadFailed", name, out)
		}
	}
}

// TestFullDiskRefusesGrowth checks that a key with its replicas on full disks can be read, overwritten and
// deleted, but cannot grow.
func TestFullDiskRefusesGrowth(t *testing.T) {
	s, call := forgetScene()
	old, fresh := protocol.Key{Type: "t", Name: "old"}, protocol.Key{Type: "t", Name: "fresh"}
	call(old, "set")
	for _, id := range s.ids {
		s.step(id, s.now, &ReachChanged{Reach{Full: s.ids}})
	}
	for _, x := range []struct {
		key    protocol.Key
		method string
		want   protocol.Code
	}{{fresh, "set", protocol.CodeOverloaded}, {old, "get", protocol.CodeOK}, {old, "set", protocol.CodeOK},
		{old, "delete", protocol.CodeOK}, {old, "set", protocol.CodeOverloaded}} {
		if got := call(x.key, x.method); got != x.want {
			t.Errorf("%s of %s: got %s, want %s", x.method, x.key, got, x.want)
		}
	}
}

// A full disk refuses new outcomes, in an actor and in a record, but lets an actor remove one.
func TestFullDiskRefusesIdempotencyKeys(t *testing.T) {
	const old = protocol.OutcomePrefix + "old"
	for _, x := range []struct {
		typ    string
		change protocol.Change
		want   protocol.Code
	}{
		{"kv", protocol.Change{Name: protocol.OutcomePrefix + "new"}, protocol.CodeOverloaded},
		{protocol.OutcomeType, protocol.Change{Name: "page"}, protocol.CodeOverloaded},
		{"kv", protocol.Change{Name: old, Delete: true}, protocol.CodeOK},
	} {
		e := protocol.Execute{Request: protocol.Request{Key: protocol.Key{Type: x.typ, Name: "k"}},
			State: protocol.NewPages([]protocol.Page{{Name: old}}), FullReplica: "c", MaxNameBytes: 100}
		e.Size.Add(old, protocol.PageSize(old, nil))
		if got := e.Check([]protocol.Change{x.change}); got.Code != x.want {
			t.Errorf("%+v in %s: got %s, want %s", x.change, x.typ, got.Code, x.want)
		}
	}
}

// TestRepairsStayWithinTheBudget ends many activations whose last commit a silent replica has missed. Their
// repairs must not pin them all in the cache, and the replica must get them when it answers again.
func TestRepairsStayWithinTheBudget(t *testing.T) {
	const keys = 5 * maxOffers
	s := missedAtC(protocol.Key{}, 2000*ms)
	v := s.placement(1, 5, 0, protocol.Stable, "abc", "abc", "", map[string]int{"": 3})
	s.run(100*ms, map[protocol.Time]*protocol.Placement{0: v})
	a := s.cores["a"]
	for i, called := 0, uint64(0); called < keys; i++ {
		if k := (protocol.Key{Type: "t", Name: fmt.Sprint(i)}); a.Explain(k).Owner == "a" {
			called++
			s.step("a", s.now, &Call{ID: called, Request: protocol.Request{Key: k, Method: "add"}, Deadline: s.now + 1000*ms})
			s.deliver()
		}
	}
	if got := a.Stats().HandingOver; got > repairHeadroom*maxOffers {
		t.Errorf("got %d open offers, want at most %d", got, repairHeadroom*maxOffers)
	}
	s.pass(20_000 * ms)
	if got := s.cores["c"].count(); got != keys {
		t.Errorf("got %d copies on c, want %d", got, keys)
	}
}

// TestLoadsAreBounded calls cold keys on a member whose store does not answer. The calls expire, but their
// Loads remain.
func TestLoadsAreBounded(t *testing.T) {
	const queued = 100
	s := newScene(1, func(string) *contents { return manyCopies(2 * maxParked) })
	a, loads := s.cores["a"], 0
	a.Step(0, &SetLimits{protocol.Limits{Queued: queued}}, nil)
	a.Step(0, &PlacementChanged{Placement: s.placement(1, 5, 0, protocol.Stable, "a", "a", "", nil)}, nil)
	for i := range 2 * maxParked {
		now := protocol.Time(i) * ms
		call := &Call{ID: uint64(i + 1), Request: protocol.Request{Key: protocol.Key{Type: "t", Name: fmt.Sprint("k", i)},
			Method: "add"}, Deadline: now + 10*ms}
		for _, x := range a.Step(now, call, nil) {
			if _, ok := x.(*Load); ok {
				loads++
			}
		}
	}
	if loads != queued+maxParked {
		t.Errorf("got %d Loads, want %d", loads, queued+maxParked)
	}
}

// TestDueKeyIsRetriedDuringBacklog has keys become due faster than they can be started. The handler of the
// first key fails, so that key stays due. It must not have to wait until the backlog is gone.
func TestDueKeyIsRetriedDuringBacklog(t *testing.T) {
	const keys, perSecond = 16_000, 2000
	at, held := protocol.Stamp{Epoch: protocol.Epoch{Version: 5, Number: 1, Member: "a"}, Seq: 1}, &contents{}
	for i := range keys {
		data := binary.BigEndian.AppendUint64(nil, uint64(protocol.Time(i+1)*1000*ms/perSecond))
		pages := []protocol.Page{{Name: protocol.DuePage, Stamp: at, Sum: protocol.PageSum(protocol.DuePage, data), Data: data}}
		held.Copies = append(held.Copies, protocol.StoredCopy{Key: protocol.Key{Type: "t", Name: fmt.Sprint(i)},
			Meta: protocol.CopyMeta{Promised: at.Epoch, Stamp: at}, Pages: pages})
	}
	s, attempts, fired := newScene(1, func(string) *contents { return held }), 0, 0
	s.on = func(id string, x Effect) {
		if x, ok := x.(*protocol.Execute); ok {
			done := &protocol.Executed{Activation: x.Activation, Seq: x.Seq, Stop: true}
			if x.Key.Name == "0" {
				attempts++
			} else {
				fired, done.Changes = fired+1, []protocol.Change{{Name: protocol.DuePage, Delete: true}}
			}
			s.step(id, s.now, done)
		}
	}
	s.run(keys/perSecond*1000*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 5, 0, protocol.Stable, "a", "a", "", nil)})
	if attempts < 3 || fired < keys/2 || fired > keys*9/10 {
		t.Errorf("got %d attempts for the first key and %d other keys fired, want at least 3 and a backlog", attempts, fired)
	}
}

// countMessages makes the scene count the entries of Offers, and the other messages, by kind.
func (s *scene) countMessages() map[protocol.Kind]int {
	counts := map[protocol.Kind]int{}
	s.drop = func(m protocol.Message) bool {
		if b, ok := m.Body.(*protocol.Offer); ok {
			counts[protocol.KindOffer] += len(b.Entries)
		} else {
			counts[m.Body.Kind()]++
		}
		return false
	}
	return counts
}

// TestOutageDuringCopyCostsLittle marks a member down and up while d copies its ranges. The outage of d
// needs no repair. That of a replica needs a comparison, but no offers.
func TestOutageDuringCopyCostsLittle(t *testing.T) {
	const keys = 2000
	for i, id := range map[int]string{2: "c", 3: "d"} {
		s := newScene(4, func(id string) *contents { return manyCopies(map[string]int{"a": keys, "b": keys, "c": keys}[id]) })
		at := func(revision, marked uint64) *protocol.Placement {
			v := s.placement(revision, 6, 6, protocol.Copy, "abc", "abcd", "", map[string]int{"": 3})
			v.Members[i].Marked = marked
			return v
		}
		counts := s.countMessages()
		s.each = func() {
			if s.now == 2980*ms {
				clear(counts)
			}
		}
		s.run(6000*ms, map[protocol.Time]*protocol.Placement{0: at(1, 0), 3000 * ms: at(2, 2)})
		if compared := counts[protocol.KindCompare] > 0; compared != (id == "c") || counts[protocol.KindOffer] > 0 {
			t.Errorf("outage of %s: got %d Compares and %d offers", id, counts[protocol.KindCompare], counts[protocol.KindOffer])
		}
	}
}

// TestReplacementKeepsCopies replaces c by d. The ranges that a loses in the first step return in the second.
// It must keep their copies, unless tombstones may have been collected between the steps.
func TestReplacementKeepsCopies(t *testing.T) {
	for _, oneChange := range []bool{true, false} {
		s := newScene(4, func(id string) *contents { return manyCopies(map[string]int{"a": 500, "b": 500, "c": 500}[id]) })
		at := func(version, began uint64, stage protocol.Stage, base, next string) *protocol.Placement {
			v := s.placement(version, version, began, stage, base, next, "", map[string]int{"": 3})
			v.Target = s.placement(0, 0, 0, protocol.Stable, "abd", "abd", "", nil).Base
			v.ChangeBegan = 6
			return v
		}
		second := at(9, 9, protocol.Copy, "abcd", "abd")
		if !oneChange {
			second.ChangeBegan = 9 // version 8 was stable
		}
		sent := 0
		s.drop = func(m protocol.Message) bool {
			if _, entries, _ := pullAnswer(m.Body); m.To == "a" {
				sent += len(entries)
			}
			return false
		}
		s.run(3000*ms, map[protocol.Time]*protocol.Placement{0: at(6, 6, protocol.Copy, "abc", "abcd"),
			1000 * ms: at(7, 6, protocol.Switch, "abc", "abcd"), 2000 * ms: second})
		if a := s.cores["a"]; a.count() != 500 || oneChange != (sent == 0) {
			t.Errorf("one change: %t; a has %d copies, and was sent %d", oneChange, a.count(), sent)
		}
	}
}

// TestThrottleSlowsPulls checks that a member whose store is behind pulls slowly, but does not stop.
func TestThrottleSlowsPulls(t *testing.T) {
	const keys, size = 400, 32 << 10
	held := largeCopies(keys, size)
	s := newScene(2, func(id string) *contents { return map[string]*contents{"a": held}[id] })
	s.step("b", 0, &Throttle{On: true})
	s.run(3000*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 6, 6, protocol.Copy, "a", "ab", "", map[string]int{"": 2})})
	if got := int(s.cores["b"].receiver.taken) * size; got < 2*throttledBytesPerSecond || got > 5*throttledBytesPerSecond {
		t.Errorf("got %d bytes in 3 s, want about %d a second", got, throttledBytesPerSecond)
	}
	s.step("b", s.now, &Throttle{})
	if s.pass(100 * ms); s.cores["b"].count() != keys {
		t.Errorf("got %d copies after the throttle, want %d", s.cores["b"].count(), keys)
	}
}

// TestSlowComparisonIsAwaited delays all answers by seconds. No copy is offered, and no Compare is repeated.
func TestSlowComparisonIsAwaited(t *testing.T) {
	var compares []int
	for _, delay := range []protocol.Time{20 * ms, 1500 * ms} {
		s := newScene(2, func(string) *contents { return manyCopies(1000) })
		counts := s.countMessages()
		s.delay(func(m protocol.Message) protocol.Time {
			if isAnswer(m.Body) {
				return delay
			}
			return 0
		})
		v := s.placement(1, 5, 0, protocol.Stable, "ab", "ab", "", map[string]int{"": 2})
		s.run(20_000*ms, map[protocol.Time]*protocol.Placement{0: v})
		if swept := s.cores["a"].Stats().Swept; !swept || counts[protocol.KindOffer] > 0 {
			t.Errorf("got %d offers and swept %t, want 0 and true", counts[protocol.KindOffer], swept)
		}
		compares = append(compares, counts[protocol.KindCompare])
	}
	if compares[1] != compares[0] {
		t.Errorf("got %d Compares with slow answers, want %d as with quick ones", compares[1], compares[0])
	}
}
