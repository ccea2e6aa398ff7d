package simtest

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/core"
	"chainmail/engine/kinds"
)

// feeds is the simulator's state for prefix watches: the watchers, and the notifications that
// members send to feeds.
type feeds struct {
	all   []*follower
	due   map[dueAt]bool // pending notifications; true: must be sent once more
	busy  map[dueAt]bool // processes with a call to a feed in flight; the key is not set
	bytes map[uint64]int // bytes delivered to each feed; inflated if changes were lost
}

// dueAt identifies a notification from one process to a feed, which says that a key has pending
// changes.
type dueAt struct {
	host string
	run  int
	feed uint64
	key  core.Key
}

// follow starts the prefix watchers, and the workers that move changes from keys to feeds. All of
// them call through random members. It also ends a random feed from time to time.
func (s *Sim) follow() {
	if s.o.Load.Follow == 0 {
		return
	}
	s.feeds.due, s.feeds.busy, s.feeds.bytes = map[dueAt]bool{}, map[dueAt]bool{}, map[uint64]int{}
	for range s.o.Load.Follow {
		f := &follower{s: s}
		s.feeds.all = append(s.feeds.all, f)
		s.after(s.between(0, s.o.Length/2), f.begin)
	}
	for range 2 + s.rand.IntN(5) {
		s.work("", nil)
	}
	s.every(s.o.Length, func() {
		if all := s.log.p.Watched; len(all) > 0 {
			s.log.propose(membership.Command{Watch: &membership.Watch{End: all[s.rand.IntN(len(all))].ID}}, nil)
		}
	})
}

// unannounced describes a prefix watcher that has not finished, or a feed that still exists after
// all of them have. It returns "" if there is neither.
func (s *Sim) unannounced() string {
	if f := s.following(); f != nil {
		return fmt.Sprintf("a watcher of %s/%s* goes on: %s", f.typ, f.prefix, s.due())
	}
	if all := s.log.p.Watched; len(all) > 0 {
		return fmt.Sprintf("%v are still watched", all)
	}
	return ""
}

// following returns a prefix watcher that has not finished, or nil.
func (s *Sim) following() *follower {
	for _, f := range s.feeds.all {
		if !f.done {
			return f
		}
	}
	return nil
}

// ask calls a key through random members until it gets a reply, and passes that to then. gone is
// true if the reply is an application error.
func (s *Sim) ask(k core.Key, method string, body []byte, then func(answer []byte, gone bool)) {
	again := func() { s.after(s.between(0, tickEvery), func() { s.ask(k, method, body, then) }) }
	h := s.anyUp()
	if h == nil {
		again()
		return
	}
	s.invoke(h, &op{key: k, method: method, body: body, then: func(r core.Result) {
		switch {
		case r.Code == core.CodeOK:
			then(r.Body, false)
		case r.Code == core.CodeApp:
			then(nil, true)
		default:
			again()
		}
	}}, s.o.Load.Limit)
}

// announce notifies the given feeds that key k, which this member owns, has pending changes. If a
// notification is already in flight, it is marked to be sent once more.
func (h *host) announce(k core.Key, all []core.Watched) {
	for _, w := range all {
		at := dueAt{h.id, h.run, w.ID, k}
		if _, telling := h.s.feeds.due[at]; telling {
			h.s.feeds.due[at] = true
			continue
		}
		h.s.feeds.due[at] = false
		h.s.after(h.s.between(0, 5*time.Millisecond), func() { h.tell(at, w) })
	}
}

// hasFeed reports whether the newest placement has the watch with the given ID.
func (l *oracle) hasFeed(id uint64) bool {
	return slices.ContainsFunc(l.p.Watched, func(w membership.Watched) bool { return w.ID == id })
}

func (h *host) tell(at dueAt, w core.Watched) {
	s := h.s
	if h.run != at.run || !h.up() || !s.log.hasFeed(w.ID) {
		delete(s.feeds.due, at)
		return
	}
	// As in production, a process makes one such call at a time. With one for each key, the feed could be
	// so overloaded that all calls time out, and are repeated forever.
	sender := dueAt{host: at.host, run: at.run, feed: at.feed}
	if s.feeds.busy[sender] {
		s.after(s.between(tickEvery, 5*tickEvery), func() { h.tell(at, w) })
		return
	}
	s.feeds.due[at], s.feeds.busy[sender] = false, true
	s.invoke(h, &op{key: w.Feed(), method: kinds.FeedDue, body: kinds.AppendDue(nil, at.key.Name), then: func(r core.Result) {
		delete(s.feeds.busy, sender)
		if r.Code == core.CodeOK && !s.feeds.due[at] {
			delete(s.feeds.due, at)
			return
		}
		s.after(tickEvery, func() { h.tell(at, w) })
	}}, s.o.Load.Limit)
}

