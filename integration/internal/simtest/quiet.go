package simtest

import (
	"fmt"
	"slices"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/kinds"
)

// awaitQuiet runs until the cluster has converged (see whyNotConverged), and fails the run if that takes
// longer than healLimit. If a change is still running by then, it also gets the time that the
// transfer rate limit requires. after names the preceding event, for the failure message.
func (s *Sim) awaitQuiet(after string) {
	began := s.now
	within := func(d time.Duration) bool {
		return s.until(s.now.Add(d), func() bool { return s.whyNotConverged() == "" })
	}
	if !within(healLimit) && (s.log.p.Running == nil || !within(s.copyTime())) && s.bad == nil {
		s.fail("not quiet %v after %s: %s", time.Duration(s.now-began).Round(time.Second), after, s.whyNotConverged())
	}
}

// whyNotConverged returns the first reason why the cluster has not converged, or "". Examples are an open
// call, a running change, a member that is still refilling, a pending handover, or a key whose
// copies differ or exist outside its replica set.
func (s *Sim) whyNotConverged() string {
	if s.now <= s.healed.Add(loadAfterHeal) {
		return "callers go on"
	}
	if n := len(s.calls); n > 0 {
		return fmt.Sprintf("%d calls are open", n)
	}
	if slices.ContainsFunc(s.watchers, func(w *watcher) bool { return !w.done }) {
		return "watchers go on"
	}
	p := &s.log.p
	if p.Running != nil {
		return fmt.Sprintf("change %s runs, %s, %v", p.Running.ID, p, membership.Waiting(p))
	}
	if s.dead != nil && p.Places(s.dead.id) {
		return s.dead.id + ", which is gone, is still on the ring"
	}
	if len(p.Kept) > 0 && s.dead == nil {
		return fmt.Sprintf("keys with one replica have not moved: %s", p)
	}
	for _, h := range s.hosts {
		if why := h.pendingWork(); why != "" {
			return why
		}
	}
	if why := s.checks.unequal(); why != "" {
		return why
	}
	return s.undelivered()
}

func (h *host) pendingWork() string {
	s := h.s
	if h == s.dead {
		return ""
	}
	if !h.up() {
		return h.id + " is down"
	}
	st, v := h.stats(), s.log.newest()
	if st.Revision != v.Revision {
		return fmt.Sprintf("%s is at revision %d of %d", h.id, st.Revision, v.Revision)
	}
	if m, _ := v.Member(h.id); m.Refilling || m.Down || m.Yields || !s.log.knows(h) {
		return fmt.Sprintf("%s is %+v", h.id, m)
	}
	// Older copies of keys with one replica wait for the dead member.
	if s.dead != nil && len(v.Kept) > 0 {
		st.HandingOver = 0
		st.Orphans = 0
		st.Swept = true
	}
	if st.Calls > 0 || st.Queued > 0 || st.QueuedBytes > 0 || st.HandingOver > 0 || st.Wanted > 0 || st.Orphans > 0 || !st.Swept {
		return fmt.Sprintf("%s has something left to do: %+v", h.id, st)
	}
	if n := h.busy(); n > 0 {
		return fmt.Sprintf("%s is busy with %d messages and commits", h.id, n)
	}
	return ""
}

// unequal describes a key whose copies differ within its replica set, are missing there, or exist
// outside it. It returns "" if there is none. Tombstones are not compared: a member that missed a
// purge may keep one until the key is used again.
func (c *checks) unequal() string {
	s := c.s
	want := map[protocol.Key]protocol.StoredCopy{}
	for _, h := range s.hosts {
		if h == s.dead {
			continue
		}
		for _, r := range h.lastingCopies() {
			if c.isOnlyReplicaDead(r.Key) {
				continue
			}
			if !slices.Contains(s.log.set(r.Key), h.id) {
				return fmt.Sprintf("%s still holds %s, promise %s, stamp %s, of %v",
					h.id, r.Key, r.Meta.Promised, r.Meta.Stamp, s.log.set(r.Key))
			}
			if !hasState(r.Pages) {
				continue
			}
			if old, ok := want[r.Key]; ok && (old.Meta.Stamp != r.Meta.Stamp || digest(old.Pages) != digest(r.Pages)) {
				return fmt.Sprintf("copies of %s differ: %s, and at %s %s", r.Key, old.Meta.Stamp, h.id, r.Meta.Stamp)
			}
			want[r.Key] = r
		}
	}
	for _, k := range c.all() {
		r, ok := want[k.key]
		if why := c.missing(k.key, r, ok); why != "" {
			return why
		}
		if !ok && !s.o.Faults.Loss && !c.isOnlyReplicaDead(k.key) && !k.newest.IsZero() && !c.deleted(k.key, k.newest) {
			return fmt.Sprintf("nobody holds %s, of which %s was answered", k.key, k.newest)
		}
	}
	return ""
}

// isOnlyReplicaDead reports whether the dead member is the only replica of a key.
func (c *checks) isOnlyReplicaDead(k protocol.Key) bool {
	set := c.s.log.set(k)
	return len(set) == 1 && c.s.host(set[0]) == c.s.dead
}

func (c *checks) missing(k protocol.Key, r protocol.StoredCopy, ok bool) string {
	s := c.s
	if !ok {
		return ""
	}
	switch work := workOf(k, valueOf(protocol.NewPages(r.Pages))); {
	case work == kinds.PendingWork && !marked(r):
		return fmt.Sprintf("%s has pending work and is not marked active", k)
	case work == kinds.NoWork && marked(r):
		return fmt.Sprintf("%s has no work and is marked active", k)
	}
	set := s.log.set(k)
	for _, id := range set {
		if s.host(id) == s.dead {
			continue
		}
		e := s.host(id).coreOf(k).Explain(k)
		if e.Copy.Stamp != r.Meta.Stamp && s.o.Faults.Loss {
			// More replicas lost their data than the protocol tolerates. One of them found no
			// other copy and recreated the key, while another returned later with the old copy.
			// The next use of the key picks the newest copy.
			continue
		}
		if e.Copy.Stamp != r.Meta.Stamp {
			return fmt.Sprintf("%s of %v holds %s of %s, others %s", id, set, e.Copy.Stamp, k, r.Meta.Stamp)
		}
		if marked(r) && e.Owner == id && e.Activation == "" {
			return fmt.Sprintf("%s is marked active and does not run at its owner %s", k, id)
		}
	}
	return ""
}

func marked(r protocol.StoredCopy) bool {
	return slices.ContainsFunc(r.Pages, func(p protocol.Page) bool { return p.Name == protocol.ActivePage })
}
