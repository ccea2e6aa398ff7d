package core

import (
	"strings"
	"time"
)

// The change history of a watched key expires when nobody has watched the key for historyTTL. The
// time is measured on the owner's monotonic clock. It restarts whenever key ownership may have
// changed, because watchers may have contacted another owner in the meantime.

const (
	// historyTTL is how long a watcher can be disconnected and still use its resume token.
	historyTTL = time.Hour
	// expireMethod removes the history of a key, if that has expired. The runner does not see it.
	expireMethod = "@expire"
)

// history records when a key was last watched, so that the recent changes that it keeps for
// watchers can expire.
type history struct {
	lastWatched Time
	found       bool // the current pass over the index Histories has visited the key
}

// histories tracks when the recent changes that are kept for watchers expire, for each key that
// this member owns.
type histories map[Key]*history

// noteWatcher records that a key is being watched, so that its recent changes are kept for another
// historyTTL.
func (hs histories) noteWatcher(k Key, now Time) {
	if h := hs[k]; h != nil {
		h.lastWatched = now
	}
}

// expired reports whether the recent changes that a key keeps for watchers may be removed, because
// nobody has watched it for historyTTL.
func (hs histories) expired(k Key, now Time) bool {
	h := hs[k]
	return h != nil && now >= h.lastWatched.Add(historyTTL)
}

// prune forgets the keys that the sweep's last scan has not visited, because they keep no changes
// for watchers any more, or this member no longer runs them.
func (hs histories) prune() {
	for k, h := range hs {
		if !h.found {
			delete(hs, k)
		}
		h.found = false
	}
}

// checkHistory starts the removal of the recent changes that a key keeps for watchers (its
// history), if nobody has watched it for historyTTL. The sweep calls it for each key with a
// history that this member owns. A deleted key needs no check, because its history is
// garbage-collected with its tombstone.
func (o *owner) checkHistory(k Key) {
	if o.histories[k] == nil {
		o.histories[k] = &history{lastWatched: o.env.now}
	}
	o.histories[k].found = true
	if !o.histories.expired(k, o.env.now) || !o.env.total.below(o.env.cfg.Limits.Queued/2) {
		return
	}
	s := o.copies.cache.use(k)
	if o.renew(s.act); s.act == nil {
		o.activate(s)
	}
	o.tellIfFree(s.act, expireMethod)
}

// expireHistory removes the recent changes that a key keeps for watchers, in a write of its own,
// unless a watcher has come back. It handles expireMethod.
func (o *owner) expireHistory(a *activation, h *held) {
	if !o.histories.expired(a.slot.id, o.env.now) {
		return // a watcher has come in the meantime
	}
	delete(o.histories, a.slot.id)
	var names []string
	for p := range a.pages.Each() {
		if p.Name == HistoryPrefix || strings.HasPrefix(p.Name, HistoryPrefix+"/") {
			names = append(names, p.Name)
		}
	}
	a.advance()
	a.removePages(names...)
	a.batch.writes = true
	a.batch.add(pendingAnswer{held: h})
}
