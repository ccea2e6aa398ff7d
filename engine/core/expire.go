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

// history tracks the expiry of one key's history.
type history struct {
	lastWatched Time
	found       bool // the current pass over the index Histories has visited the key
}

// histories tracks the histories of the keys that this member owns.
type histories map[Key]*history

// noteWatcher keeps the history of a key for another historyTTL.
func (hs histories) noteWatcher(k Key, now Time) {
	if h := hs[k]; h != nil {
		h.lastWatched = now
	}
}

// expired reports whether a key has a history that nobody has watched for historyTTL.
func (hs histories) expired(k Key, now Time) bool {
	h := hs[k]
	return h != nil && now >= h.lastWatched.Add(historyTTL)
}

// prune stops tracking the keys that the last pass of the sweep has not found.
func (hs histories) prune() {
	for k, h := range hs {
		if !h.found {
			delete(hs, k)
		}
		h.found = false
	}
}

// checkHistory starts the removal of a key's history if it has expired. The sweep calls it for each
// key with a history that this member owns. A deleted key needs no check, because its history is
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

// expireHistory handles expireMethod: it removes the history pages in a write of its own.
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
