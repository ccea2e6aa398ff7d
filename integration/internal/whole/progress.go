package whole

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"chainmail"
	"chainmail/coordinator"
	"chainmail/internal/actors/kinds"
	"chainmail/rpc"
)

const (
	// maxLatency is how long a call may take while no fault has an effect. A planned restart may
	// delay calls by the same time.
	maxLatency = 200 * time.Millisecond

	// These are the times by which a fault may delay calls, as docs/concepts/guarantees.md promises. A call
	// may take maxLatency after that.

	crashDelay    = 300 * time.Millisecond  // a process died, so that its port refuses connections
	silenceDelay  = 1500 * time.Millisecond // a member does not answer, or cannot be reached over one link
	diskHangDelay = 3 * time.Second         // a disk hangs
	failbackDelay = 300 * time.Millisecond  // a lost member gets its keys back

	// placementDelay is how long a member may use an old placement if the Raft leader cannot reach
	// it. Other members tell it the new one. While a link is broken, a call that a handler makes
	// gets the same extra time, because two members can take each other for the owner of a key for
	// a while (seed 59).
	placementDelay = 700 * time.Millisecond
	// maxTrips is how often a call may cross a slow link. The call goes to the owner, from there
	// to the replicas, and back. Before that the owner may have to learn a placement and to
	// activate the key.
	maxTrips = 8
	// linkWindowBytes is how much a connection of chainmailtest has in flight.
	linkWindowBytes = 256 << 10
	// dialTrips is how often the handshakes of a call may cross a slow link, within dialWindow of a
	// fault. Members dial on demand, and a call needs up to four connections of two round trips each.
	dialTrips  = 16
	dialWindow = 5 * time.Second
	// reconnectDelay is how long members may take to connect over a repaired link. They pause for up to
	// 2 s between two attempts.
	reconnectDelay = 2200 * time.Millisecond
)

// allowDelay notes that a fault may delay calls for the time d from now on. The caller holds mu.
func (w *world) allowDelay(d time.Duration) {
	if end := time.Now().Add(d); end.After(w.delaysEnd) {
		w.delaysEnd = end
		w.limitModel.expectRepairs(end)
	}
}

// checkProgress checks a call against the progress guarantee: if a key's replicas have a connected
// majority, calls succeed within a bound. If a fault could delay the call, the bound counts from
// the end of that delay.
func (w *world) checkProgress(m *member, typ, key string, began time.Time, l expectation, err error) {
	took := time.Since(began)
	_, placed := w.versions()
	w.mu.Lock()
	settled, bound := w.delaysEnd, w.latencyBound(l, placed != l.oldestVersion)
	lost := !w.majorityLostAt[path{m.id, typ, key}].Before(began)
	w.mu.Unlock()
	due := began
	if settled.After(began) {
		due = settled
	}
	late := time.Since(due) > bound
	// A call may fail if its own deadline is within the bound.
	ended := l.timeout <= bound || l.cancelAfter > 0 && l.cancelAfter <= bound || l.nested && took <= innerCallTimeout+bound
	switch {
	case err == nil && !late, answered(err), refused(err), ended, l.mayFail != "":
		return
	case w.limitModel.isUnpredictable(), !late && w.limitRefusedRetry(typ, l, err):
		return
	case lost: // it may have waited until the fault ended
		return
	case !late && settled.After(began): // the member that had the call may have been lost
		return
	}
	if w.reasonToFail(m, typ, key) != "" {
		return
	}
	kind := "progress"
	if l.timeout == century && took >= waitTimeout {
		kind = "century"
	}
	w.found.add(kind, "a call from %s to %s/%s failed or was slow, although a connected majority of its replicas runs, "+
		"and no fault had an effect since %s: it took %s of %s: %v",
		m.id, typ, key, time.Since(settled).Truncate(time.Millisecond), took, l.timeout, err)
}

// noteLostMajorities notes which keys have no connected majority now that a fault has begun. A call that is
// under way may wait until the fault ends.
func (w *world) noteLostMajorities() {
	w.mu.Lock()
	var paths []path
	for _, m := range w.members {
		for i := range w.script.Keys {
			paths = append(paths, path{m.id, kinds.KV, fmt.Sprint("k", i)},
				path{m.id, ledgerType, fmt.Sprint("l", i)}, path{m.id, ledgerType, fmt.Sprint("v", i)})
		}
	}
	all := slices.Clone(w.members)
	w.mu.Unlock()
	for _, p := range paths {
		if m := all[slices.IndexFunc(all, func(m *member) bool { return m.id == p.from })]; w.reasonToFail(m, p.typ, p.key) != "" {
			w.mu.Lock()
			w.majorityLostAt[p] = time.Now()
			w.mu.Unlock()
		}
	}
}

