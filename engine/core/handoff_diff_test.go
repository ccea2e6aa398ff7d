package core

import (
	"testing"

	"chainmail/engine/protocol"
)

// d has three DiffRanges in flight to a. The first and the last are answered completely.
func TestSourceCountsOnlyBeforeItsFirstGap(t *testing.T) {
	for name, middle := range map[string]func(b *protocol.DiffRanges) *protocol.RangesDiffed{
		"lost": func(*protocol.DiffRanges) *protocol.RangesDiffed { return nil },
		"refused": func(b *protocol.DiffRanges) *protocol.RangesDiffed {
			return &protocol.RangesDiffed{PullID: b.PullID, Code: protocol.CodeStale}
		},
		"unlisted": func(b *protocol.DiffRanges) *protocol.RangesDiffed {
			return &protocol.RangesDiffed{PullID: b.PullID, Next: startOf(20), Unlisted: []int{0}}
		},
		"cut": func(b *protocol.DiffRanges) *protocol.RangesDiffed {
			return &protocol.RangesDiffed{PullID: b.PullID, Next: b.From}
		},
	} {
		s := joinerSolo(t)
		s.markDown("c") // so that the fill needs a
		f := &s.receiver.step
		s.finalAnswer(f, "a")
		src := f.sources["a"]
		src.diff = diffState{}
		s.effects = nil
		for _, r := range []protocol.KeyRange{{Last: 9}, {First: 10, Last: 19}, {First: 20, Last: lastToken}} {
			src.diff.addUnasked(unaskedRange{KeyRange: r})
			s.receiver.askSource(f, src)
		}
		s.step(&Again{}) // returns their effects
		pulls := takeTo[*protocol.DiffRanges](s, "a")
		s.hear("a", &protocol.RangesDiffed{PullID: pulls[0].PullID, Next: startOf(10)})
		s.hear("a", &protocol.RangesDiffed{PullID: pulls[2].PullID, Done: true})
		if answer := middle(pulls[1]); answer != nil {
			s.hear("a", answer)
		} else {
			s.pass(checkAge)
			s.answerLossChecks()
		}
		s.pass(2 * pullRetryDelay)
		if src.done || src.from != startOf(10) {
			t.Errorf("%s: got done %t at %v, want that a counts only before token 10", name, src.done, src.from)
		}
		again := takeTo[*protocol.DiffRanges](s, "a")
		if len(again) != 1 || again[0].From != startOf(10) {
			t.Fatalf("%s: got the further pulls %v, want one from token 10", name, again)
		}
		if s.hear("a", &protocol.RangesDiffed{PullID: again[0].PullID, Next: startOf(20)}); !src.done {
			t.Errorf("%s: got a at %v after the last answer, want it done", name, src.from)
		}
	}
}
