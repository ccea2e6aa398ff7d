package core

import (
	"reflect"
	"slices"
	"strings"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// ingestingSolo returns member d, which joins a, b and c. The store has ingested its bulk copy of the key,
// but the Core does not know that yet.
func ingestingSolo(t *testing.T) *solo {
	s := newSolo(t, "d")
	s.scene.withholds = func(in Input) bool { _, ok := in.(*Ingested); return ok }
	s.adopt(s.next(protocol.Copy, "abc", "abcd"))
	s.answerBulkPull(whole(s.key, metaOfB(5, 1)))
	if len(take[*Ingest](s)) != 1 || len(s.storage().copies) == 0 {
		t.Fatal("got no ingestion, want one")
	}
	return s
}

// answerBulkPull answers the open pull of the bulk copy, up to the end of the ring.
func (s *solo) answerBulkPull(entries ...protocol.SentCopy) {
	for _, id := range s.scene.ids {
		for _, pull := range takeTo[*protocol.CopyRanges](s, id) {
			s.hear(id, &protocol.RangesCopied{PullID: pull.PullID, Entries: entries})
			return
		}
	}
	s.t.Fatal("got no pull of a bulk copy, want one")
}

// beginSwitch begins the switch stage of the current step.
func (s *solo) beginSwitch() {
	s.edit(func(v *protocol.Placement) {
		v.Version++
		v.StageBegan = v.Version
		v.Stage = protocol.Switch
	})
}

func TestCopiesAppearOnlyWithIngested(t *testing.T) {
	s := ingestingSolo(t)
	s.pass(2000 * ms)
	if reports := take[*Report](s); s.count() != 0 || s.meta() != (protocol.CopyMeta{}) || len(reports) > 0 {
		t.Fatalf("got %d copies and %d reports before Ingested, want none", s.count(), len(reports))
	}
	s.step(&Ingested{})
	if s.count() != 1 || !s.SumsMatchCopies() || last[*Report](s).What != protocol.ReportCopied {
		t.Errorf("got %d copies, want 1, its sum and the report", s.count())
	}
}

// The leader has found d down, and has begun the switch stage without its report.
func TestReservedKeyTakesNoCommitAndNoPull(t *testing.T) {
	s := ingestingSolo(t)
	s.beginSwitch()
	newer := whole(s.key, metaOfB(5, 2))
	newer.Meta.Stamp.Epoch.Version = s.Placement().Version
	accept := &protocol.Accept{Op: 1, Key: s.key, Stamp: newer.Meta.Stamp, Full: true, Pages: newer.Pages, IsRepeat: true}
	s.effects = nil
	s.hear("b", accept)
	for _, id := range []string{"a", "b", "c"} {
		s.hear(id, s.singleAnswer(newer))
	}
	s.hear("b", accept)
	if code := last[*protocol.Accepted](s).Code; code != protocol.CodeReceiving || len(take[*Persist](s)) > 0 || s.takePulls() > 0 {
		t.Fatalf("got %s for a reserved key, want %s, no write and no pull", code, protocol.CodeReceiving)
	}
	s.step(&Ingested{})
	if got := s.meta(); got != metaOfB(5, 1) {
		t.Fatalf("got %+v after the ingestion, want the bulk copy", got)
	}
	s.hear("b", accept)
	if got := s.meta().Stamp; got != accept.Stamp || !s.SumsMatchCopies() {
		t.Errorf("got %s and matching sums: %t, want %s", got, s.SumsMatchCopies(), accept.Stamp)
	}
}

// Both sources answer that they lack the key, because the bulk copy has a write that only the third one has.
func TestReservedKeyCountsInNoQuorum(t *testing.T) {
	s := ingestingSolo(t)
	s.beginSwitch()
	s.hear("a", s.singleAnswer())
	s.hear("b", s.singleAnswer())
	if s.isFilled() {
		t.Fatal("got the key filled while it is reserved, want it to wait")
	}
	s.step(&Ingested{})
	if !s.isFilled() || s.meta() != metaOfB(5, 1) {
		t.Errorf("got filled: %t with %+v, want the bulk copy", s.isFilled(), s.meta())
	}
}

func TestRepeatedRequestSealsTheSpool(t *testing.T) {
	s := newSolo(t, "c")
	v := s.next(protocol.Stable, "abc", "abc")
	v.Members[2].Refilling = true
	s.adopt(v)
	for _, id := range []string{"a", "b"} {
		for _, pull := range takeTo[*protocol.CopyRanges](s, id) {
			first := &protocol.RangesCopied{PullID: pull.PullID, Next: s.key.Token() + 1}
			first.Entries = append(first.Entries, whole(s.key, metaOfB(5, 1)))
			s.scene.drop = func(protocol.Message) bool { return true }
			s.hear(id, first)
			s.effects = nil
		}
	}
	for _, isRepeat := range []bool{false, true} {
		s.hear("b", &protocol.Confirm{Op: 1, Key: s.key, Epoch: epochOfB(5), IsRepeat: isRepeat})
		if got := len(take[*Ingest](s)) > 0; got != isRepeat {
			t.Errorf("a repeat: %t; got an ingestion: %t", isRepeat, got)
		}
	}
}

func TestIngestionAfterAbortIsHandedOver(t *testing.T) {
	s := ingestingSolo(t)
	s.adopt(s.next(protocol.Stable, "abc", "abc"))
	s.pass(1000 * ms)
	s.effects = nil
	s.step(&Ingested{})
	s.pass(100 * ms)
	if got := recipients[*protocol.Compare](s); got != "abc" {
		t.Errorf("got comparisons with %q, want abc", got)
	}
}

// The others may have collected the key's tombstone between the two changes.
func TestIngestionFromAnEarlierChangeIsDiscarded(t *testing.T) {
	s := ingestingSolo(t)
	s.adopt(s.next(protocol.Stable, "abc", "abc"))
	s.effects = nil
	s.adopt(s.next(protocol.Switch, "abc", "abcd"))
	s.pass(100 * ms)
	if n := s.takePulls(); n > 0 {
		t.Fatalf("got %d pulls before the ingestion has ended, want none", n)
	}
	s.step(&Ingested{})
	s.pass(100 * ms)
	if s.count() != 0 || s.takePulls() == 0 {
		t.Errorf("got %d copies, want none, and new pulls", s.count())
	}
}

func TestSumsThatWereBegunAgainCoverTheIngestion(t *testing.T) {
	for name, beginAgain := range map[string]func(*solo){
		"with other replica counts": func(s *solo) {
			v := s.next(protocol.Stable, "abc", "abc")
			v.Replicas = map[string]int{"": 2}
			s.adopt(v)
		},
		"and are not built": func(s *solo) { s.copies.sums = newSums(s.cluster.placement, protocol.BucketBits) },
	} {
		s := ingestingSolo(t)
		beginAgain(s)
		s.step(&Ingested{})
		s.pass(20 * ms)
		if !s.copies.sums.isBuilt || !s.SumsMatchCopies() {
			t.Errorf("%s: got sums that differ from the copies, want them built again", name)
		}
	}
}

func TestCacheLearnsOfIngestedKeys(t *testing.T) {
	for _, isPinned := range []bool{false, true} {
		s := ingestingSolo(t)
		missing := s.copies.slot(s.key)
		missing.isExpiring = isPinned
		s.pass(20 * ms) // evicts it otherwise
		s.step(&Ingested{})
		if s.meta() != metaOfB(5, 1) || isPinned && missing.meta() != metaOfB(5, 1) {
			t.Errorf("pinned: %t; got %+v, and %+v in the old slot, want the bulk copy", isPinned, s.meta(), missing.meta())
		}
	}
}

// This member may have a copy of such a type at the token, and must go on seeing it.
func TestReservationSparesTypesWithOtherReplicaCounts(t *testing.T) {
	s := newSolo(t, "d")
	v := s.next(protocol.Copy, "abc", "abcd")
	v.Replicas["wide"] = 2
	s.adopt(v)
	s.copies.reserve(s.key.Token(), new(whole(s.key, metaOfB(5, 1))), s.cluster.placement)
	if sp := &s.copies.spool; !sp.reserves(s.key.Token(), s.key) || sp.reserves(s.key.Token(), protocol.Key{Type: "wide"}) {
		t.Errorf("want the token reserved for the type %s alone", s.key.Type)
	}
}

func TestStoredCopyIsNotReplacedByABulkCopy(t *testing.T) {
	s := newSolo(t, "d")
	s.adopt(s.next(protocol.Switch, "abc", "abcd"))
	s.hear("a", s.singleAnswer(whole(s.key, metaOfB(5, 2))))
	slot := s.copies.cached(s.key)
	slot.one = nil
	s.pass(20 * ms)
	if !s.copies.cache.evict(slot) {
		t.Fatal("got the key pinned, want it only in the store")
	}
	s.answerBulkPull(whole(s.key, metaOfB(5, 1)))
	if got := s.meta(); got != metaOfB(5, 2) {
		t.Errorf("got %+v, want the newer copy", got)
	}
}

func TestReceivedCopiesWaitForDiskSpace(t *testing.T) {
	s := newSolo(t, "d")
	s.adopt(s.next(protocol.Copy, "abc", "abcd"))
	s.fillDisk("d")
	s.answerBulkPull(whole(s.key, metaOfB(5, 1)))
	s.pass(100 * ms)
	if spools, reports := len(take[*Spool](s)), len(take[*Report](s)); spools > 0 || reports > 0 {
		t.Errorf("got %d spools and %d reports on a full disk, want none", spools, reports)
	}
	s.step(&ReachChanged{})
	s.pass(100 * ms)
	if got := s.meta(); got != metaOfB(5, 1) {
		t.Errorf("got %+v after the disk has space again, want the received copy", got)
	}
}

// The drop may reach the store after the ingestion, and would then remove the new copy.
func TestKeyWithAnUnwrittenDropIsNotSpooled(t *testing.T) {
	s := newSolo(t, "d")
	s.adopt(s.next(protocol.Copy, "abc", "abcd"))
	slot := s.copies.slot(s.key)
	s.copies.promise(slot, epochOfB(1))
	s.copies.drop(slot)
	s.answerBulkPull(whole(s.key, metaOfB(5, 1)))
	if got := len(take[*Spool](s)); got > 0 || s.meta() != metaOfB(5, 1) {
		t.Errorf("got %d spools and %+v, want an ordinary write", got, s.meta())
	}
}

// TestBulkCopyFillsSpoolsInTokenOrder lets a joiner and a member on the ring gain ranges from several
// sources and steps. Their spools must be large, bounded and in token order, and take few round trips.
func TestBulkCopyFillsSpoolsInTokenOrder(t *testing.T) {
	const keys, size, spoolCopies = 3000, 2 << 10, 1000
	all := largeCopies(keys, size)
	for id, change := range map[string][3]string{"f": {"abcde", "abcdef", "def"}, "a": {"abcdef", "abcde", "abc"}} {
		v := (&scene{ids: []string{"a", "b", "c", "d", "e", "f"}}).placement(1, 6, 6, protocol.Copy, change[0], change[1], "", map[string]int{"": 3})
		v.Target = (&scene{}).placement(1, 6, 6, protocol.Copy, change[2], "", "", nil).Base
		base, err := ring.New(v.Ring, v.Base)
		if err != nil {
			t.Fatal(err)
		}
		s := newScene(6, func(id string) *contents {
			isForeign := func(c protocol.StoredCopy) bool { return !slices.Contains(base.Replicas(c.Key.Token(), 3), id) }
			return &contents{Copies: slices.DeleteFunc(slices.Clone(all.Copies), isForeign)}
		})
		s.cores[id].env.cfg.Sizes.SpoolBytes = spoolCopies * spooledCopyBytes
		gained := keys - s.cores[id].count()
		var tokens []ring.Token // of the open spool
		spooled, ingestions := 0, 0
		s.on = func(by string, x Effect) {
			if spool, ok := x.(*Spool); ok && by == id {
				for _, put := range spool.Puts {
					tokens = append(tokens, put.Key.Token())
				}
			}
			if _, ok := x.(*Ingest); ok && by == id {
				if !slices.IsSorted(tokens) {
					t.Errorf("%s: got a spool out of order", id)
				}
				spooled += len(tokens)
				ingestions++
				tokens = nil
			}
		}
		s.drop = func(m protocol.Message) bool { return m.To != id && m.From != id }
		s.delay(func(m protocol.Message) protocol.Time { return map[bool]protocol.Time{true: 100 * ms}[m.To == id] })
		s.run(2500*ms, map[protocol.Time]*protocol.Placement{0: v})
		if got := s.cores[id].Snapshot(); len(got) != keys || !reflect.DeepEqual(got[0].Pages, all.Copies[0].Pages) {
			t.Errorf("%s: got %d copies after 25 round trips, want %d", id, len(got), keys)
		}
		if spooled < gained*99/100 {
			t.Errorf("%s: got %d spooled copies, want about %d", id, spooled, gained)
		}
		if want := gained / spoolCopies; ingestions < want || ingestions > want+2 {
			t.Errorf("%s: got %d ingestions, want about %d", id, ingestions, want)
		}
	}
}

// On a large ring, each source has only a few ranges of a round. None of them may hold up the others.
func TestRoundsOfManySourcesUseTheWindow(t *testing.T) {
	const keys, size, members = 8000, 8 << 10, "abcdefghijkl"
	v := (&scene{ids: strings.Split(members, "")}).placement(1, 6, 6, protocol.Copy, members[1:], members, "", map[string]int{"": 3})
	v.Ring.VNodes = 64
	s := newScene(len(members), func(string) *contents { return nil })
	shared := newSingle(Config{}, 0, largeCopies(keys, size)).storage()
	for _, id := range s.ids[1:] {
		s.cores[id].copies.storage = shared
	}
	s.busy = true // so the sources do nothing else
	rounds := map[protocol.Time]bool{}
	s.drop = func(m protocol.Message) bool {
		if m.Body.Kind() == protocol.KindCopyRanges {
			rounds[s.now] = true
		}
		return false
	}
	s.delay(func(m protocol.Message) protocol.Time { return map[bool]protocol.Time{true: 20 * ms}[m.To == "a"] })
	s.run(4000*ms, map[protocol.Time]*protocol.Placement{0: v})
	a := s.cores["a"]
	const slowStart = 5
	if want := a.count()*size/a.env.cfg.Sizes.maxBulkAnswerBytes()*3/2 + slowStart; a.count() < keys/5 || len(rounds) > want {
		t.Errorf("got %d copies in %d rounds, want at most %d rounds", a.count(), len(rounds), want)
	}
}

// A store that does not keep up must stop the pulls, and the cache's budget must count what waits.
func TestSlowSpoolStopsThePulls(t *testing.T) {
	held := largeCopies(2000, 2<<10)
	s := newScene(2, func(id string) *contents { return map[string]*contents{"a": held}[id] })
	s.withholds = func(in Input) bool { _, ok := in.(*Spooled); return ok }
	s.run(500*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 6, 6, protocol.Copy, "a", "ab", "", map[string]int{"": 2})})
	b := s.cores["b"]
	waiting := b.receiver.step.bulk.received.bytes
	if limit := 2 * b.env.cfg.Sizes.maxBulkAnswerBytes(); waiting == 0 || waiting > limit || b.env.total.KeyCache.Used() < waiting {
		t.Errorf("got %d bytes waiting and %d charged, want up to %d, all charged", waiting, b.env.total.KeyCache.Used(), limit)
	}
	s.withholds = nil
	s.step("b", s.now, &Spooled{})
	s.pass(100 * ms)
	if b.count() != len(held.Copies) || b.env.total.KeyCache.Used() != 0 {
		t.Errorf("got %d copies and %d bytes charged, want %d and 0", b.count(), b.env.total.KeyCache.Used(), len(held.Copies))
	}
}

