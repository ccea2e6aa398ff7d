package core

import (
	"testing"

	"chainmail/engine/protocol"
)

// The key was deleted. a and b have collected its tombstone, and c has missed the Purge. The former
// replica e has the state from before the delete. d joins, and loses c before it has fetched the tombstone.
func TestDeletedKeyStaysDeletedIfItsTombstoneIsNotFetched(t *testing.T) {
	key := protocol.Key{Type: "t", Name: "k"}
	state, tombstone := metaOfB(5, 1), metaOfB(5, 2)
	s := newScene(5, func(id string) *contents {
		switch id {
		case "c":
			return &contents{Copies: []protocol.StoredCopy{{Key: key, Meta: tombstone}}}
		case "e":
			return &contents{Copies: []protocol.StoredCopy{stored(key, state)}}
		}
		return nil
	})
	s.cores["a"].copies.raiseCollected(epochAbove(tombstone))
	s.cores["b"].copies.raiseCollected(epochAbove(tombstone))
	const stepEnds = 4000 * ms
	offers := 0
	s.drop = func(m protocol.Message) bool {
		onlyNames(m)
		switch m.Body.Kind() {
		case protocol.KindFetch:
			s.dead["c"] = true
		case protocol.KindRangesDiffed:
			return m.From == "b" && !s.dead["c"] // so that d asks c
		case protocol.KindOffer:
			if m.From == "e" && m.To == "d" && s.now >= stepEnds {
				offers++
				return false
			}
			return true
		}
		return false
	}
	replicas := map[string]int{"": 3}
	s.run(stepEnds+5000*ms, map[protocol.Time]*protocol.Placement{
		0:         s.placement(1, 7, 6, protocol.Switch, "abc", "abd", "", replicas),
		2000 * ms: s.placement(2, 7, 6, protocol.Switch, "abc", "abd", "c", replicas),
		stepEnds:  s.placement(3, 8, 0, protocol.Stable, "abd", "abd", "c", replicas),
	})
	if !s.dead["c"] || offers == 0 {
		t.Fatalf("got a fetch from c: %t, and %d offers of the old state; want both", s.dead["c"], offers)
	}
	if got := s.cores["d"].copies.peek(key); got.summary.HasState {
		t.Errorf("got the deleted state %s on d, want none", got.stamp)
	}
}

// The state that a source has listed may arrive without the promise of that source.
func TestListedPromiseIsStoredWithTheState(t *testing.T) {
	for name, arrive := range map[string]func(*solo){
		"from another source": func(s *solo) {
			e := whole(s.key, metaOfB(5, 2))
			s.receiver.mergeCopy(&s.receiver.step, "b", &e)
		},
		"as a delta of its owner": func(s *solo) {
			s.hear("b", &protocol.Accept{Op: 1, Key: s.key, Prev: metaOfB(5, 1).Stamp, Stamp: metaOfB(5, 2).Stamp})
		},
	} {
		s := joinerSolo(t)
		s.hold(stored(s.key, metaOfB(5, 1)))
		listed := metaOfB(9, 2)
		s.receiver.mergeCopy(&s.receiver.step, "a", &protocol.SentCopy{Key: s.key, Meta: listed})
		s.receiver.mergeCopy(&s.receiver.step, "c", &protocol.SentCopy{Key: s.key, Meta: metaOfB(7, 2)})
		arrive(s)
		if got := s.meta(); got != listed {
			t.Errorf("%s: got %v, want %v", name, got, listed)
		}
	}
}
