package core

import (
	"fmt"
	"reflect"
	"slices"
	"testing"

	"chainmail/engine/protocol"
)

// TestSentPagesStay checks that later writes do not change what a member has already sent, stored
// or committed. Messages, the store and the member's own copy share memory with the activation. The
// state is small or large, because only large ones are changed in place.
func TestSentPagesStay(t *testing.T) {
	for _, pages := range []int{3, protocol.MaxBlockPages + 40} {
		s := newScene(3, func(string) *contents { return nil })
		first := s.placement(1, 1, 0, protocol.Stable, "abc", "abc", "", map[string]int{"": 3})
		key := keyOn(t, first, "a", "b", "c")
		var given, were []any // pointers to what was given away, and what they pointed to then
		keep := func(x, was any) { given, were = append(given, x), append(were, was) }
		s.on = func(id string, x Effect) {
			switch x := x.(type) {
			case *Send:
				if b, ok := x.Msg.Body.(*protocol.Accept); ok {
					was := *b
					was.Pages, was.Removed = slices.Clone(b.Pages), slices.Clone(b.Removed)
					keep(b, &was)
				}
			case *Persist:
				for i := range x.Puts {
					was := x.Puts[i]
					was.Pages = slices.Clone(was.Pages)
					keep(&x.Puts[i], &was)
				}
			case *protocol.Execute:
				done := &protocol.Executed{Activation: x.Activation, Seq: x.Seq}
				if x.Method == "fill" {
					for i := range pages {
						done.Changes = append(done.Changes, protocol.Change{Name: fmt.Sprintf("p%03d", i)})
					}
				} else {
					done.Changes = []protocol.Change{{Name: "p001", Data: []byte(x.Method)},
						{Name: "p002", Delete: true}, {Name: "p" + x.Method}}
				}
				s.step(id, s.now, done)
			}
		}
		s.run(100*ms, map[protocol.Time]*protocol.Placement{0: first})
		calls := uint64(0)
		write := func(method string) {
			calls++
			s.step("a", s.now, &Call{ID: calls, Request: protocol.Request{Key: key, Method: method}, Deadline: s.now + 5000*ms})
			for _, id := range s.ids {
				stamp, ps := s.cores[id].State(key)
				for _, p := range ps {
					if stamp.Less(p.Stamp) {
						t.Fatalf("after %q, the copy of %s with %d pages is of %s, but has page %s of %s",
							method, id, len(ps), stamp, p.Name, p.Stamp)
					}
				}
			}
		}
		deliver := func() {
			for len(s.queue) > 0 {
				m := s.queue[0]
				s.queue = s.queue[1:]
				s.step(m.To, s.now, &Recv{m})
			}
		}
		write("fill")
		deliver()
		before, old := s.cores["a"].State(key)
		write("1") // in flight while the others run
		write("2")
		// As if a's own copy had not taken the commit yet. It takes it when it is sent again.
		own := s.cores["a"].copies.cached(key)
		own.stamp, own.pages = before, protocol.NewPages(old)
		second := s.placement(2, 2, 0, protocol.Stable, "abc", "abc", "", map[string]int{"": 3})
		second.Members[2].Incarnation = 9 // so the quorum counts again, and the commit gets another number
		sent := len(given)
		s.step("a", s.now, &PlacementChanged{Placement: second})
		if sent == len(given) {
			t.Fatal("the commit in flight was not sent again")
		}
		write("3")
		s.step("b", s.now, &PlacementChanged{Placement: second})
		deliver()
		write("4")
		deliver()
		stamp, ps := s.cores["a"].State(key)
		if other, same := s.cores["b"].State(key); stamp != other || !reflect.DeepEqual(ps, same) || stamp.Seq != 5 {
			t.Errorf("a holds %s with %v, b holds %s with %v; want write 5 at both", stamp, ps, other, same)
		}
		for i := range given {
			if !reflect.DeepEqual(given[i], were[i]) {
				t.Errorf("with %d pages, %T was changed after it was given away: %v, now %v", pages, given[i], were[i], given[i])
			}
		}
	}
}

// TestChangesInOrder checks that the last change of a page counts, and that a delete removes the
// pages that the same message has written before.
func TestChangesInOrder(t *testing.T) {
	put := func(name, data string) protocol.Change { return protocol.Change{Name: name, Data: []byte(data)} }
	for _, x := range []struct {
		changes []protocol.Change
		want    string
	}{
		{[]protocol.Change{put("b", "1"), put("a", "1"), put("b", "2")}, "a=1 b=2 old=0 "},
		{[]protocol.Change{put("b", "1"), {Name: "b", Delete: true}, put("a", "1")}, "a=1 old=0 "},
		{[]protocol.Change{{Name: "old", Delete: true}, put("old", "1")}, "old=1 "},
		{[]protocol.Change{put("b", "1"), {Delete: true}, put("a", "1")}, "a=1 "},
	} {
		a, got := &activation{pages: protocol.NewPages([]protocol.Page{{Name: "old", Data: []byte("0")}}), work: &work{}}, ""
		a.change(x.changes)
		for p := range a.pages.Each() {
			got += p.Name + "=" + string(p.Data) + " "
		}
		if got != x.want {
			t.Errorf("after %v the pages are %q, want %q", x.changes, got, x.want)
		}
	}
}
