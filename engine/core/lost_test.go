package core

import (
	"testing"

	"chainmail/engine/protocol"
)

// TestOnlyTheNamedAreGivenUp has an operator give up the data of one member. Another member is also
// away, but its data was acknowledged and nobody has given it up. So a refilling member must still
// wait for it.
func TestOnlyTheNamedAreGivenUp(t *testing.T) {
	key := protocol.Key{Type: "t", Name: "k"}
	e := protocol.Epoch{Version: 5, Number: 1, Member: "a"}
	s := newScene(3, func(id string) *contents {
		if id != "a" {
			return nil
		}
		return &contents{Copies: []protocol.StoredCopy{stored(key,
			protocol.CopyMeta{Promised: e, Stamp: protocol.Stamp{Epoch: e, Seq: 1}})}}
	})
	s.dead["b"] = true
	r := map[string]int{"": 3}
	placement := func(revision uint64, down bool) *protocol.Placement {
		v := s.placement(revision, 7, 0, protocol.Stable, "abc", "abc", "b", r)
		v.Lost = 7
		v.Members[0].Down, v.Members[0].Marked = down, revision
		v.Members[1].Refilling, v.Members[1].GivenUp = true, true
		v.Members[2].Refilling = true
		return v
	}
	done := protocol.Time(0)
	s.on = func(id string, x Effect) {
		if r, ok := x.(*Report); ok && id == "c" && r.What == protocol.ReportRefilled && done == 0 {
			done = s.now
		}
	}
	s.drop = func(m protocol.Message) bool { return s.now < 2000*ms && (m.From == "a" || m.To == "a") }
	s.run(5000*ms, map[protocol.Time]*protocol.Placement{0: placement(1, true), 2000 * ms: placement(2, false)})
	if done < 2000*ms {
		t.Errorf("c has filled at %v (0: never) without a, which is there from 2 s on", done)
	}
	if x := s.cores["c"].Explain(key); x.Copy.Stamp != (protocol.Stamp{Epoch: e, Seq: 1}) {
		t.Errorf("c holds %s", x.Copy.Stamp)
	}
}
