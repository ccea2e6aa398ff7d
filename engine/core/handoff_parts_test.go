package core

import (
	"crypto/sha256"
	"encoding/base64"
	"flag"
	"fmt"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/internal/test/testenv"
	"chainmail/internal/upgrade"
)

var busyRecords = flag.Int("records", 0, "of the key in TestComparisonCostsWhatDiffers; 0: as the tier says")

var busyActor = protocol.Key{Type: "t", Name: "busy"}

// recordOf returns the nth record of an actor. Its name begins with a hash, like that of a real one.
func recordOf(actor protocol.Key, n int) protocol.Key {
	hash := sha256.Sum256(fmt.Append(nil, n))
	return actor.Record(base64.RawURLEncoding.EncodeToString(hash[:16]))
}

// busyCopies returns the records of busyActor after some further calls, during which as many records have
// been rewritten, as their expiry would.
func busyCopies(records, furtherCalls int) *contents {
	have := largeCopies(records+furtherCalls, 1)
	for i := range have.Copies {
		have.Copies[i].Key = recordOf(busyActor, i)
		if i < furtherCalls {
			have.Copies[i].Meta.Stamp.Seq++
		}
	}
	return have
}

// prepareSums gives a Core the placement v and its sums, and begins no transfer.
func prepareSums(c *Core, v *protocol.Placement) {
	c.handover.resumed = false
	c.cluster.enter(v)
	c.copies.sums = newSums(c.cluster.placement, c.env.cfg.Sizes.BucketBits)
	for !c.copies.sums.isBuilt || c.copies.sums.isSplitting() {
		c.copies.buildSums(c.cluster)
		c.copies.splitParts()
	}
	c.env.out = nil
	c.env.isResuming = false
	c.storage().reads = 0
}

// comparisonCost is what the members of a scene have sent.
type comparisonCost struct{ messages, digests, listed int }

// count is a scene.drop that adds a message to the cost. It also empties the pulls of bulk copies.
func (c *comparisonCost) count(m protocol.Message) bool {
	c.messages++
	switch b := m.Body.(type) {
	case *protocol.CopyRanges:
		b.Ranges = nil
	case *protocol.Compare:
		c.digests += len(b.Digests)
	case *protocol.DiffRanges:
		c.digests += len(b.Digests)
	case *protocol.Offer:
		c.listed += len(b.Entries)
	case *protocol.RangesDiffed:
		c.listed += len(b.Entries)
	}
	return false
}

// busyScene returns the members a and b, of which b has missed some calls of busyActor. They have just learned
// of the event that makes them compare their copies.
func busyScene(event string, current, stale *contents, cluster int) *scene {
	s := newScene(2, func(id string) *contents { return map[string]*contents{"a": current, "b": stale}[id] })
	replicas := map[string]int{"": 2}
	before := s.placement(1, 5, 0, protocol.Stable, "ab", "ab", "", replicas)
	after := s.placement(2, 7, 0, protocol.Stable, "ab", "ab", "", replicas)
	switch event {
	case "repair":
		after.Members[1].Marked = 1
	case "refill":
		after.Members[1].Refilling = true
	case "fill":
		after = s.placement(2, 7, 6, protocol.Switch, "a", "ab", "", replicas)
		s.cores["b"].receiver.cleanStep = after.StepBegan // so that it keeps its copies
	case "handover":
		after = s.placement(2, 7, 0, protocol.Stable, "b", "b", "", replicas)
		after.Members[0].Leaving = true
	}
	after.Cluster = cluster
	for _, id := range s.ids {
		prepareSums(s.cores[id], before)
		s.step(id, 0, &PlacementChanged{Placement: after})
	}
	return s
}

// hasAll reports whether a Core has the states of the given copies, or newer ones.
func (c *Core) hasAll(want *contents) bool {
	isMissing := func(x protocol.StoredCopy) bool { return c.storage().copies[x.Key].Meta.Stamp.Less(x.Meta.Stamp) }
	return !slices.ContainsFunc(want.Copies, isMissing)
}

