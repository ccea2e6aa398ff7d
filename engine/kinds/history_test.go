package kinds

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"

	"chainmail/engine/core"
	"chainmail/internal/testenv"
)

// watchedKey is a key with all the states that it had.
type watchedKey struct {
	pages  map[string]core.Page
	stamp  core.Stamp
	stamps []core.Stamp
	states []map[string]string // after the write with the same index in stamps
}

func (k *watchedKey) run(f func(e *core.Execute) *core.Executed) *core.Executed {
	next := core.Stamp{Epoch: core.Epoch{Version: 1, Number: 1, Member: "m"}, Seq: k.stamp.Seq + 1}
	x := f(&core.Execute{Request: core.Request{Key: core.Key{Type: "t", Name: "k"}}, State: pagesOf(k.pages), Stamp: k.stamp, Next: next})
	if len(x.Changes) == 0 {
		return x
	}
	k.stamp = next
	for _, ch := range x.Changes {
		switch {
		case ch.Name == "":
			maps.DeleteFunc(k.pages, func(name string, _ core.Page) bool { return !core.IsAuxiliaryPage(name) })
		case ch.Delete:
			delete(k.pages, ch.Name)
		default:
			k.pages[ch.Name] = core.Page{Name: ch.Name, Data: ch.Data, Stamp: next}
		}
	}
	return x
}

func (k *watchedKey) write(changes ...core.Change) {
	k.run(func(e *core.Execute) *core.Executed {
		x := &core.Executed{Changes: changes}
		Record(e, x)
		return x
	})
	k.remember()
}

// remember notes the present state.
func (k *watchedKey) remember() {
	state := map[string]string{}
	for name, p := range k.pages {
		if IsWatchedPage(name) {
			state[name] = string(p.Data)
		}
	}
	k.stamps, k.states = append(k.stamps, k.stamp), append(k.states, state)
}

func (k *watchedKey) watch(from core.Stamp, have bool) ([]Event, *core.Executed) {
	x := k.run(func(e *core.Execute) *core.Executed {
		e.Method, e.Body = core.WatchMethod, AppendWatch(nil, from, have)
		return RunWatch(e)
	})
	events, err := ParseEvents(x.Body)
	if err != nil {
		panic(err)
	}
	return events, x
}

// history returns the size of the pages of the key's history.
func (k *watchedKey) history() (bytes int) {
	for name, p := range k.pages {
		if core.IsAuxiliaryPage(name) {
			bytes += core.PageSize(name, p.Data)
		}
	}
	return bytes
}

// TestHistory lets watchers come back after any number of writes. They must see each write with the
// state that it left, or be told that the history is compacted.
func TestHistory(t *testing.T) {
	testenv.SkipIfRace(t)
	testenv.SkipIfShort(t)
	r := rand.New(rand.NewPCG(1, 2))
	gone, resumed := 0, 0
	for range 12 {
		k := &watchedKey{pages: map[string]core.Page{}}
		for range r.IntN(3) {
			k.write(core.Change{Name: "a", Data: []byte("before")})
		}
		events, _ := k.watch(core.Stamp{}, false)
		at, state := events[0].Stamp, events[0].Pages
		maximum := []int{10, 100, 3000, 1 << 20}[r.IntN(4)]
		for round := range 15 {
			writes := r.IntN(min(2*maxHistoryChanges, 40<<20/maximum))
			if round > 0 {
				writes /= 1 + r.IntN(100)
			}
			for range writes {
				change := core.Change{Name: string(rune('a' + r.IntN(4))), Data: make([]byte, r.IntN(maximum))}
				if r.IntN(5) == 0 {
					change = core.Change{Name: []string{"", "a", "b"}[r.IntN(3)], Delete: true}
				}
				k.write(change, core.Change{Name: "w", Data: fmt.Append(nil, k.stamp.Seq)})
			}
			if n := k.history(); n > core.MaxHistoryBytes {
				t.Fatalf("the history has %d bytes; at most %d are allowed", n, core.MaxHistoryBytes)
			}
			if r.IntN(2) == 0 { // another process continues
				state = nil
			}
			events, x := k.watch(at, state != nil)
			if x.AppCode == core.AppCompacted {
				gone++
				events, _ = k.watch(core.Stamp{}, false)
				at, state = events[0].Stamp, events[0].Pages
				continue
			}
			if x.AppCode != 0 || x.Waits != (len(events) == 0) {
				t.Fatalf("%d %s, %d events, waits %v", x.AppCode, x.Text, len(events), x.Waits)
			}
			for _, e := range events {
				if e.Whole {
					state = map[string][]byte{}
				}
				maps.Copy(state, e.Pages)
				maps.DeleteFunc(state, func(_ string, data []byte) bool { return data == nil })
				i := k.after(at)
				if i == len(k.stamps) || e.Stamp != k.stamps[i] {
					t.Fatalf("%s follows %s", e.Stamp, at)
				}
				if len(state) != len(k.states[i]) ||
					!maps.EqualFunc(k.states[i], state, func(a string, b []byte) bool { return a == string(b) }) {
					t.Fatalf("%s has another state", e.Stamp)
				}
				at = e.Stamp
				resumed++
			}
		}
	}
	if gone == 0 || resumed == 0 {
		t.Errorf("%d watchers were told that the history is compacted, and %d events were seen", gone, resumed)
	}
}

