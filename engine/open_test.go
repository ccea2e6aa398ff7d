package engine

import (
	"math"
	"math/rand/v2"
	"testing"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
)

// TestCallsAreAnsweredOnce begins, answers and expires calls at random. Each call must get exactly one
// answer, and it must be its own. Answers also come late.
func TestCallsAreAnsweredOnce(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 2))
	c := &calls{open: map[uint64]openCall{}}
	var ids []uint64
	open := map[uint64]protocol.Time{}
	for now := range protocol.Time(20_000) {
		switch x := r.IntN(100); {
		case x < 50 || len(ids) == 0:
			var id uint64
			var n int
			until := now + protocol.Time(r.IntN(4096))
			id, n = c.begin(openCall{until: until, in: new(core.Call), reply: func(got protocol.Result) {
				_, is := open[id]
				if expired := got.Code != protocol.CodeOK; !is || !expired && got.Version != id || expired &&
					protocol.Time(got.Version) <= until {
					t.Fatalf("call %x, which is open (%t) until %d, has got %+v", id, is, until, got)
				}
				delete(open, id)
			}})
			open[id], ids = until, append(ids, id)
			if id == 0 || n != len(open) {
				t.Fatalf("call %x is one of %d, want one of %d", id, n, len(open))
			}
		case x < 55:
			ids = append(ids, c.nextID())
		case x < 99:
			id := ids[max(0, len(ids)-1-r.IntN(50)-r.IntN(2)*512)]
			c.answer(id, protocol.Result{Version: id})
			if _, is := open[id]; is {
				t.Fatalf("call %x has not got its answer", id)
			}
		default:
			for _, x := range c.takeExpired(now) {
				x.end(protocol.Result{Code: protocol.CodeUnknownOutcome, Version: uint64(now)})
			}
			for id, until := range open {
				if until < now {
					t.Fatalf("call %x was open until %d, and still is at %d", id, until, now)
				}
			}
		}
	}
	c.end(protocol.Result{Code: protocol.CodeUnknownOutcome, Version: math.MaxInt64})
	if id, _ := c.begin(openCall{}); id != 0 || len(open) > 0 {
		t.Errorf("after the end, %d calls are open, and a new one gets the id %x", len(open), id)
	}
}