// work is the loop of a feed worker. It fetches the next tasks from a feed and runs them. A task
// collects the pending changes of one key. of is the feed that the worker served before, or nil,
// and last is the name of its last task there.
func (s *Sim) work(last string, of *core.Watched) {
	all := s.log.p.Watched
	if len(all) > 0 && s.following() == nil {
		s.log.apply(membership.Command{Watch: &membership.Watch{End: all[0].ID}})
		all = nil
	}
	if len(all) == 0 {
		s.after(tickEvery, func() { s.work("", nil) })
		return
	}
	if of == nil || s.chance(0.3) { // in production, each feed has its own worker
		w := core.Watched(all[s.rand.IntN(len(all))])
		of, last = &w, ""
	}
	h := s.anyUp()
	if h == nil {
		s.after(tickEvery, func() { s.work("", nil) })
		return
	}
	s.invoke(h, &op{key: of.Feed(), method: kinds.FeedWork, body: []byte(last), then: func(r core.Result) {
		if r.Code != core.CodeOK {
			s.after(tickEvery, func() { s.work("", nil) })
			return
		}
		tasks, err := kinds.ParseTasks(r.Body)
		if err != nil {
			s.fail("%v", err)
		}
		if len(tasks) == 0 { // some other feed may have work
			s.work("", nil)
			return
		}
		s.bring(of, tasks, nil, func() { s.work(tasks[len(tasks)-1].Name, of) })
	}}, min(s.o.Load.Limit, time.Second))
}

// bring runs tasks: it reads the outbox of each task's key, accumulates the changes in body, and
// delivers them to the feed w. Finally it calls then.
func (s *Sim) bring(w *core.Watched, tasks []kinds.Task, body []byte, then func()) {
	h := s.anyUp()
	switch {
	case h == nil:
		s.after(tickEvery, func() { s.bring(w, tasks, body, then) })
		return
	case len(tasks) > 0 && len(body) < 1<<20:
		t := tasks[0]
		k := core.Key{Type: w.Type, Name: t.Key}
		s.invoke(h, &op{key: k, method: core.OutboxMethod, body: t.Message(w.ID), then: func(r core.Result) {
			if r.Code == core.CodeOK {
				body = kinds.AppendDone(body, &t, r.Body)
				if s.feeds.bytes[w.ID] += len(r.Body); len(r.Body) > 0 && r.Body[0] == 1 {
					s.feeds.bytes[w.ID] += core.MaxHistoryBytes
				}
			}
			s.bring(w, tasks[1:], body, then)
		}}, min(s.o.Load.Limit, 500*time.Millisecond))
		return
	case len(body) == 0:
		then()
		return
	}
	o := op{key: w.Feed(), method: kinds.FeedDone, body: body, then: func(core.Result) { then() }}
	if s.chance(0.1) { // also deliver a delayed duplicate
		twice := o
		twice.then = func(core.Result) {}
		s.after(s.between(0, time.Second), func() {
			if h := s.anyUp(); h != nil {
				s.invoke(h, &twice, s.o.Load.Limit)
			}
		})
	}
	s.invoke(h, &o, s.o.Load.Limit)
}

// follower is a simulated prefix watcher. It watches all keys of a type that begin with a prefix.
type follower struct {
	s      *Sim
	typ    string
	prefix string
	of     core.Watched
	began  uint64 // placement version at which the feed was created
	f      *kinds.Follower
	token  string
	seen   map[core.Key]*watched
	done   bool
}

