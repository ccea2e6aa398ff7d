package whole

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"chainmail"
	"chainmail/coordinator"
	"chainmail/engine/kinds"
	"chainmail/rpc"
)

const (
	// answerIn is how long a call may take while no fault has an effect. A planned restart may
	// delay calls by the same time.
	answerIn = 200 * time.Millisecond

	// How long a fault may delay calls, as docs/guarantees.md promises. A call may take answerIn
	// after that.

	diedIn   = 300 * time.Millisecond  // a process died, so that its port refuses connections
	silentIn = 1500 * time.Millisecond // a member does not answer, or cannot be reached over one link
	hangsIn  = 3 * time.Second         // a disk hangs
	backIn   = 300 * time.Millisecond  // a lost member gets its keys back

	// learnIn is how long a member may use an old placement if the leader of the log cannot reach
	// it. Other members tell it the new one. While a link is broken, a call that a handler makes
	// gets the same extra time, because two members can take each other for the owner of a key for
	// a while (seed 59).
	learnIn = 700 * time.Millisecond
	// maxTrips is how often a call may cross a slow link. The call goes to the owner, from there
	// to the replicas, and back. Before that the owner may have to learn a placement and to
	// activate the key.
	maxTrips = 8
	// connectIn is how long members may take to connect over a repaired link. They pause for up to
	// 2 s between two attempts.
	connectIn = 2200 * time.Millisecond
)

// disturb notes that a fault may delay calls for the time d from now on. The caller holds mu.
func (w *world) disturb(d time.Duration) {
	if end := time.Now().Add(d); end.After(w.settled) {
		w.settled = end
	}
}

// judge checks a call against the promise of progress: where a key's replicas have a connected
// majority, calls succeed within a bound. If a fault could delay the call, the bound counts from
// the end of that delay.
func (w *world) judge(m *member, typ, key string, began time.Time, l limit, err error) {
	took := time.Since(began)
	_, placed := w.versions()
	w.mu.Lock()
	settled, bound := w.settled, w.bound(l, placed != l.placed)
	lacked, since := w.lacked[path{m.id, typ, key}]
	w.mu.Unlock()
	due := began
	if settled.After(began) {
		due = settled
	}
	late := time.Since(due) > bound
	ended := l.given <= bound || l.cut > 0 && l.cut <= bound || l.inner && took <= innerCallTimeout+bound // the call's own time was too short
	switch {
	case err == nil && !late, answered(err), refused(err), ended, l.free != "":
		return
	case since && !lacked.Before(began): // it may have waited until the fault ended
		return
	case !late && settled.After(began): // the member that had the call may have been lost
		return
	}
	if why := w.excuse(m, typ, key); why != "" {
		return
	}
	kind := "progress"
	if l.given == century && took >= waitTimeout {
		kind = "century"
	}
	w.found.add(kind, "a call from %s to %s/%s failed or was slow, although a connected majority of its replicas runs, and no fault had an effect since %s: it took %s of %s: %v",
		m.id, typ, key, time.Since(settled).Truncate(time.Millisecond), took, l.given, err)
}

// noteLostMajorities notes which keys have no connected majority now that a fault has begun. A call that is
// under way may wait until the fault ends.
func (w *world) noteLostMajorities() {
	w.mu.Lock()
	all := slices.Clone(w.members)
	w.mu.Unlock()
	for _, m := range all {
		for i := range w.script.Keys {
			for _, p := range []path{{m.id, kinds.KV, fmt.Sprint("k", i)}, {m.id, ledgerType, fmt.Sprint("l", i)}, {m.id, ledgerType, fmt.Sprint("v", i)}} {
				if w.excuse(m, p.typ, p.key) != "" {
					w.mu.Lock()
					w.lacked[p] = time.Now()
					w.mu.Unlock()
				}
			}
		}
	}
}

// probe reads every key from every member, right after a fault began or ended.
func (w *world) probe() {
	var wg sync.WaitGroup
	for _, m := range w.running() {
		for _, r := range w.values {
			wg.Go(func() {
				began, l := time.Now(), limit{given: usual, free: w.excuse(m, kinds.KV, r.key)}
				l.placed, _ = w.versions()
				l.sent = w.load.begin(0, kinds.KV+"/"+r.key)
				_, _, err := m.node.KV().Get(context.Background(), r.key)
				w.load.end(l.sent, began.Add(usual), err)
				w.judge(m, kinds.KV, r.key, began, l, err)
			})
		}
	}
	wg.Wait()
}

