package core

import (
	"testing"

	"chainmail/engine/protocol"
)

// d has old copies of all keys, in buckets that each of its new ranges cuts. It is throttled, so the
// search takes many ticks. Nobody answers, so it cannot hand an orphan over.
func TestOnlyLeftoversAreDiscardedAndBeforeAnyPull(t *testing.T) {
	have := manyCopies(200)
	for i := range 100 {
		have.Copies[i].Key.Type = "narrow"
	}
	s := newScene(5, func(id string) *contents { return map[string]*contents{"d": have}[id] })
	d := s.cores["d"]
	d.env.cfg.Sizes.BucketBits = 1
	s.step("d", 0, &Throttle{On: true})
	s.drop = func(protocol.Message) bool { return true }
	isLeftover := func(k protocol.Key) bool {
		p := d.cluster.placeKey(k.Token(), k)
		return p.staysHere && !p.inBase
	}
	pulls := 0
	s.on = func(id string, x Effect) {
		if send, ok := x.(*Send); !ok || id != "d" || send.Msg.Body.Kind() != protocol.KindCopyRanges {
			return
		}
		pulls++
		for _, c := range have.Copies {
			if got := d.copies.peek(c.Key).hasCopy(); got == isLeftover(c.Key) {
				t.Fatalf("at a pull: got a copy of %s: %t, want %t", c.Key, got, !got)
			}
		}
	}
	copying := s.placement(1, 6, 6, protocol.Copy, "abcde", "abde", "", map[string]int{"": 3, "narrow": 2})
	s.run(2000*ms, map[protocol.Time]*protocol.Placement{0: copying})
	if pulls == 0 || d.count() == len(have.Copies) {
		t.Errorf("got %d pulls and %d copies, want pulls after some copies were discarded", pulls, d.count())
	}
}