func (f *follower) begin() {
	s := f.s
	if f.of.ID == 0 {
		f.typ = s.o.kindOf(s.rand.IntN(s.o.Load.Keys))
		f.prefix = [...]string{"", "k", "k1", "k2", "k3."}[s.rand.IntN(5)]
	}
	w, ok := s.log.p.FeedOf(f.typ, f.prefix)
	if !ok {
		s.log.propose(membership.Command{Watch: &membership.Watch{Type: f.typ, Prefix: f.prefix}}, nil)
		s.after(s.between(tickEvery, time.Second), f.begin)
		return
	}
	first := slices.IndexFunc(s.log.placements, func(p *core.Placement) bool { return slices.Contains(p.Watched, core.Watched(w)) })
	f.began = s.log.placements[first].Version
	f.of, f.seen, f.token = core.Watched(w), map[core.Key]*watched{}, ""
	f.atEnd(func(end core.Stamp) {
		f.f = kinds.NewFollower(f.prefix, end)
		f.list()
	})
}

// ask repeats a call until its reply is not empty. If the feed has ended, the watcher starts over.
func (f *follower) ask(k core.Key, method string, body []byte, then func(answer []byte)) {
	f.s.ask(k, method, body, func(answer []byte, gone bool) {
		switch {
		case gone:
			f.again()
		case len(answer) == 0:
			f.ask(k, method, body, then)
		default:
			then(answer)
		}
	})
}

// atEnd asks the feed for the position of its end.
func (f *follower) atEnd(then func(core.Stamp)) {
	f.ask(f.of.Feed(), kinds.FeedTail, nil, func(answer []byte) {
		end, err := kinds.ParsePosition(answer)
		if err != nil {
			f.s.fail("%v", err)
		}
		then(end)
	})
}

// again restarts the watcher from scratch, because its feed has ended or its resume token is too
// old.
func (f *follower) again() {
	f.s.reach("feed-gone")
	f.of = core.Watched{}
	f.s.after(f.s.between(0, time.Second), f.begin)
}

// list collects the names of all watched keys, and then reads them. It waits until each replica
// set has a read quorum of members whose placement includes the feed.
func (f *follower) list() {
	s := f.s
	if !s.log.hasFeed(f.of.ID) {
		f.again()
		return
	}
	answers := func(id string) bool {
		h := s.host(id)
		return h.up() && s.now >= h.awake && !s.log.lostCopies(id) && !slices.ContainsFunc(h.cores, func(c program) bool {
			p := c.Placement()
			return p == nil || !slices.Contains(p.Watched, f.of)
		})
	}
	for arc := range s.log.base.Ring.Arcs() {
		set := s.log.base.Replicas(arc.Hi, s.log.p.Count(f.typ))
		n := 0
		for _, id := range set {
			if answers(id) {
				n++
			}
		}
		if n < core.R(len(set)) {
			s.after(s.between(0, 200*time.Millisecond), f.list)
			return
		}
	}
	var names []string
	for _, h := range s.hosts {
		if !answers(h.id) {
			continue
		}
		for _, r := range h.snapshot() {
			if f.watches(r.Key) && hasState(r.Pages) {
				names = append(names, r.Key.Name)
			}
		}
	}
	for _, h := range s.checks.all() {
		if f.watches(h.key) {
			f.at(h.key).from = h.newest
		}
	}
	slices.Sort(names)
	f.read(slices.Compact(names))
}

// watches reports whether a key has the type and the prefix of this watcher.
func (f *follower) watches(k core.Key) bool {
	return k.Type == f.typ && strings.HasPrefix(k.Name, f.prefix)
}

// at returns the observed history of key k, creating it if necessary.
func (f *follower) at(k core.Key) *watched {
	w := f.seen[k]
	if w == nil {
		w = &watched{key: k, many: true, since: f.began}
		f.seen[k] = w
		f.s.checks.watched = append(f.s.checks.watched, w)
	}
	return w
}

// read reads the current state of each named key, and then starts to follow the feed.
func (f *follower) read(names []string) {
	if len(names) == 0 {
		f.atEnd(func(end core.Stamp) {
			f.sees(f.f.AllRead(end))
			f.next()
		})
		return
	}
	k := core.Key{Type: f.typ, Name: names[0]}
	f.ask(k, core.OutboxMethod, kinds.AppendRead(nil, f.of.ID), func(answer []byte) {
		state, err := kinds.ParseState(answer)
		if err != nil || len(state.Pages) > 0 && state.Stamp.Less(f.at(k).from) {
			f.s.fail("a new watcher reads %s of %s, of which %s was answered before: %v", state.Stamp, k, f.at(k).from, err)
		}
		f.at(k).from = higher(f.at(k).from, state.Stamp)
		if f.sees(f.f.Read(k.Name, state)); !state.Due {
			f.read(names[1:])
			return
		}
		f.ask(k, core.OutboxMethod, kinds.AppendAwait(nil, f.of.ID, state.Stamp), func([]byte) { f.read(names[1:]) })
	})
}

