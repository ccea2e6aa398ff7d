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

// noteWatcher keeps the history of a key for another historyTTL.
func (o *owner) noteWatcher(k Key) {
	if _, tracked := o.lastWatched[k]; tracked {
		o.lastWatched[k] = o.env.now
	}
}

// historyExpired reports whether a key has a history that nobody has watched for historyTTL.
func (o *owner) historyExpired(k Key) bool {
	last, tracked := o.lastWatched[k]
	return tracked && o.env.now >= last.Add(historyTTL)
}

// checkHistory starts the removal of a key's history if it has expired. The sweep calls it for
// each copy that this member owns. A deleted key needs no check, because its history is
// garbage-collected with its tombstone.
func (o *owner) checkHistory(s *slot) {
	if _, has := o.copies.look(s).Get(HistoryPrefix); !has || !s.hasState() || s.id.Type == FeedType {
		delete(o.lastWatched, s.id)
		return
	}
	if _, tracked := o.lastWatched[s.id]; !tracked {
		o.lastWatched[s.id] = o.env.now
	}
	if !o.historyExpired(s.id) || !o.env.total.below(o.env.cfg.Limits.Queued/2) {
		return
	}
	if o.renew(s.act); s.act == nil {
		o.activate(s)
	}
	if a := s.act; a.ending == "" && len(a.mailbox) == 0 {
		o.tell(a, expireMethod)
	}
}

// expireHistory handles expireMethod: it removes the history pages in a write of its own.
func (o *owner) expireHistory(a *activation, h *held) {
	if !o.historyExpired(a.slot.id) {
		return // a watcher has come in the meantime
	}
	delete(o.lastWatched, a.slot.id)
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
