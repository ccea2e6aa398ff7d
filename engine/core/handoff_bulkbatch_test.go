package core

import (
	"slices"
	"testing"

	"chainmail/engine/protocol"
	"chainmail/ring"
)

// TestJoinerWritesBatchesInTokenOrder replaces two members by e, whose ranges come from several sources and
// steps. Its batches must be large, bounded and in token order.
func TestJoinerWritesBatchesInTokenOrder(t *testing.T) {
	const keys, size, batchBytes = 2000, 2 << 10, 512 << 10
	held := largeCopies(keys, size)
	s := newScene(5, func(id string) *contents {
		return map[string]*contents{"a": held, "b": held, "c": held, "d": held}[id]
	})
	s.step("e", 0, &SetLimits{protocol.Limits{CacheBytes: batchBytes}})
	var tokens []ring.Token
	var lengths []int
	s.on = func(id string, x Effect) {
		if p, ok := x.(*Persist); ok && id == "e" && len(p.Puts) > 0 && p.Puts[0].IsBulk {
			lengths = append(lengths, len(p.Puts))
			for _, put := range p.Puts {
				tokens = append(tokens, put.Key.Token())
			}
		}
	}
	v := s.placement(1, 6, 6, protocol.Copy, "abcd", "abcde", "", map[string]int{"": 3})
	v.Target = v.Next[2:]
	s.run(100*ms, map[protocol.Time]*protocol.Placement{0: v})
	if len(tokens) != keys || !slices.IsSorted(tokens) {
		t.Fatalf("got %d keys in bulk (in order: %t), want %d in order", len(tokens), slices.IsSorted(tokens), keys)
	}
	if len(lengths) > 2*keys*size/batchBytes || slices.Max(lengths)*size > batchBytes+pullBytes {
		t.Errorf("got batches of %v keys, want about %d each", lengths, batchBytes/size)
	}
}

// TestBulkBatchPrecedesDependentEffects checks that nothing overtakes a batch that may rely on it.
func TestBulkBatchPrecedesDependentEffects(t *testing.T) {
	for name, act := range map[string]func(*env){
		"a write":            func(e *env) { e.put(protocol.Put{Seq: 2}) },
		"a placement":        func(e *env) { e.putPlacement(&protocol.Placement{}) },
		"a report":           func(e *env) { e.emit(&Report{}) },
		"an acknowledgement": func(e *env) { e.emit(&Send{Msg: protocol.Message{Body: &protocol.Offered{}}}) },
	} {
		e := newSingle(Config{Self: "a", Durable: true}, 0, nil).env
		e.batch.add(protocol.Put{Seq: 1})
		act(e)
		if p, ok := e.out[0].(*Persist); !ok || len(p.Puts) == 0 || p.Puts[0].Seq != 1 {
			t.Errorf("%s: got %+v first, want the batch", name, e.out[0])
		}
	}
}

// Otherwise each of these would end a batch, and the batches would be small.
func TestMessagesThatClaimNothingLeaveTheBulkBatchOpen(t *testing.T) {
	for _, b := range []protocol.Body{&protocol.CopyRanges{}, &protocol.LossCheck{}, &protocol.Ask{}} {
		c := newSingle(Config{Self: "a", Durable: true}, 0, nil)
		c.env.batch.add(protocol.Put{Seq: 1})
		if c.cluster.send("b", b); len(c.env.batch.puts) == 0 {
			t.Errorf("%T: got the batch emitted, want it to stay open", b)
		}
	}
}