// next fetches and checks the next changes from the feed, and schedules itself again until the
// watcher is done.
func (f *follower) next() {
	s := f.s
	last := s.calm && s.now > s.healed.Add(loadAfterHeal) && s.due() == ""
	var before map[core.Key]core.Stamp
	if last { // a delayed retry of a write may still commit during this call
		before = f.newest()
	}
	if f.token != "" && s.chance(0.1) { // as if another process resumed from the token
		at, err := kinds.ParseToken(f.token)
		if err != nil {
			s.fail("%v", err)
		}
		f.f = kinds.Resume(f.prefix, at)
	}
	s.ask(f.of.Feed(), core.WatchMethod, f.f.Next(), func(answer []byte, gone bool) {
		if gone {
			if !s.o.Faults.Loss && s.log.hasFeed(f.of.ID) && s.feeds.bytes[f.of.ID] < core.MaxHistoryBytes/2 {
				s.fail("a watcher of %s/%s* was told that the history is compacted", f.typ, f.prefix)
			}
			f.again()
			return
		}
		all, err := f.f.Follow(answer)
		if err != nil {
			s.fail("%v", err)
		}
		f.sees(all)
		if last && len(answer) == 0 {
			f.done = true
			for _, h := range s.checks.all() { // map iteration order would be nondeterministic
				if stamp, ok := before[h.key]; ok {
					f.at(h.key).until = higher(f.at(h.key).until, stamp)
				}
			}
			return
		}
		s.after(s.between(0, 20*time.Millisecond), f.next)
	})
}

// newest returns the newest acknowledged stamp of each watched key.
func (f *follower) newest() map[core.Key]core.Stamp {
	all := map[core.Key]core.Stamp{}
	for _, h := range f.s.checks.all() {
		if f.watches(h.key) {
			all[h.key] = h.newest
		}
	}
	return all
}

// due describes why feeds may still receive changes: a notification, a client call or an outbox is
// pending. It returns "" if nothing is.
func (s *Sim) due() string {
	if n := len(s.feeds.due); n > 0 {
		return fmt.Sprintf("%d keys are due", n)
	}
	if s.clientCallsOpen() {
		return "callers go on"
	}
	for _, h := range s.hosts {
		for _, r := range h.disk.records {
			for _, p := range r.Pages {
				if p.Name == core.OutboxPage {
					return fmt.Sprintf("%s holds changes of %s that a feed lacks", h.id, r.Key)
				}
			}
		}
	}
	return ""
}

// sees records changes from the feed, and checks each against the key's previous event and the
// stored copies.
func (f *follower) sees(all []kinds.Change) {
	s := f.s
	for _, c := range all {
		if f.token = c.Token; c.Key == "" {
			continue
		}
		w := f.at(core.Key{Type: f.typ, Name: c.Key})
		is := seenEvent{c.Stamp, string(c.State[statePage])}
		if n := len(w.events); n > 0 && !s.o.Faults.Loss {
			s.reach("followed")
			was := w.events[n-1]
			if !was.stamp.Less(is.stamp) {
				s.fail("a watcher of %s/%s* saw %s of %s after %s", f.typ, f.prefix, is.stamp, w.key, was.stamp)
			}
			if !c.Lost && was.state != lostState && !follows(f.typ, was.state, is.state) {
				s.fail("a watcher of %s/%s* saw %s of %s with stamp %s, and then %s with %s",
					f.typ, f.prefix, ids(was.state), w.key, was.stamp, ids(is.state), is.stamp)
			}
		}
		if c.Lost {
			is.state = lostState
		} else if has, kept := s.checks.stamps[stampOf{w.key, is.stamp}]; kept && has.own != ownSum(c.State) && !s.o.Faults.Loss {
			s.fail("a watcher of %s/%s* saw %s of %s with stamp %s, which means %s",
				f.typ, f.prefix, ids(is.state), w.key, is.stamp, ids(string(has.state)))
		}
		w.events = append(w.events, is)
		w.until = is.stamp
	}
}

// lostState is the placeholder for the state of a change that the feed reported as lost.
const lostState = "lost"