// Run it with -records 1000000 for the figures in docs/internals/handoff.md.
func TestComparisonCostsWhatDiffers(t *testing.T) {
	records := max(*busyRecords, testenv.ByTier(10_000, 10_000, testenv.Size(40_000, 200_000)))
	missed := min(records/1000, 300)
	current, stale := busyCopies(records, missed), busyCopies(records, 0)
	for _, event := range []string{"repair", "refill", "fill", "handover"} {
		s := busyScene(event, current, stale, upgrade.TokenParts)
		a, b := s.cores["a"], s.cores["b"]
		var cost comparisonCost
		s.drop = cost.count
		differences := 2 * missed
		for range 100 {
			if stats := a.Stats(); event == "handover" && !stats.IsDrained() { // calls go on
				at := current.Copies[0].Meta.Stamp
				b.copies.install(b.copies.slot(recordOf(busyActor, records+differences)), at.Epoch, at, nil)
				differences++
			}
			s.pass(20 * ms)
		}
		stats := a.Stats()
		isDone := map[string]bool{
			"repair": a.sweep.swept, "refill": b.receiver.refill.done, "fill": b.receiver.step.done, "handover": stats.IsDrained(),
		}
		if !isDone[event] || !b.hasAll(current) {
			t.Fatalf("%s: done: %t; b has all copies: %t", event, isDone[event], b.hasAll(current))
		}
		reads := a.storage().reads + b.storage().reads
		t.Logf("%s, %d differences among %d records: %+v, %d reads", event, differences, records, cost, reads)
		if event == "repair" {
			differences *= 2 // each member compares with the other
		}
		if cost.digests > 40*differences || cost.listed > 8*differences || cost.messages > 6*differences || reads > 250*differences {
			t.Errorf("%s: got %+v and %d reads for %d differences", event, cost, reads, differences)
		}
	}
}

// Before upgrade.TokenParts, the keys in a range would be lost in transit, and its sum would count for others.
func TestOlderClusterComparesWholeTokens(t *testing.T) {
	current, stale := busyCopies(600, 3), busyCopies(600, 0)
	for _, event := range []string{"repair", "refill", "fill", "handover"} {
		s := busyScene(event, current, stale, upgrade.TokenParts-1)
		s.drop = func(m protocol.Message) bool {
			var digests []protocol.Digest
			switch b := m.Body.(type) {
			case *protocol.Compare:
				digests = b.Digests
			case *protocol.DiffRanges:
				digests = b.Digests
			case *protocol.RangesCopied:
				if b.NextKey != (protocol.Key{}) {
					t.Fatalf("%s: got a bulk answer that ends at %s, want a whole token", event, b.NextKey)
				}
			}
			for _, d := range digests {
				if d.KeyRange != d.AllKeys() || d.IsDivisible {
					t.Fatalf("%s: got the digest %+v, want one of whole tokens", event, d)
				}
			}
			onlyNames(m)
			return false
		}
		if s.pass(2000 * ms); !s.cores["b"].hasAll(current) {
			t.Errorf("%s: b lacks copies", event)
		}
	}
}

// The cluster version rises without a new placement version, so a source may not know it yet.
func TestSourceOfOlderClusterVersionListsDivisibleRange(t *testing.T) {
	have := busyCopies(20, 0)
	a := withSums(Config{Self: "a", Incarnation: 1}, have, joinOfB(0))
	digests := digestFrom(0)
	digests[0].IsDivisible = true
	var ans protocol.RangesDiffed
	a.source.listDifferences("b", &protocol.DiffRanges{Mode: protocol.PullSwitch, Digests: digests}, &ans)
	if len(ans.Entries) != len(have.Copies) || ans.Unlisted != nil {
		t.Errorf("got %d entries and the unlisted ranges %v, want %d and none", len(ans.Entries), ans.Unlisted, len(have.Copies))
	}
}

