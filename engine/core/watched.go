package core

import (
	"slices"
	"strconv"
	"strings"
)

// When somebody watches keys with a prefix, their owners must announce every change from then on. So
// the log is told first, and the placement with the new Watched has a new version. Replicas that
// know that version accept nothing more from an owner that does not. And an owner that learns of it
// does not commit what was executed before.
//
// So whoever then lists all keys finds those that were changed without an announcement: enough
// replicas must answer, and each of them knows the version.
//
// The end of a watch has a new version too, because some owners would otherwise announce changes and
// others not.

// FeedType is the type of feeds, see kinds.RunFeed.
const FeedType = "@feed"

// Feed returns the key of the feed to which the changes are announced.
func (w *Watched) Feed() Key { return Key{FeedType, w.Type + "/" + strconv.FormatUint(w.ID, 16)} }

// watch is a Watched and the generation in which this member has learned of it.
type watch struct {
	Watched
	gen  uint64
	feed Key
}

// watch takes over what is watched. It reports whether that has changed.
func (c *cluster) watch(all []Watched) (changed bool) {
	old := c.watches
	c.watches = nil
	for _, w := range all {
		if i := slices.IndexFunc(old, func(o watch) bool { return o.Watched == w }); i >= 0 {
			c.watches = append(c.watches, old[i])
			continue
		}
		c.watches = append(c.watches, watch{w, c.gen, w.Feed()})
		changed, c.hadFeeds = true, true
	}
	return changed || len(old) != len(all)
}

func (w *watch) has(k Key) bool { return w.Type == k.Type && strings.HasPrefix(k.Name, w.Prefix) }

// feeds returns the feeds to which the changes of a key are announced. For a feed, it returns that
// feed itself, unless it has ended.
func (c *cluster) feeds(k Key) (all []Watched) {
	for i := range c.watches {
		if w := &c.watches[i]; w.has(k) || w.feed == k {
			all = append(all, w.Watched)
		}
	}
	return all
}

// unannounced reports whether an activation has unanswered messages that ran before it knew that its
// key is watched. Their changes lack the announcement, and their answers may deny the feed.
func (o *owner) unannounced(a *activation, gen uint64) bool {
	if a.executing == nil && a.batch.empty() && a.round == nil {
		return false
	}
	return slices.ContainsFunc(o.watches, func(w watch) bool { return w.gen > gen && (w.has(a.slot.id) || w.feed == a.slot.id) })
}

// remind has the runner look again at an activation whose changes no feed takes. The feed may have
// ended, or all its copies may have been lost.
func (o *owner) remind(s *slot) {
	if !o.hadFeeds || s.act == nil || !isDue(s.act.pages) {
		return
	}
	a := o.renewed(s.act.id)
	if a != nil && a.ending == "" && len(a.mailbox) == 0 && o.total.messages.Load() < int64(o.cfg.Limits.Held) {
		o.tell(a, OutboxMethod)
	}
}
