package core

import (
	"testing"

	"chainmail/engine/protocol"
)

// limitLink makes the messages to a member wait in one queue, of which bytesPerTick pass in each tick. It uses s.each.
func (s *scene) limitLink(to string, bytesPerTick func() int) {
	type queued struct {
		protocol.Message
		since protocol.Time
	}
	var link []queued
	passed := 0 // of the first message
	s.drop = func(m protocol.Message) bool {
		if m.To == to {
			link = append(link, queued{m, s.now})
		}
		return m.To == to
	}
	s.each = func() {
		for passed += bytesPerTick(); len(link) > 0; link = link[1:] {
			m := link[0]
			if passed < protocol.PageDataOf(m.Body) {
				return
			}
			passed -= protocol.PageDataOf(m.Body)
			m.Delay = max(s.now-m.since-20*ms, 0)
			s.step(to, s.now, &Recv{m.Message})
		}
		passed = 0
	}
}

// An answer that takes longer than stallTimeout must still count, and must close the window. Otherwise
// each repeat waits behind it, and is late too.
func TestBulkCopyEndsOnALinkThatHasBecomeSlow(t *testing.T) {
	for name, held := range map[string]*contents{"small copies": largeCopies(1000, 2<<10), "large copies": largeCopies(3, 700<<10)} {
		s := newScene(2, func(id string) *contents { return map[string]*contents{"a": held}[id] })
		b := s.cores["b"]
		s.limitLink("b", func() int {
			if b.receiver.step.bulk.progress.bytes < 300<<10 {
				return 1 << 20
			}
			return 1 << 10 // the share of one shard of 3.3 Mbit/s
		})
		s.run(120_000*ms, map[protocol.Time]*protocol.Placement{0: s.placement(1, 6, 6, protocol.Copy, "a", "ab", "", map[string]int{"": 2})})
		if got := b.receiver.taken; got != uint64(len(held.Copies)) {
			t.Errorf("%s: got %d copies and %d dropped answers, want %d and none", name, got, b.receiver.droppedAnswers, len(held.Copies))
		}
	}
}