// probe reads every key from every member, right after a fault began or ended.
func (w *world) probe() {
	w.mu.Lock()
	close(w.probed)
	w.probed = make(chan struct{})
	w.mu.Unlock()
	var wg sync.WaitGroup
	for _, m := range w.running() {
		for _, r := range w.registers {
			wg.Go(func() {
				began, l := time.Now(), expectation{timeout: defaultTimeout, mayFail: w.reasonToFail(m, kinds.KV, r.key)}
				l.oldestVersion, _ = w.versions()
				l.sent = w.limitModel.begin(m.node, 0, kinds.KV+"/"+r.key)
				_, _, err := m.node.KV().Get(context.Background(), r.key)
				w.limitModel.end(l.sent, began.Add(defaultTimeout), err)
				w.checkProgress(m, kinds.KV, r.key, began, l, err)
			})
		}
	}
	wg.Wait()
}

// nextProbe returns a channel that is closed when a fault next begins or ends.
func (w *world) nextProbe() <-chan struct{} {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.probed
}

// answered reports whether an error is a regular answer of the actor.
func answered(err error) bool {
	return errors.Is(err, errRefused) || errors.Is(err, rpc.ErrNotFound) || errors.Is(err, rpc.ErrStampMismatch) ||
		errors.Is(err, rpc.ErrDuplicate)
}

// refused reports whether an error comes from a limit or from an invalid call. checkLimits covers
// such errors.
func refused(err error) bool {
	return errors.Is(err, rpc.ErrRejected) || errors.Is(err, rpc.ErrOverloaded) && !isDiskFull(err)
}

// diskFullText tells a full disk from the other reasons for rpc.ErrOverloaded.
const diskFullText = "is almost full"

// isDiskFull reports whether a call was refused because of a full disk. That is allowed only where
// the call might fail if that member were dead.
func isDiskFull(err error) bool {
	return errors.Is(err, rpc.ErrOverloaded) && strings.Contains(err.Error(), diskFullText)
}

// isBacklogged reports whether a call was refused because it had spent half of its time behind other
// messages of its key.
func isBacklogged(err error) bool {
	return errors.Is(err, rpc.ErrOverloaded) && strings.Contains(err.Error(), "before their deadlines")
}

// isPlacementBacklog reports whether a call was refused because too much waits for a member's next placement.
func isPlacementBacklog(err error) bool {
	return errors.Is(err, rpc.ErrOverloaded) && strings.Contains(err.Error(), "waiting for placement")
}

// isRefusedRetry reports whether a limit has refused the automatic retry of a call. The error's
// class is then ErrUnknownOutcome, because the first attempt may have taken effect.
func isRefusedRetry(err error) bool {
	return errors.Is(err, rpc.ErrUnknownOutcome) && strings.Contains(err.Error(), string(rpc.ErrOverloaded))
}

// limitRefusedRetry reports whether a limit has rightly refused the automatic retry of a call.
func (w *world) limitRefusedRetry(typ string, l expectation, err error) bool {
	return isRefusedRetry(err) && l.sent != nil && w.limitModel.full(typ, l.sent)
}

// reasonToFail returns why a call may fail now, or "" if it must succeed.
func (w *world) reasonToFail(m *member, typ, key string) string {
	n := w.newest()
	if n == nil {
		return "no member runs"
	}
	loc, err := n.Admin().Locate(typ, key)
	if err != nil {
		return "there is no placement"
	}
	isFirstSingle := len(loc.Replicas) == 1 && !coordinator.Of(n).Placement().Single
	w.mu.Lock()
	defer w.mu.Unlock()
	_, isAnyLinkBroken := w.links.anyBroken()
	switch x := w.members[w.indexOf(m.id)]; {
	case !x.serves():
		return "the caller's member is down, starts or stops"
	case !w.majority(m.id, loc.Replicas) || !w.majority(m.id, loc.Next):
		return "the replicas have no connected majority"
	case !w.clique(nil, m.id, w.fillable(loc.Next, loc.Replicas), len(loc.Next)/2+1):
		return "the majority of the next replicas needs a receiver that reaches no read quorum"
	case w.needsSlowLink(m.id, loc.Owner, loc.Replicas) || w.needsSlowLink(m.id, loc.Owner, loc.Next):
		return "the owner is behind a link that is too slow"
	case isFirstSingle && isAnyLinkBroken:
		return "the first key with one replica waits for Raft"
	}
	return ""
}