func answered(err error) bool {
	return errors.Is(err, errNo) || errors.Is(err, rpc.ErrNotFound) || errors.Is(err, rpc.ErrStampMismatch)
}

// refused reports whether an error comes from a limit or from an invalid call. Other checks judge
// such errors.
func refused(err error) bool {
	return errors.Is(err, rpc.ErrRejected) || errors.Is(err, rpc.ErrOverloaded)
}

// excuse returns why a call may fail now, or "" if it must succeed.
func (w *world) excuse(m *member, typ, key string) string {
	n := w.newest()
	if n == nil {
		return "no member runs"
	}
	loc, err := n.Admin().Locate(typ, key)
	if err != nil {
		return "there is no placement"
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	switch x := w.members[w.number(m.id)]; {
	case !x.serves():
		return "the caller's member is down, starts or stops"
	case !w.majority(m.id, loc.Replicas) || !w.majority(m.id, loc.Next):
		return "the replicas have no connected majority"
	case w.needsNarrowLink(m.id, loc.Owner, loc.Replicas) || w.needsNarrowLink(m.id, loc.Owner, loc.Next):
		return "the owner is behind a link that is too narrow"
	}
	return ""
}

// needsNarrowLink reports whether a call reaches the owner, or the owner a majority of the
// replicas, only over a narrow link. Heartbeats pass such a link, so the key keeps its owner.
func (w *world) needsNarrowLink(from, owner string, replicas []string) bool {
	narrow := func(id string) bool { return w.links.tooSlow(link{owner, id}) || w.links.tooSlow(link{id, owner}) }
	if narrow(from) {
		return true
	}
	return slices.ContainsFunc(replicas, narrow) && !w.majority(owner, replicas)
}

// serves reports whether a member has been ready since it was started, is not about to stop, and
// has a disk that works.
func (m *member) serves() bool { return m.up && m.ready && !m.leaves && !m.sick }

// bound returns how long a call may take while no fault is new. news means that some members had to
// learn a placement. The caller holds mu.
func (w *world) bound(l limit, fresh bool) time.Duration {
	d := answerIn
	if w.script.Timers { // handlers sleep for timerJob
		d += time.Duration(w.load.waited(l.sent)+1) * timerJob
	}
	if _, broken := w.links.anyBroken(); broken && (fresh || l.inner) {
		d += learnIn
	}
	var slowest time.Duration
	for _, s := range w.links.slow {
		slowest = max(slowest, s)
	}
	return d + maxTrips*slowest
}

// majority reports whether more than half of a set of members run, reach each other, and have
// working links from and to one more member.
func (w *world) majority(from string, set []string) bool {
	return len(set) > 0 && w.clique(nil, from, set, len(set)/2+1)
}

func (w *world) clique(have []string, from string, rest []string, need int) bool {
	if need == 0 {
		return true
	}
	for i, id := range rest {
		fits := w.linked(from, id) && !slices.ContainsFunc(have, func(o string) bool { return !w.linked(o, id) })
		if fits && w.clique(append(slices.Clip(have), id), from, rest[i+1:], need-1) {
			return true
		}
	}
	return false
}

// linked reports whether two members run, with disks that work, and reach each other.
func (w *world) linked(a, b string) bool {
	x, y := w.members[w.number(a)], w.members[w.number(b)]
	return x.serves() && y.serves() && (a == b || w.links.works(link{a, b}) && w.links.works(link{b, a}))
}

// number returns the index of a member in w.members.
func (w *world) number(id string) int {
	return slices.IndexFunc(w.members, func(m *member) bool { return m.id == id })
}

// versions returns the oldest and the newest placement version that running members use.
func (w *world) versions() (oldest, newest uint64) {
	for i, m := range w.running() {
		v := coordinator.Of(m.node).Placement().Version
		if i == 0 || v < oldest {
			oldest = v
		}
		newest = max(newest, v)
	}
	return oldest, newest
}

// newest returns the running member with the newest placement, or nil if none runs.
func (w *world) newest() (best *chainmail.Node) {
	for _, m := range w.running() {
		if best == nil || coordinator.Of(m.node).Placement().Revision > coordinator.Of(best).Placement().Revision {
			best = m.node
		}
	}
	return best
}