// An answer beyond MaxMessageBytes would be dropped each time.
func TestBulkAnswerFitsIntoAMessage(t *testing.T) {
	held := largeCopies(300, 2<<10)
	slices.SortFunc(held.Copies, func(a, b protocol.StoredCopy) int { return int(a.Key.Token()>>1) - int(b.Key.Token()>>1) })
	held.Copies[299].Pages = largeCopies(1, 2*pullBytes).Copies[0].Pages
	s := newScene(2, func(id string) *contents { return map[string]*contents{"a": held}[id] })
	s.cores["b"].receiver.step.bulk.window.bytes = 4 * pullBytes
	s.drop = func(m protocol.Message) bool {
		if b, ok := m.Body.(*protocol.RangesCopied); ok && len(b.Entries) > 1 && b.Entries[len(b.Entries)-1].Size() > pullBytes {
			t.Errorf("got a huge copy after %d bytes, want it in the next answer", sizeOfCopies(b.Entries[:len(b.Entries)-1]))
		}
		return false
	}
	s.run(500*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 6, 6, protocol.Copy, "a", "ab", "", map[string]int{"": 2})})
	if got := s.cores["b"].count(); got != len(held.Copies) {
		t.Errorf("got %d copies, want %d", got, len(held.Copies))
	}
}
