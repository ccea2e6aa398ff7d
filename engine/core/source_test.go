package core

import (
	"fmt"
	"reflect"
	"strconv"
	"testing"

	"chainmail/ring"
)

// joinOfB returns a placement in which member b copies all keys of member a.
func joinOfB(rate int64) *Placement {
	members := []ring.Member{{ID: "a", Weight: 1}, {ID: "b", Weight: 1}}
	return &Placement{Revision: 2, Version: 2, StepBegan: 2, StageBegan: 2, Stage: Copy,
		Rate: rate, Base: members[:1], Next: members, Target: members,
		Members: []MemberInfo{{ID: "a", Incarnation: 1}, {ID: "b", Incarnation: 1}},
		Ring:    ring.Params{Hash: ring.HashV1, VNodes: 4}, Replicas: map[string]int{"": 2}}
}

// TestPagesTravelOnce lets a member join while some keys are written. The pages of all other keys must
// travel only once, and the rate must hold for the written ones.
func TestPagesTravelOnce(t *testing.T) {
	const keys, writtenEvery = 10_000, 10
	join := joinOfB(1 << 20)
	a, b := newSingle(Config{Self: "a", Incarnation: 1}, 0, nil), newSingle(Config{Self: "b", Incarnation: 1}, 0, nil)
	write := func(every, size int, seq uint64) {
		for i := 0; i < keys; i += every {
			s, at, data := a.copies.slot(Key{"t", strconv.Itoa(i)}), Stamp{Epoch{1, 1, "a"}, seq}, fmt.Appendf(nil, "%*d", size, i)
			a.copies.install(s, Epoch{1, 1 + uint64(i%2), "a"}, at, []Page{{"v", at, PageSum("v", data), data}})
		}
	}
	write(1, 100, 1)
	step := func(c *Core, now Time, in Input, out []Effect) []Effect {
		more := c.Step(now, in, nil)
		c.storage().apply(more)
		return append(out, more...)
	}
	out := step(b, 0, &PlacementChanged{Placement: join}, step(a, 0, &PlacementChanged{Placement: join}, nil))
	pages := 0
	for now := Time(0); !b.receiver.step.copied && now < 600_000*ms; now += 10 * ms {
		for out = step(b, now, &Tick{}, out); len(out) > 0; out = out[1:] {
			x, ok := out[0].(*Send)
			if !ok {
				continue
			}
			if f, ok := x.Msg.Body.(*Fetched); ok {
				pages += len(f.Entries)
				if left := b.receiver.credit.bytes; left < -2*pullBytes {
					t.Fatalf("the receiver fetches although it is %.0f bytes ahead of its rate", -left)
				}
			}
			if p, ok := x.Msg.Body.(*Pulled); ok {
				for _, e := range p.Entries {
					pages += len(e.Pages)
				}
				if p.Done && !b.receiver.step.sources["a"].gave {
					write(writtenEvery, 64<<10, 2)
				}
			}
			out = step(map[string]*Core{"a": a, "b": b}[x.Msg.To], now, (*Recv)(x), out)
		}
	}
	if maximum := keys + keys/writtenEvery; pages > maximum {
		t.Errorf("%d pages were sent, want at most %d", pages, maximum)
	}
	if !reflect.DeepEqual(a.Snapshot(), b.Snapshot()) {
		t.Error("the copies of the two members differ")
	}
}

// A copy that the receiver has already is not sent again because its promise has changed. A key
// without a quorum gets new promises all the time.
func TestPromiseBringsNoPages(t *testing.T) {
	for _, size := range []int{100, 1 << 20} {
		a := newSingle(Config{Self: "a", Incarnation: 1}, 0, nil)
		a.Step(0, &PlacementChanged{Placement: joinOfB(0)}, nil)
		s, at, data := a.copies.slot(Key{"t", "k"}), Stamp{Epoch{1, 1, "a"}, 1}, make([]byte, size)
		a.copies.install(s, at.Epoch, at, []Page{{"v", at, PageSum("v", data), data}})
		var first, second Pulled
		a.source.pullRange("b", &Pull{Mode: PullCopy}, &first)
		held := []Digest{{lastToken, a.copies.hashCopy(&Entry{Position: Position{At: uint64(s.token)}, Meta: s.meta()})}}
		a.copies.promise(s, Epoch{2, 2, "a"})
		a.source.pullRange("b", &Pull{Mode: PullCopy, Digests: held}, &second)
		if len(first.Entries) != 1 || !first.Entries[0].Has {
			t.Errorf("%d bytes: the first pass lacks the pages", size)
		}
		if len(second.Entries) != 1 || second.Entries[0].Meta != s.meta() || second.Entries[0].Has {
			t.Errorf("%d bytes: the second pass must have the new promise, and no pages", size)
		}
	}
}