// after returns the index of the first write after a stamp.
func (k *watchedKey) after(at core.Stamp) int {
	i := len(k.stamps)
	for i > 0 && at.Less(k.stamps[i-1]) {
		i--
	}
	return i
}

// TestHistoryEnds checks that a key that nobody watches any more does not keep a history.
func TestHistoryEnds(t *testing.T) {
	k := &watchedKey{pages: map[string]core.Page{}}
	k.watch(core.Stamp{}, false)
	for range maxHistoryChanges {
		k.write(core.Change{Name: "a"})
	}
	if k.history() == 0 {
		t.Error("the history has ended, and a watcher could continue from it")
	}
	k.write(core.Change{Name: "a"})
	if n := k.history(); n != 0 {
		t.Errorf("the history still has %d bytes", n)
	}
}

// A watcher that is one change behind never loses the past, even if that change replaces all others.
func TestHistoryAfterLargeChange(t *testing.T) {
	testenv.SkipIfShort(t)
	for writes := range 20 {
		for _, isNew := range []bool{false, true} {
			k := &watchedKey{pages: map[string]core.Page{}}
			k.write(core.Change{Name: "large", Data: make([]byte, changeBytes-100)})
			events, _ := k.watch(core.Stamp{}, false)
			for range writes {
				if k.write(core.Change{Name: "small", Data: make([]byte, 2000)}); isNew {
					events[0].Stamp = core.Stamp{}
				}
				events, _ = k.watch(events[0].Stamp, false)
			}
			k.write(core.Change{Name: "large"})
			if events, x := k.watch(events[0].Stamp, false); len(events) != 1 {
				t.Errorf("after %d small changes: %d events, %s", writes, len(events), x.Text)
			}
		}
	}
}

// TestWatchFromStamp begins with a stamp that some answer had.
func TestWatchFromStamp(t *testing.T) {
	k := &watchedKey{pages: map[string]core.Page{}}
	k.write(core.Change{Name: "a", Data: []byte("1")})
	old := k.stamp
	k.write(core.Change{Name: "a", Data: []byte("2")})
	if _, x := k.watch(old, false); x.AppCode != core.AppCompacted {
		t.Errorf("an older stamp has code %d", x.AppCode)
	}
	now := k.stamp
	if _, x := k.watch(now, false); !x.Waits {
		t.Errorf("the stamp of the present state has code %d", x.AppCode)
	}
	k.write(core.Change{Name: "a", Data: []byte("3")})
	if events, _ := k.watch(now, false); len(events) != 1 || string(events[0].Pages["a"]) != "3" {
		t.Errorf("events %v", events)
	}
	later := k.stamp
	later.Seq++
	if _, x := k.watch(later, false); x.AppCode != core.AppCompacted {
		t.Errorf("a stamp of the future has code %d", x.AppCode)
	}
}

func TestParseStamp(t *testing.T) {
	for _, s := range []core.Stamp{{}, {Epoch: core.Epoch{Version: 3, Number: 1 << 60, Member: "m@1.2"}, Seq: 7}} {
		if got, err := ParseStamp(s.String()); got != s || err != nil {
			t.Errorf("%s became %s, %v", s, got, err)
		}
	}
	for _, text := range []string{"", "1.2.3", "1.2@m", "1.2.3.4@m", "01.2.3@m", "-1.2.3@m", "x.2.3@m"} {
		if _, err := ParseStamp(text); !errors.As(err, new(*core.AppError)) {
			t.Errorf("%q: %v", text, err)
		}
	}
}