// The range differs at b. Its pieces need the acknowledgements of b, and also of c, which has given none for the whole.
func TestPiecesOfOrphansAwaitEachReplica(t *testing.T) {
	current, stale := busyCopies(300, 1), busyCopies(300, 0)
	for name, withhold := range map[string]func(protocol.Message) bool{
		"b gets no pieces": func(m protocol.Message) bool {
			b, ok := m.Body.(*protocol.Compare)
			return ok && m.To == "b" && len(b.Digests) > 1
		},
		"c is not ready": func(m protocol.Message) bool {
			if b, ok := m.Body.(*protocol.Compared); ok && m.From == "c" {
				b.Code = protocol.CodeReceiving
			}
			return m.From == "c" && m.Body.Kind() == protocol.KindOffered
		},
	} {
		s := newScene(3, func(id string) *contents { return map[string]*contents{"a": current, "b": stale, "c": current}[id] })
		s.cores["b"].handover.resumed = false // so that only a can give b the copies
		s.cores["c"].handover.resumed = false
		s.drop = withhold
		v := s.placement(1, 5, 0, protocol.Stable, "bc", "bc", "", map[string]int{"": 2})
		v.Cluster = upgrade.TokenParts
		s.run(1000*ms, map[protocol.Time]*protocol.Placement{0: v})
		a := s.cores["a"]
		if want := len(current.Copies); a.count() != want {
			t.Fatalf("%s: got %d copies on a, want %d", name, a.count(), want)
		}
		s.drop = func(protocol.Message) bool { return false }
		if s.pass(10_000 * ms); a.count() > 0 || !s.cores["b"].hasAll(current) {
			t.Errorf("%s: got %d copies on a in the end, want that b has all of them", name, a.count())
		}
	}
}

// TestSumsOfPartsFollowChanges compares the sums of ranges of keys with those of a scan, while the copies of a
// few tokens in one bucket come and go. Some have other replica counts.
func TestSumsOfPartsFollowChanges(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	v := (&scene{ids: []string{"a"}}).placement(1, 5, 0, protocol.Stable, "a", "a", "", map[string]int{"": 1, "wide": 2})
	c := newSingle(Config{Self: "a", Incarnation: 1, Sizes: Sizes{BucketBits: 1, PullScan: 16}}, 0, nil)
	prepareSums(c, v)
	draw := func() protocol.Position {
		k := protocol.Key{Type: [...]string{"t", "t", "wide"}[r.IntN(3)], Name: fmt.Sprint(r.IntN(3))}
		if n := r.IntN(40); n > 0 {
			k = recordOf(k, n)
		}
		return protocol.Position{At: uint64(k.Token()), Key: k}
	}
	mostParts := 0
	for i := range uint64(3000) {
		at := protocol.Stamp{Epoch: protocol.Epoch{Version: 1, Number: i + 1, Member: "a"}, Seq: 1}
		if s, grows := c.copies.slot(draw().Key), i/500%2 == 0; grows == (r.IntN(20) > 0) {
			c.copies.install(s, at.Epoch, at, nil)
		} else {
			c.copies.drop(s)
		}
		if r.IntN(10) > 0 {
			continue
		}
		c.copies.splitParts()
		keys := protocol.KeyRange{Last: lastToken}.From(draw()).Before(draw())
		table := c.copies.sums.tables[r.IntN(len(c.copies.sums.tables))]
		mostParts = max(mostParts, len(table.parts[0]))
		var want, ofPieces rangeSum
		for _, x := range c.Snapshot() {
			if keys.Contains(protocol.Position{At: uint64(x.Key.Token()), Key: x.Key}) && c.cluster.placement.countsOf(x.Key.Type) == table.counts {
				want.add(c.copies.sums.hasher.hash(x.Key, x.Meta), 1)
			}
		}
		reader := sumReader{cluster: c.cluster, copies: c.copies, budget: 1 << 20}
		if got, _ := reader.sum(keys, table.counts); got != want || !c.SumsMatchCopies() {
			t.Fatalf("change %d, %+v: got %v, want %v; the parts match: %t", i, keys, got, want, c.SumsMatchCopies())
		}
		if want.copies < 2 {
			continue
		}
		pieces := reader.divide(keys)
		for _, piece := range pieces {
			own, _ := reader.sum(piece, table.counts)
			ofPieces.add(own.sum, own.copies)
		}
		if len(pieces) < 2 || ofPieces != want || slices.ContainsFunc(pieces, protocol.KeyRange.IsEmpty) {
			t.Fatalf("change %d, %+v: got %v in the pieces %+v, want %v in several", i, keys, ofPieces, pieces, want)
		}
	}
	for _, x := range c.Snapshot() {
		c.copies.drop(c.copies.slot(x.Key))
	}
	if left := c.copies.sums.partBytes; left != 0 || mostParts < 10 {
		t.Errorf("got up to %d parts, and %d bytes of them without copies; want many, and none", mostParts, left)
	}
}

