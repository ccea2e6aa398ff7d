package core

import (
	"slices"
	"testing"

	"chainmail/engine/protocol"
)

const pinnedType = "p"

// pinnedSolo returns member d, whose key is pinned to it, on its way from the ring base to abcd.
func pinnedSolo(t *testing.T, stage protocol.Stage, base string) *solo {
	s := newSolo(t, "d")
	s.key = protocol.Key{Type: pinnedType, Name: "k@d"}
	s.env.cfg.Types = map[string]protocol.TypeConfig{pinnedType: {Queries: []string{"get"}}}
	v := s.next(stage, base, "abcd")
	v.Replicas[pinnedType] = Pinned
	s.adopt(v)
	s.pass(20 * ms)
	s.effects = nil
	return s
}

func TestPinnedKeyWaitsForItsGate(t *testing.T) {
	s := pinnedSolo(t, protocol.Stable, "abcd")
	s.ask("set")
	s.pass(2000 * ms)
	if got := take[*Report](s); len(got) != 1 || got[0].What != protocol.ReportPinned {
		t.Errorf("got the reports %v, want one of a pinned key", got)
	}
	if got := take[*protocol.Execute](s); len(got) > 0 {
		t.Fatal("the handler has run before the gate was open")
	}
	if got := s.OpenPinned([]string{pinnedType}); !slices.Equal(got, []string{pinnedType}) {
		t.Errorf("got the types in use %q, want that of the key", got)
	}
	s.pass(100 * ms)
	s.step(writeOf(last[*protocol.Execute](s)))
	if got := last[*Reply](s).Result; got.Code != protocol.CodeOK {
		t.Errorf("got %+v, want success", got)
	}
}

func TestPinnedKeyIsNotStoredAfterItsGateHasClosed(t *testing.T) {
	s := pinnedSolo(t, protocol.Stable, "abcd")
	s.OpenPinned([]string{pinnedType})
	s.ask("set")
	slowHandler := last[*protocol.Execute](s)
	s.pass(pinUseTTL)
	if got := s.OpenPinned(nil); len(got) > 0 {
		t.Errorf("got the types in use %q, want none", got)
	}
	s.step(writeOf(slowHandler))
	s.pass(100 * ms)
	if got := take[*Reply](s); len(got) > 0 || !s.meta().Stamp.IsZero() {
		t.Errorf("got %d answers and the copy %v, want none", len(got), s.meta())
	}
}

func TestPinnedTypeIsInUseUntilTheStoreHasItsKeys(t *testing.T) {
	s := pinnedSolo(t, protocol.Stable, "abcd")
	s.OpenPinned([]string{pinnedType})
	s.write()
	s.pass(pinUseTTL)
	s.hold(stored(s.key, metaOfB(6, 1))) // no step has passed it to the store
	if got := s.OpenPinned(nil); !slices.Equal(got, []string{pinnedType}) {
		t.Errorf("got the types in use %q, want that of the key", got)
	}
}

func TestJoiningMemberRunsOnlyQueriesOfPinnedKeys(t *testing.T) {
	for method, want := range map[string]int{"get": 1, "set": 0} {
		s := pinnedSolo(t, protocol.Copy, "abc")
		s.OpenPinned([]string{pinnedType})
		s.ask(method)
		s.pass(100 * ms)
		if got := take[*protocol.Execute](s); len(got) != want {
			t.Errorf("%s has run %d times, want %d", method, len(got), want)
		}
	}
}