// fillable returns those of a key's next replicas that have its copy, or can pull it. Nobody relays a pull, so a
// receiver needs its own links to a majority of the present replicas (seed 18067).
func (w *world) fillable(next, present []string) []string {
	return slices.DeleteFunc(slices.Clone(next), func(id string) bool { return !slices.Contains(present, id) && !w.majority(id, present) })
}

// needsSlowLink reports whether a call reaches the owner, or the owner a majority of the replicas,
// only over a link with too little bandwidth. Heartbeats pass such a link, so the key keeps its
// owner.
func (w *world) needsSlowLink(from, owner string, replicas []string) bool {
	tooSlow := func(id string) bool { return w.links.tooSlow(link{owner, id}) || w.links.tooSlow(link{id, owner}) }
	if tooSlow(from) {
		return true
	}
	return slices.ContainsFunc(replicas, tooSlow) && !w.majority(owner, replicas)
}

// hasFaultyDisk reports whether the disk of a member hangs or fails now.
func (w *world) hasFaultyDisk(m *member) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.members[w.indexOf(m.id)].diskFaulty
}

// serves reports whether a member has been ready since it was started, is not about to stop, and
// has a disk that works.
func (m *member) serves() bool { return m.up && m.ready && !m.stopping && !m.diskFaulty && !m.diskFull }

// latencyBound returns how long a call may take once the faults so far may no longer delay it.
// newPlacement means that some members had to learn a placement during the call. The caller holds
// mu.
func (w *world) latencyBound(l expectation, newPlacement bool) time.Duration {
	d := maxLatency
	if w.script.Timers { // handlers sleep for timerJob
		d += time.Duration(w.limitModel.waited(l.sent)+1) * timerJob
	}
	if _, broken := w.links.anyBroken(); broken && (newPlacement || l.nested) {
		d += placementDelay
	}
	var slowest time.Duration
	for _, s := range w.links.slow {
		slowest = max(slowest, s)
	}
	if time.Since(w.delaysEnd) < dialWindow {
		d += dialTrips * slowest
	}
	if w.script.hasTinyMemory() {
		// The cache cannot keep a large state, so each caller's turn writes all of it back, a window for each round trip.
		d += time.Duration(w.script.Callers*2*(w.script.Type.Body/linkWindowBytes)) * slowest
	}
	return d + maxTrips*slowest
}

// majority reports whether more than half of a set of members serve, and are connected to each
// other and to the member from.
func (w *world) majority(from string, set []string) bool {
	return len(set) > 0 && w.clique(nil, from, set, len(set)/2+1)
}

// clique reports whether have can be extended by need members of rest, all connected to each other.
func (w *world) clique(have []string, from string, rest []string, need int) bool {
	if need == 0 {
		return true
	}
	for i, id := range rest {
		fits := w.connected(from, id) && !slices.ContainsFunc(have, func(o string) bool { return !w.connected(o, id) })
		if fits && w.clique(append(slices.Clip(have), id), from, rest[i+1:], need-1) {
			return true
		}
	}
	return false
}

// connected reports whether two members run, with disks that work, and reach each other.
func (w *world) connected(a, b string) bool {
	x, y := w.members[w.indexOf(a)], w.members[w.indexOf(b)]
	return x.serves() && y.serves() && (a == b || w.links.bothWork(a, b) && w.admits(x, b) && w.admits(y, a))
}

// admits reports whether m accepts the connections of another member. It refuses one that has joined since
// m was cut off from all members that it knows, because nobody whom it trusts can tell it so (seed 7018).
func (w *world) admits(m *member, id string) bool {
	placement := coordinator.Of(m.node).Placement()
	return slices.ContainsFunc(w.members, func(o *member) bool {
		_, isKnown := placement.Member(o.id)
		return isKnown && (o.id == id || o != m && o.up && w.links.bothWork(m.id, o.id))
	})
}

// indexOf returns the index of a member in w.members.
func (w *world) indexOf(id string) int {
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
