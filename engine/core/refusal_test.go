package core

import (
	"slices"
	"testing"

	"chainmail/engine/protocol"
)

// prepareTimes makes a write at the owner of a key, and returns the instants at which that sends new epochs.
// The replicas have promised a high epoch, and the owner too if ownerKnows is set. After each of the
// first contests Prepares, a rival overtakes the owner.
func prepareTimes(t *testing.T, ownerKnows bool, contests int) (times []protocol.Time) {
	key := protocol.Key{Type: "t", Name: "k"}
	s := newScene(3, func(string) *contents { return nil })
	p := s.placement(1, 5, 0, protocol.Stable, "abc", "abc", "", map[string]int{"": 3})
	s.step("a", 0, &PlacementChanged{Placement: p})
	owner := s.cores["a"].cluster.placeKey(key.Token(), key).owner

	high := protocol.Epoch{Version: 5, Number: protocol.EpochNumber(100, 1), Member: "z"}
	s = newScene(3, func(id string) *contents {
		if id == owner && !ownerKnows {
			return nil
		}
		return &contents{Copies: []protocol.StoredCopy{stored(key, protocol.CopyMeta{Promised: high})}}
	})
	var epochs []protocol.Epoch
	s.drop = func(m protocol.Message) bool {
		switch b := m.Body.(type) {
		case *protocol.Prepare:
			if !slices.Contains(epochs, b.Epoch) {
				epochs = append(epochs, b.Epoch)
				times = append(times, s.now)
			}
		case *protocol.Promise:
			if len(epochs) <= contests {
				b.Code = protocol.CodeRefused
			}
		}
		return false
	}
	hasRun := false
	s.on = func(_ string, x Effect) {
		_, isExecute := x.(*protocol.Execute)
		hasRun = hasRun || isExecute
	}
	s.each = func() {
		if s.now == 0 {
			s.step(owner, 0, &Call{ID: 1, Request: protocol.Request{Key: key, Method: "add"}, Deadline: 5000 * ms})
		}
	}
	s.run(2000*ms, map[protocol.Time]*protocol.Placement{0: p})
	if !hasRun {
		t.Fatalf("the write has not run after epochs at %v", times)
	}
	return times
}

func TestFirstEpochIsAboveOwnPromise(t *testing.T) {
	if got := prepareTimes(t, true, 0); len(got) != 1 {
		t.Errorf("got epochs at %v, want one", got)
	}
}

func TestFirstRefusalCostsNoPause(t *testing.T) {
	if got := prepareTimes(t, false, 0); !slices.Equal(got, []protocol.Time{0, 0}) {
		t.Errorf("got epochs at %v, want two at once", got)
	}
}

func TestContestedEpochsBackOff(t *testing.T) {
	got := prepareTimes(t, true, 4)
	if len(got) != 5 || len(slices.Compact(slices.Clone(got))) != 4 {
		t.Errorf("got epochs at %v, want two at once and three after pauses", got)
	}
}