func TestBoundaryIsBetweenItsKeys(t *testing.T) {
	var all []protocol.Position
	for _, at := range []uint64{0, 1, 6, 1 << 63, lastAt} {
		for _, typ := range []string{"t", "t\x00", "u"} {
			for _, name := range []string{"", "\x00", "a", "a\x00", "ab", "ac", "a\xff", "b"} {
				all = append(all, protocol.Position{At: at, Key: protocol.Key{Type: typ, Name: name}})
			}
		}
	}
	for i, low := range all {
		for _, high := range all[i+1:] {
			if got := boundaryBetween(low, high); got.Compare(low) <= 0 || got.Compare(high) > 0 {
				t.Fatalf("got %q between %q and %q", fmt.Sprint(got), fmt.Sprint(low), fmt.Sprint(high))
			}
		}
	}
}

// joinWithSpools runs the copy stage of b, with small answers and spools. It returns the spooled keys, by Spool.
func joinWithSpools(t *testing.T, have *contents) (spools [][]protocol.Key, ingestions int) {
	s := newScene(2, func(id string) *contents { return map[string]*contents{"a": have}[id] })
	for _, c := range s.cores {
		c.env.cfg.Sizes.PullBytes = 1000
		c.env.cfg.Sizes.SpoolBytes = 100 * spooledCopyBytes
		c.env.cfg.Sizes.PullScan = 20
	}
	b := s.cores["b"]
	var last protocol.Key // in the spool
	s.on = func(_ string, x Effect) {
		switch x := x.(type) {
		case *Spool:
			var keys []protocol.Key
			for _, p := range x.Puts {
				keys = append(keys, p.Key)
				if last != (protocol.Key{}) && p.Key.Token() == last.Token() && p.Key.Actor() != last.Actor() {
					t.Fatalf("got a Spool that continues the token of %q with %q", last, p.Key)
				}
			}
			spools = append(spools, keys)
			last = keys[len(keys)-1]
		case *Ingest:
			ingestions++
			last = protocol.Key{}
		case *Report:
			if b.count() != len(have.Copies) || !b.SumsMatchCopies() {
				t.Fatalf("b reports with %d of %d copies; its sums match: %t", b.count(), len(have.Copies), b.SumsMatchCopies())
			}
		}
	}
	v := s.placement(1, 7, 6, protocol.Copy, "a", "ab", "", map[string]int{"": 2})
	v.Cluster = upgrade.TokenParts
	s.run(1000*ms, map[protocol.Time]*protocol.Placement{0: v})
	if !reflect.DeepEqual(b.Snapshot(), s.cores["a"].Snapshot()) {
		t.Fatalf("b has %d of %d copies after the copy stage", b.count(), len(have.Copies))
	}
	return spools, ingestions
}

func TestBulkCopyResumesWithinToken(t *testing.T) {
	const actors, records = 3, 500
	have := largeCopies(actors*records, 1)
	for i := range have.Copies {
		have.Copies[i].Key = recordOf(protocol.Key{Type: "t", Name: fmt.Sprint(i % actors)}, i)
	}
	spools, ingestions := joinWithSpools(t, have)
	// If only a few copies are ready after an ingestion, they become ordinary writes.
	if got, want := len(slices.Concat(spools...)), actors*records*9/10; got < want || ingestions < 3*actors {
		t.Errorf("got %d copies in %d ingestions, want at least %d in several for each token", got, ingestions, want)
	}
}

// The store could not sort the pages of such keys, if they came in several parts.
func TestSpoolContinuesNoTokenOfSeveralActors(t *testing.T) {
	if spools, ingestions := joinWithSpools(t, copiesWithOneToken(t, 1)); len(spools) < 2 || ingestions != len(spools) {
		t.Errorf("got %d writes to the spool and %d ingestions, want several and as many", len(spools), ingestions)
	}
}

