package kinds

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"chainmail/engine/core"
)

// watchedKeys are keys whose changes go to a feed.
type watchedKeys struct {
	t     *testing.T
	feed  *watchedKey
	keys  map[string]*watchedKey
	late  [][]byte // messages to the feed that come again
	bytes int      // largest size of the feed
}

var feedOfAll = []core.Watched{{ID: 7, Type: "t"}}

func newWatchedKeys(t *testing.T, names ...string) *watchedKeys {
	w := &watchedKeys{t: t, feed: &watchedKey{pages: map[string]core.Page{}}, keys: map[string]*watchedKey{}}
	for _, name := range names {
		w.keys[name] = &watchedKey{pages: map[string]core.Page{}}
	}
	return w
}

func (w *watchedKeys) ask(method string, body []byte) *core.Executed {
	x := w.feed.run(func(e *core.Execute) *core.Executed {
		e.Feeds, e.Method, e.Body = feedOfAll, method, body
		return RunFeed(e)
	})
	w.bytes = max(w.bytes, w.feed.history())
	return x
}

func (w *watchedKeys) changes(key string, body []byte) []byte {
	return w.keys[key].run(func(e *core.Execute) *core.Executed {
		e.Feeds, e.Method, e.Body = feedOfAll, core.OutboxMethod, body
		x, _ := RunOutbox(e)
		return x
	}).Body
}

func (w *watchedKeys) write(key string, changes ...core.Change) {
	due := false
	k := w.keys[key]
	k.run(func(e *core.Execute) *core.Executed {
		e.Feeds = feedOfAll
		x := &core.Executed{Changes: changes}
		due = Record(e, x)
		return x
	})
	k.remember()
	if due {
		w.ask(FeedDue, AppendDue(nil, key))
	}
}

// work does the next tasks. Messages are repeated and come late.
func (w *watchedKeys) work(r *rand.Rand) (did int) {
	tasks, err := ParseTasks(w.ask(FeedWork, nil).Body)
	if err != nil {
		w.t.Fatal(err)
	}
	for _, task := range tasks {
		body := AppendDone(nil, &task, w.changes(task.Key, task.Message(feedOfAll[0].ID)))
		w.late = append(w.late, body)
		if r.IntN(4) > 0 {
			w.ask(FeedDone, body)
		}
		if r.IntN(4) == 0 {
			w.ask(FeedDone, w.late[r.IntN(len(w.late))])
		}
	}
	return len(tasks)
}

// begin returns a Follower that has read all keys, the stamps of their states, and the events.
func (w *watchedKeys) begin(r *rand.Rand) (*Follower, map[string]core.Stamp, []Change) {
	f := NewFollower("", w.end())
	var all []Change
	read := map[string]core.Stamp{}
	for name := range w.keys {
		answer := w.changes(name, AppendRead(nil, feedOfAll[0].ID))
		if len(answer) == 0 {
			w.t.Fatalf("%s does not answer", name)
		}
		state, err := ParseState(answer)
		if err != nil {
			w.t.Fatal(err)
		}
		read[name] = state.Stamp
		all = append(all, f.Read(name, state)...)
	}
	for _, name := range slices.Sorted(maps.Keys(read)) {
		for len(w.changes(name, AppendAwait(nil, feedOfAll[0].ID, read[name]))) == 0 {
			w.work(r)
		}
	}
	return f, read, append(all, f.AllRead(w.end())...)
}

func (w *watchedKeys) end() core.Stamp {
	at, err := ParsePosition(w.ask(FeedTail, nil).Body)
	if err != nil {
		w.t.Fatal(err)
	}
	return at
}

