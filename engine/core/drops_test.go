package core

import (
	"slices"
	"testing"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/view"
	"chainmail/ring"
)

// orphanSolo returns member d, which is not on the ring and has a copy of the key.
func orphanSolo(t *testing.T) *solo {
	s := newSolo(t, "d")
	s.hold(stored(s.key, metaOfB(5, 2)))
	s.adopt(s.next(protocol.Stable, "abc", "abc"))
	return s
}

// a and b have equal sums.
func TestOrphanIsDroppedOnlyIfAllSumsAreEqual(t *testing.T) {
	for _, c := range []struct {
		name     string
		change   func(s *solo, answerOfC *protocol.Compared)
		wantDrop bool
	}{
		{"equal", func(*solo, *protocol.Compared) {}, true},
		{"different", func(_ *solo, b *protocol.Compared) { b.Differs[0] = true }, false},
		{"about an earlier batch", func(_ *solo, b *protocol.Compared) { b.Seq-- }, false},
		{"refused", func(_ *solo, b *protocol.Compared) { b.Code = protocol.CodeStale }, false},
		{"about other ranges", func(_ *solo, b *protocol.Compared) { b.Differs = append(b.Differs, false) }, false},
		{"about an older copy", func(s *solo, _ *protocol.Compared) { s.hold(stored(s.key, metaOfB(5, 3))) }, false},
	} {
		s := orphanSolo(t)
		s.pass(100 * ms)
		for _, id := range []string{"a", "b", "c"} {
			answer := &protocol.Compared{Seq: takeTo[*protocol.Compare](s, id)[0].Seq, Differs: []bool{false}}
			if id == "c" {
				c.change(s, answer)
			}
			s.hear(id, answer)
		}
		s.pass(100 * ms)
		if got := s.count() == 0; got != c.wantDrop {
			t.Errorf("the answer of c is %s: got a drop %t, want %t", c.name, got, c.wantDrop)
		}
	}
}

func TestOrphanStaysWhileAllReplicasAreDown(t *testing.T) {
	s := orphanSolo(t)
	s.markDown("abc")
	s.pass(4 * offerInterval)
	if s.count() == 0 {
		t.Error("got no copy, want the orphan")
	}
	if stats := s.Stats(); stats.IsDrained() {
		t.Error("got a drained member, which would delete its store")
	}
}

// The budget does not suffice for a part of a bucket. The replicas have no copies, so their sums are
// equal to an unknown one that is taken for zero.
func TestOrphansWithUnknownSumsAreHandedOver(t *testing.T) {
	const orphans = 100
	s := newScene(4, func(id string) *contents { return map[string]*contents{"d": manyCopies(orphans)}[id] })
	s.cores["d"].env.cfg.Sizes.BucketBits = 1
	s.cores["d"].env.cfg.Sizes.PullScan = 4
	s.run(5000*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 5, 0, protocol.Stable, "abc", "abc", "", map[string]int{"": 3})})
	if got := s.cores["a"].count(); got != orphans {
		t.Errorf("got %d copies on a replica, want %d", got, orphans)
	}
}

func TestOnlyAReplicaThatCountsComparesSums(t *testing.T) {
	join := func(replicas int, sources ...string) func(*solo) {
		return func(s *solo) {
			v := s.next(protocol.Switch, "abc", "abcd")
			v.Replicas = map[string]int{"": replicas}
			s.adopt(v)
			s.complete(&s.receiver.step, sources...)
		}
	}
	for _, c := range []struct {
		name, self string
		prepare    func(*solo)
		version    uint64 // of the request
		replicas   int
		want       protocol.Code
	}{
		{"in S", "a", func(*solo) {}, 5, 5, protocol.CodeOK},
		{"sender is behind", "a", (*solo).skipVersion, 5, 5, protocol.CodeStale},
		{"other replica count", "a", func(*solo) {}, 5, 4, protocol.CodeStale},
		{"without sums", "a", func(s *solo) { s.copies.sums.isBuilt = false }, 5, 5, protocol.CodeReceiving},
		{"in S', filled", "d", join(5, "a", "b"), 6, 5, protocol.CodeOK},
		{"in S', not filled", "d", join(5, "a"), 6, 5, protocol.CodeReceiving},
		{"in S' of only some ranges", "d", join(3, "a", "b"), 6, 3, protocol.CodeReceiving},
	} {
		s := stableSolo(t, c.self)
		c.prepare(s)
		s.hearAt(c.version, "b", &protocol.Compare{Replicas: c.replicas, NextReplicas: c.replicas, Digests: digestFrom(0)})
		if got := last[*protocol.Compared](s).Code; got != c.want {
			t.Errorf("%s: got %s, want %s", c.name, got, c.want)
		}
	}
}

