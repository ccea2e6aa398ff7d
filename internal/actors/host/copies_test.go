package host_test

import (
	"math"
	"math/big"
	"testing"

	"google.golang.org/protobuf/types/known/structpb"
	"google.golang.org/protobuf/types/known/wrapperspb"

	"chainmail/actor"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/host"
)

// A container and its copy agree on their content, also on its length.
func TestCopyOfContainerHasNoStaleLength(t *testing.T) {
	type state struct {
		L, L2 actor.List[int]
		B     actor.Blob
	}
	pages := program(t, actor.CBOR, map[string]protocol.Page{}, func(s *state) { s.L.Append(1, 2, 3); s.B.Set([]byte("abc")) })
	var size int64
	pages = program(t, actor.CBOR, pages, func(s *state) {
		s.L.Len()
		s.L2 = s.L
		s.L.PopFront()

		s.B.Size()
		saved := s.B
		s.B.Set([]byte("abcdef"))
		s.B = saved
		size = s.B.Size()
	})
	program(t, actor.CBOR, pages, func(s *state) {
		for s.L2.Len() > 0 {
			if _, ok := s.L2.PopFront(); !ok {
				t.Errorf("the list has %d elements, but no first one", s.L2.Len())
				break
			}
		}
		if s.B.Size() != size {
			t.Errorf("the blob had %d bytes, and its pages have %d", size, s.B.Size())
		}
	})
}

// A new container does not know the codec of its state yet. It keeps values that CBOR would
// lose.
func TestNewContainerKeepsValuesOfOtherCodecs(t *testing.T) {
	type sums struct{ M actor.Map[string, *big.Int] }
	pages := program(t, actor.JSON, map[string]protocol.Page{}, func(s *sums) {
		s.M = actor.Map[string, *big.Int]{}
		s.M.Set("a", big.NewInt(5))
	})
	if got := string(pages["M/a"].Data); got != "5" {
		t.Errorf("5 is stored as %s", got)
	}
	type log struct{ L actor.List[*structpb.Value] }
	pages = program(t, actor.Protobuf, map[string]protocol.Page{}, func(s *log) {
		s.L = actor.List[*structpb.Value]{}
		s.L.Append(structpb.NewStringValue("x"))
	})
	program(t, actor.Protobuf, pages, func(s *log) {
		if v, _ := s.L.At(0); v.GetStringValue() != "x" {
			t.Errorf("x is read as %v", v)
		}
	})
}

// Protobuf encodes a zero message as no bytes, and a store returns them as nil. Such entries are
// moved with their container.
func TestEmptyEntriesAreMoved(t *testing.T) {
	type state struct {
		Now, Before actor.Map[string, *wrapperspb.Int64Value]
	}
	pages := map[string]protocol.Page{"Now/zero": {Data: nil}}
	pages = program(t, actor.Protobuf, pages, func(s *state) { s.Now, s.Before = s.Before, s.Now })
	if _, ok := pages["Before/zero"]; !ok {
		t.Errorf("the pages are %v", pages)
	}
}

// If the changes are taken again after a panic, a container that could not be
// attached must fail again. Otherwise the old content would be replaced by a part of the new one.
func TestContainerIsAttachedWholeOrNotAtAll(t *testing.T) {
	type state struct {
		M actor.Map[string, float64]
		L actor.List[float64]
		B actor.Blob
	}
	pages := program(t, actor.JSON, map[string]protocol.Page{}, func(s *state) { s.M.Set("a", 1); s.L.Append(1); s.B.Set([]byte("a")) })
	for name, replace := range map[string]func(*state){
		"map":  func(s *state) { s.M = actor.Map[string, float64]{}; s.M.Set("b", math.NaN()) },
		"list": func(s *state) { s.L = actor.List[float64]{}; s.L.Append(math.NaN()) },
		"blob": func(s *state) { s.B = actor.Blob{}; s.B.Truncate(101) },
	} {
		st, err := host.TypeOf(actor.NewType("typ", actor.Options[state]{Codec: actor.JSON})).Load(pagesOf(pages))
		if err != nil {
			t.Fatal(err)
		}
		st.Bound(100)
		replace(st.Value().(*state))
		for range 2 {
			func() {
				defer func() { _ = recover() }()
				changes, _ := st.Take()
				t.Errorf("%s: the changes are %v", name, changes)
			}()
		}
	}
}

// A struct that embeds a message has the methods of that message, but Protobuf would lose its other
// fields.
func TestNewContainerKeepsFieldsBesideAMessage(t *testing.T) {
	type entry struct {
		wrapperspb.StringValue
		Note string
	}
	type notes struct{ M actor.Map[string, *entry] }
	pages := program(t, actor.CBOR, map[string]protocol.Page{}, func(s *notes) {
		s.M = actor.Map[string, *entry]{}
		s.M.Set("a", &entry{Note: "x"})
	})
	program(t, actor.CBOR, pages, func(s *notes) {
		if v, _ := s.M.Get("a"); v.Note != "x" {
			t.Errorf("the note x is read as %q", v.Note)
		}
	})
}
