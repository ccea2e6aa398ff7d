package core

import (
	"crypto/aes"
	"crypto/cipher"
	"encoding/binary"
	"math/rand/v2"
	"strings"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// withSums returns a Core that knows v and has built its sums.
func withSums(cfg Config, have *contents, v *protocol.Placement) *Core {
	c := newSingle(cfg, 0, have)
	c.cluster.enter(v)
	c.copies.sums = newSums(c.cluster.placement, c.env.cfg.Sizes.BucketBits)
	for !c.copies.sums.isBuilt {
		c.copies.buildSums(c.cluster)
	}
	return c
}

// digestFrom returns the digest of a member that has no copies from the given token on.
func digestFrom(first ring.Token) []protocol.Digest {
	return []protocol.Digest{{TokenRange: protocol.TokenRange{First: first, Last: lastToken}}}
}

// TestHashIsCBCMAC compares the hash with the standard library's CBC, for each length of padding.
func TestHashIsCBCMAC(t *testing.T) {
	secret := [16]byte{1, 2, 3}
	block, _ := aes.NewCipher(secret[:])
	h := newHasher(secret)
	meta := protocol.CopyMeta{
		Promised: protocol.Epoch{Version: 1, Number: 2, Member: "a"},
		Stamp:    protocol.Stamp{Epoch: protocol.Epoch{Version: 3, Number: 4, Member: "b"}, Seq: 5},
	}
	for n := 40; n >= 0; n-- {
		name := strings.Repeat("k", n)
		text := []byte("\x01t" + string(rune(n)) + name + "\x01\x02\x01a\x03\x04\x01b\x05")
		text = append(text, make([]byte, -len(text)&(aes.BlockSize-1))...)
		cipher.NewCBCEncrypter(block, make([]byte, aes.BlockSize)).CryptBlocks(text, text)
		mac := text[len(text)-aes.BlockSize:]
		want := protocol.Sum{binary.BigEndian.Uint64(mac), binary.BigEndian.Uint64(mac[8:])}
		if got := h.hash(protocol.Key{Type: "t", Name: name}, meta); got != want {
			t.Errorf("name of %d bytes: got %x, want %x", n, got, want)
		}
	}
}

// TestSumOfAnyRange compares the sums of selected copies with those of a scan, for ranges that begin
// and end at keys, and for buckets that are larger and smaller than arcs.
func TestSumOfAnyRange(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	have := manyCopies(300)
	for i := range 100 {
		have.Copies[i].Key.Type = "wide"
	}
	v := (&scene{ids: strings.Split("abcd", "")}).placement(1, 5, 0, protocol.Stable, "abcd", "abcd", "", map[string]int{"": 1, "wide": 2})
	isHeld := func(p *location) bool { return p.inBase }
	draw := func() ring.Token {
		return have.Copies[r.IntN(len(have.Copies))].Key.Token() + ring.Token(r.IntN(3)) - 1
	}
	for _, bits := range []int{1, 6, protocol.BucketBits} {
		c := withSums(Config{Self: "a", Incarnation: 1, Sizes: Sizes{BucketBits: bits}}, have, v)
		for range 200 {
			a, b := draw(), draw()
			tokens := protocol.TokenRange{First: min(a, b), Last: max(a, b)}
			var want rangeSum
			for _, x := range have.Copies {
				if at := x.Key.Token(); tokens.First <= at && at <= tokens.Last && isHeld(c.cluster.placeKey(at, x.Key)) {
					want.add(c.copies.sums.hasher.hash(x.Key, x.Meta), 1)
				}
			}
			reader := sumReader{cluster: c.cluster, copies: c.copies, budget: 1 << 20}
			if got, ok := reader.sumWhere(tokens.AllKeys(), isHeld); got != want || !ok {
				t.Fatalf("%d bits, tokens %x: got %v, %t, want %v", bits, tokens, got, ok, want)
			}
		}
	}
}

// TestHandoverBySums takes a member off the ring whose replica b lacks one of its copies. It offers
// only that range, and a leaving member neither reads nor drops the others.
func TestHandoverBySums(t *testing.T) {
	const keys, maxOffered = 3000, 3 * 3 * 8
	for _, isLeaving := range []bool{false, true} {
		s := newScene(4, func(id string) *contents { return manyCopies(keys - map[string]int{"b": 1}[id]) })
		for _, c := range s.cores {
			c.handover.resumed = false // so that only a can give b the copy
		}
		v := s.placement(1, 5, 0, protocol.Stable, "bcd", "bcd", "", map[string]int{"": 3})
		v.Members[0].Leaving = isLeaving
		a := s.cores["a"]
		counts := s.countMessages()
		s.each = func() {
			if stats := a.Stats(); stats.IsDrained() && len(s.cores["b"].storage().copies) < keys {
				t.Fatalf("leaving: %t; a is drained, and b lacks a copy", isLeaving)
			}
		}
		s.run(2000*ms, map[protocol.Time]*protocol.Placement{0: v})
		if stats := a.Stats(); !stats.IsDrained() || counts[protocol.KindOffer] > maxOffered {
			t.Errorf("leaving: %t; got %d offers and %+v, want at most %d and drained", isLeaving,
				counts[protocol.KindOffer], stats, maxOffered)
		}
		if reads := a.storage().reads; isLeaving && reads > keys*11/10 {
			t.Errorf("a leaving member has read %d records, want about %d to build its sums", reads, keys)
		}
		if isLeaving { // on a full disk, it drops what it has kept
			s.step("a", s.now, &ReachChanged{Reach{Full: []string{"a"}}})
			s.pass(2000 * ms)
		}
		if got := a.count(); got > 0 {
			t.Errorf("leaving: %t; got %d copies in the end, want 0", isLeaving, got)
		}
	}
}

// TestFullRefillingReplicaIsNotAwaited has a replica that cannot finish its refill. It must not keep
// another member from dropping copies.
func TestFullRefillingReplicaIsNotAwaited(t *testing.T) {
	s := newScene(4, func(id string) *contents { return manyCopies(map[string]int{"a": 50, "c": 50, "d": 50}[id]) })
	for _, id := range s.ids {
		s.step(id, 0, &ReachChanged{Reach{Full: []string{"b"}}})
	}
	v := s.placement(1, 5, 0, protocol.Stable, "bcd", "bcd", "", map[string]int{"": 3})
	v.Members[1].Refilling = true
	s.run(1000*ms, map[protocol.Time]*protocol.Placement{0: v})
	if got := s.cores["a"].count(); got > 0 {
		t.Errorf("got %d copies, want 0", got)
	}
}

// TestMalformedDigestsAreRejected sends ranges that overlap or are inverted.
func TestMalformedDigestsAreRejected(t *testing.T) {
	a := withSums(Config{Self: "a", Incarnation: 1}, manyCopies(3), joinOfB(0))
	for _, second := range []protocol.TokenRange{{First: 0, Last: 9}, {First: 9, Last: 20}, {First: 10, Last: 0}} {
		digests := []protocol.Digest{{TokenRange: protocol.TokenRange{Last: 9}}, {TokenRange: second}}
		code := a.sweep.comparison.admit(&protocol.Message{Version: 2}, replicaCounts{2, 2}, digests)
		if code != protocol.CodeRejected || areAscending(digests) {
			t.Errorf("%v: got %s for a Compare and %t for a Pull, want rejected and false", second, code, areAscending(digests))
		}
	}
}

// Sums for replica counts that no type has would cost a table of buckets, and say nothing.
func TestRefusedComparisonReadsNoSums(t *testing.T) {
	a := withSums(Config{Self: "a", Incarnation: 1}, manyCopies(3), joinOfB(0))
	tables := len(a.copies.sums.tables)
	a.sweep.comparison.compare(&protocol.Message{From: "b", Version: 2}, &protocol.Compare{Replicas: 7, Digests: digestFrom(0)})
	if got := len(a.copies.sums.tables); got != tables {
		t.Errorf("got %d tables of sums, want %d", got, tables)
	}
}

// TestSilentReplicaKeepsOrphans checks that equal sums of some replicas are not enough to drop a copy.
func TestSilentReplicaKeepsOrphans(t *testing.T) {
	const keys, silence = 100, stallTimeout + 1000*ms
	s := newScene(4, func(string) *contents { return manyCopies(keys) })
	s.drop = func(m protocol.Message) bool { return m.From == "b" && s.now < silence }
	s.run(silence, map[protocol.Time]*protocol.Placement{0: s.placement(1, 5, 0, protocol.Stable, "bcd", "bcd", "", map[string]int{"": 3})})
	a := s.cores["a"]
	if a.count() != keys || a.Stats().Orphans != keys {
		t.Errorf("got %d copies and %d orphans while b is silent, want %d", a.count(), a.Stats().Orphans, keys)
	}
	s.pass(6000 * ms)
	if got := a.count(); got > 0 {
		t.Errorf("got %d copies after b has answered, want 0", got)
	}
}

// With few copies in each bucket, the end of a range rarely lies between two of them.
func TestSumsOfCutBucketsRarelyNeedReads(t *testing.T) {
	have := manyCopies(500)
	c := withSums(Config{Self: "a", Incarnation: 1}, have, joinOfB(0))
	mask := c.copies.sums.mask
	reader := sumReader{cluster: c.cluster, copies: c.copies, budget: 1 << 20}
	c.storage().reads = 0
	for _, x := range have.Copies {
		first := x.Key.Token() &^ mask
		reader.sum(protocol.KeyRange{First: first, Last: first + mask/3}, c.cluster.placement.countsOf(x.Key.Type))
	}
	if got, limit := c.storage().reads, len(have.Copies)/20; got > limit || reader.cutCost < seekCost*len(have.Copies) {
		t.Errorf("got %d reads for cuts with the cost %d, want at most %d and a cut for each copy", got, reader.cutCost, limit)
	}
}