func TestOfferedOrphanIsDroppedOnlyAfterCurrentAcknowledgements(t *testing.T) {
	for _, c := range []struct {
		name     string
		prepare  func(*solo)
		acks     string
		seq      uint64 // of the stamp that they are about
		wantDrop bool
	}{
		{"all", func(*solo) {}, "abc", 2, true},
		{"a majority", func(*solo) {}, "ab", 2, false},
		{"all that are up", func(s *solo) { s.markDown("c") }, "ab", 2, true},
		{"all that have space", func(s *solo) { s.fillDisk("c") }, "ab", 2, true},
		{"about an older stamp", func(*solo) {}, "abc", 1, false},
		{"under earlier replica sets", (*solo).skipVersion, "abc", 2, false},
	} {
		s := orphanSolo(t)
		s.handover.startHandover(s.copies.slot(s.key))
		c.prepare(s)
		stamp := metaOfB(5, c.seq).Stamp
		for _, id := range c.acks {
			s.hear(string(id), &protocol.Offered{Answers: []protocol.OfferAnswer{{Key: s.key, Offer: stamp, Stamp: stamp}}})
		}
		if got := s.count() == 0; got != c.wantDrop {
			t.Errorf("%s: got a drop %t, want %t", c.name, got, c.wantDrop)
		}
	}
}

func TestCorruptOfferIsAskedForAgain(t *testing.T) {
	s := stableSolo(t, "a")
	corrupt := whole(s.key, metaOfB(5, 1))
	corrupt.Pages[0].Sum++
	s.hear("d", &protocol.Offer{Entries: []protocol.SentCopy{corrupt}})
	if got := last[*protocol.Offered](s).Answers[0].Code; got != protocol.CodeNeedFull || !s.meta().Stamp.IsZero() {
		t.Errorf("got %s and the copy %v, want %s and none", got, s.meta(), protocol.CodeNeedFull)
	}
}

func TestSenderOfAnOlderStateIsRepaired(t *testing.T) {
	for _, c := range []struct {
		name, from string
		seq        uint64
		quietFor   protocol.Time
		want       string
	}{
		{"a replica", "c", 1, repairDelay, "ac"},
		{"a replica that is not behind", "c", 2, repairDelay, ""},
		{"a former replica", "d", 1, repairDelay, ""},
		{"a commit may have overtaken the offer", "c", 1, 0, ""},
	} {
		s := stableSolo(t, "b")
		s.hold(stored(s.key, metaOfB(5, 2)))
		s.pass(c.quietFor)
		s.hear(c.from, &protocol.Offer{Entries: []protocol.SentCopy{{Key: s.key, Meta: metaOfB(5, c.seq)}}})
		s.pass(20 * ms)
		if got := recipients[*protocol.Offer](s); got != c.want {
			t.Errorf("%s: got offers to %q, want %q", c.name, got, c.want)
		}
	}
}

// Either may make orphans of early copies.
func TestSweepBeginsAgainWithAnotherNextRingOrTarget(t *testing.T) {
	for _, c := range []struct {
		next, target string
		wantSame     bool
	}{{"abcd", "abcde", true}, {"abce", "abcde", false}, {"abcd", "abcd", false}} {
		s := stableSolo(t, "e")
		var old *placement
		for _, rings := range [][2]string{{"abcd", "abcde"}, {c.next, c.target}} {
			old = s.cluster.placement
			v := s.next(protocol.Copy, "abc", rings[0])
			v.Target = s.next(protocol.Stable, rings[1], rings[1]).Base
			s.adopt(v)
		}
		if got := s.cluster.placement.sameSweep(old); got != c.wantSame {
			t.Errorf("%+v: got the same sweep: %t", c, got)
		}
	}
}