func TestSpoolEndsBeforeAnotherActorOfItsToken(t *testing.T) {
	actors := copiesWithOneToken(t, 1).Copies
	have := largeCopies(500, 1)
	for i := range have.Copies {
		have.Copies[i].Key = recordOf(actors[0].Key, i)
		if i%100 == 0 {
			have.Copies[i].Key = recordOf(actors[1].Key, i)
		}
	}
	if spools, ingestions := joinWithSpools(t, have); len(spools) <= ingestions {
		t.Errorf("got %d writes to the spool and %d ingestions, want some that continue the token", len(spools), ingestions)
	}
}

// A spool that resumes within a token must not hide or replace the copies that the token has.
func TestSpoolReservesOnlyTheEmptyRestOfAToken(t *testing.T) {
	var entries []protocol.SentCopy
	for i := range 20 {
		entries = append(entries, whole(recordOf(busyActor, i), metaOfB(5, 1)))
	}
	slices.SortFunc(entries, func(a, b protocol.SentCopy) int {
		return protocol.Position{Key: a.Key}.Compare(protocol.Position{Key: b.Key})
	})
	for held, wantSpooled := range map[int]int{0: len(entries) - 1, 1: 0, len(entries) - 1: 0} {
		k, newer := entries[held].Key, metaOfB(5, 2)
		s := newScene(2, func(id string) *contents {
			return map[string]*contents{"b": {Copies: []protocol.StoredCopy{stored(k, newer)}}}[id]
		})
		s.withholds = func(in Input) bool { _, ok := in.(*Ingested); return ok }
		s.drop = func(m protocol.Message) bool {
			if b, ok := m.Body.(*protocol.RangesCopied); ok {
				b.Entries = entries[1:]
			}
			return false
		}
		v := s.placement(1, 7, 0, protocol.Stable, "ab", "ab", "", map[string]int{"": 2})
		v.Members[1].Refilling = true
		s.run(100*ms, map[protocol.Time]*protocol.Placement{0: v})
		b := s.cores["b"]
		if got := len(b.copies.spool.copies); got != wantSpooled || b.copies.peek(k).meta() != newer {
			t.Errorf("with copy %d in the store: got %d spooled copies and %+v, want %d and %+v",
				held, got, b.copies.peek(k).meta(), wantSpooled, newer)
		}
	}
}

// Boundaries may be left at a token whose copies were dropped. The spool does not know the keys of its copies.
func TestIngestionRemovesBoundariesOfItsTokens(t *testing.T) {
	have := busyCopies(1000, 0)
	c := newSingle(Config{Self: "a", Incarnation: 1}, 0, have)
	prepareSums(c, joinOfB(0))
	table := c.copies.sums.tables[0]
	parts := table.parts[busyActor.Token()&^table.mask]
	from := parts[len(parts)/2].from
	c.copies.sums.addFrom(table, from, rangeSum{copies: 1})
	parts = table.parts[busyActor.Token()&^table.mask]
	if last := parts[len(parts)-1]; last.from != from || !c.copies.sums.isSplitting() {
		t.Errorf("got a last part from %v, want one from %v that will be split", last.from, from)
	}
}

func TestPartsCountAgainstTheCache(t *testing.T) {
	const records = 5000
	c := newSingle(Config{Self: "a", Incarnation: 1}, 0, busyCopies(records, 0))
	prepareSums(c, joinOfB(0))
	c.receiver.chargeMemory()
	if got := c.env.total.KeyCache.Used(); got < records || got > 2*records {
		t.Errorf("got %d bytes for %d records, want 1 to 2 for each", got, records)
	}
}

// A sweep locates each arc of the ring, also if it has nothing to compare.
func TestComparisonChargesItsLookups(t *testing.T) {
	s := newScene(2, func(string) *contents { return manyCopies(1000) })
	v := s.placement(1, 5, 0, protocol.Stable, "ab", "ab", "", map[string]int{"": 2})
	a := s.cores["a"]
	prepareSums(a, v)
	before := a.Cost()
	for !a.sweep.comparison.advance() {
	}
	if got, want := a.Cost()-before, 2*v.Ring.VNodes; got < want {
		t.Errorf("got the cost %d, want at least %d for the arcs", got, want)
	}
}