// TestFeed lets watchers follow keys that are written and deleted all the time. They must see each
// change of each key once and in order, however often messages are repeated.
func TestFeed(t *testing.T) {
	r := rand.New(rand.NewPCG(3, 4))
	for range 12 {
		w := newWatchedKeys(t, "a", "b", "c", "d")
		var f *Follower
		read, seen, token := map[string]core.Stamp{}, map[string]int{}, ""
		check := func(all []Change) {
			for _, c := range all {
				if token = c.Token; c.Key == "" {
					continue
				}
				k := w.keys[c.Key]
				i := k.after(c.Stamp) - 1
				if want := k.states[i]; len(c.State) != len(want) ||
					!maps.EqualFunc(want, c.State, func(a string, b []byte) bool { return a == string(b) }) {
					t.Fatalf("%s of %s has the state %q, not %q", c.Stamp, c.Key, c.State, want)
				}
				if c.Stamp != read[c.Key] {
					if i != seen[c.Key] {
						t.Fatalf("change %d of %s was seen after %d changes", i, c.Key, seen[c.Key])
					}
					seen[c.Key]++
				}
			}
		}
		follow := func() int {
			x := w.ask(core.WatchMethod, f.Next())
			all, err := f.Follow(x.Body)
			if err != nil || x.AppCode != 0 {
				t.Fatal(x.Text, err)
			}
			check(all)
			return len(x.Body)
		}
		for i := range 400 {
			switch n := r.IntN(10); {
			case n < 5:
				key := string(rune('a' + r.IntN(4)))
				if _, ok := w.keys[key].pages["w"]; ok && r.IntN(8) == 0 {
					w.write(key, core.Change{Delete: true})
				} else {
					w.write(key, core.Change{Name: string(rune('p' + r.IntN(3))), Data: make([]byte, r.IntN(100))},
						core.Change{Name: "w", Data: fmt.Append(nil, i)})
				}
			case n < 8:
				w.work(r)
			case f == nil:
				if r.IntN(20) == 0 {
					var all []Change
					f, read, all = w.begin(r)
					for name, stamp := range read {
						seen[name] = w.keys[name].after(stamp)
					}
					check(all)
				}
			default:
				if token != "" && r.IntN(5) == 0 {
					at, _ := ParseToken(token)
					f = Resume("", at)
				}
				follow()
			}
		}
		if f == nil {
			continue
		}
		for w.work(r)+follow() > 0 {
		}
		for name, k := range w.keys {
			if seen[name] != len(k.states) {
				t.Errorf("%d of %d changes of %s were seen", seen[name], len(k.states), name)
			}
			if _, due := k.pages[core.OutboxPage]; due {
				t.Errorf("%s is due", name)
			}
		}
	}
}

// A key changes while a collector brings the answer that it has no changes.
func TestFeedTaskStays(t *testing.T) {
	w := newWatchedKeys(t, "a")
	w.ask(FeedDue, AppendDue(nil, "a"))
	tasks, _ := ParseTasks(w.ask(FeedWork, nil).Body)
	nothing := w.changes("a", tasks[0].Message(feedOfAll[0].ID))
	w.write("a", core.Change{Name: "p"})
	w.ask(FeedDone, AppendDone(nil, &tasks[0], nothing))
	if w.ask(FeedWork, nil).Waits {
		t.Error("the feed has no task for the change")
	}
}

// The states of a busy key fill their room before a collector comes. The watcher still gets an event
// for each change.
func TestFeedTakesChangesWithoutStates(t *testing.T) {
	const writes = 2500
	r := rand.New(rand.NewPCG(1, 2))
	w := newWatchedKeys(t, "a")
	f := Resume("", w.end())
	for range writes {
		w.write("a", core.Change{Name: "p", Data: make([]byte, 1<<10)})
	}
	for w.work(r) > 0 {
	}
	for seen := 0; seen < writes; {
		x := w.ask(core.WatchMethod, f.Next())
		all, err := f.Follow(x.Body)
		if err != nil || len(x.Body) == 0 {
			t.Fatalf("after %d changes: %s %v", seen, x.Text, err)
		}
		seen += len(all)
	}
}