func TestSecondRepairKeepsAllRecipients(t *testing.T) {
	for _, second := range [][]string{nil, {"c"}} {
		s := stableSolo(t, "a")
		s.hold(stored(s.key, metaOfB(5, 2)))
		slot := s.copies.cached(s.key)
		s.handover.startRepair(slot, []string{"b"})
		s.handover.startRepair(slot, second)
		if got := slices.Collect(s.handover.recipients(slot.offer)); !slices.Equal(got, []string{"b", "c"}) {
			t.Errorf("after a repair for b and one for %v: got the recipients %v, want b and c", second, got)
		}
	}
}

// d has the copies of the ring abcd. A range is acknowledged as a whole, so its arcs must have the same peers.
func TestComparedRangeSpansOnlyHeldArcsWithTheSamePeers(t *testing.T) {
	for _, members := range []string{"abc", "abcde"} {
		s := newSolo(t, "d")
		s.env.cfg.Sizes.BucketBits = 10 // so that many buckets with copies are cut
		adopt := func(members string) {
			v := s.next(protocol.Stable, members, members)
			v.Replicas = map[string]int{"": 2}
			v.Ring.VNodes = 64
			s.adopt(v)
		}
		adopt("abcd")
		var held []ring.Token
		for _, c := range manyCopies(1000).Copies {
			if s.cluster.placeKey(c.Key.Token(), c.Key).staysHere {
				s.hold(c)
				held = append(held, c.Key.Token())
			}
		}
		adopt(members)
		s.handover.resumed = true // so it also compares the copies that stay
		s.markDown("e")           // so some of those have the same peers as orphans
		c := &s.sweep.comparison
		table := s.copies.sums.table(replicaCounts{2, 2})
		joined := 0
		for isLast := false; !isLast; {
			tokens, p := c.nextRange(table)
			c.from = tokens.Last + 1
			isLast = tokens.Last == lastToken
			if _, first := s.cluster.placeArc(tokens.First, table.counts); p == nil || tokens.Last <= first.Last {
				continue
			}
			joined++
			for arc, q := range s.cluster.arcsIn(tokens, table.counts) {
				isHeld := slices.ContainsFunc(held, func(t ring.Token) bool { return arc.First <= t && t <= arc.Last })
				if q.staysHere != p.staysHere || !slices.Equal(c.peers(q), c.peers(p)) || !q.staysHere && !isHeld {
					t.Errorf("ring %s: got a range of %v that spans an arc of %v, with copies: %t", members, p.base, q.base, isHeld)
				}
			}
		}
		if joined == 0 {
			t.Errorf("ring %s: got no range that spans two arcs, want some", members)
		}
	}
}

// The new owner of a key may have passed it already. But keys can move more often than a long pass ends.
func TestPassOutlastsAMoveAndIsRepeated(t *testing.T) {
	s := stableSolo(t, "a")
	halfway := protocol.Position{At: 7}
	s.sweep.background = pass{next: halfway}
	s.sweep.pending = pass{done: true, again: protocol.Time(time.Hour)}
	moved := *s.cluster.placement.Placement
	moved.Revision++
	moved.Steering = view.Steering{Revision: moved.Revision, Cordoned: []string{"b"}}
	s.adopt(&moved)
	if s.sweep.background.next != halfway || !s.sweep.pending.isDue(0) {
		t.Fatalf("got the passes %+v and %+v, want the first to go on and the second to begin", s.sweep.background, s.sweep.pending)
	}
	for _, wantAnother := range []bool{true, false} {
		p := &s.sweep.background
		p.advance(s.sweep.copies, protocol.Background, lastAt, protocol.Time(time.Hour), func(*protocol.Entry) bool { return true })
		if got := p.isDue(s.sweep.env.now); got != wantAnother {
			t.Errorf("another pass follows at once: %t, want %t", got, wantAnother)
		}
	}
}
