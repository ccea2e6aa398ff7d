package core

import (
	"slices"
	"strconv"
	"strings"
)

// Once a key prefix is watched, the owners of those keys must publish every change to the watch's
// feed. So the watch is first committed through Raft, and the placement with the new Watched entry
// gets a new version. Replicas that know this version reject requests from owners that do not. An
// owner that learns of the version does not commit what it executed before.
//
// A listing of all keys made after that point therefore sees every change that was not published:
// it needs answers from a quorum of replicas, and each of them knows the version.
//
// Removing a watch also creates a new version. Otherwise some owners would publish changes and
// others would not.

// FeedType is the actor type of feeds, see kinds.RunFeed.
const FeedType = "@feed"

// Feed returns the key of the feed to which changes of the watched keys are published.
func (w *Watched) Feed() Key { return Key{FeedType, w.Type + "/" + strconv.FormatUint(w.ID, 16)} }

// watch is a Watched together with the generation (cluster.gen) in which this member learned of
// it.
type watch struct {
	Watched
	gen  uint64
	feed Key
}

// watch replaces c.watches with the list from a new placement. It reports whether the list has
// changed.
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

// feeds returns the watches whose feeds must receive the changes of key k. If k is itself a feed,
// it returns that feed's watch, unless the watch has been removed.
func (c *cluster) feeds(k Key) (all []Watched) {
	for i := range c.watches {
		if w := &c.watches[i]; w.has(k) || w.feed == k {
			all = append(all, w.Watched)
		}
	}
	return all
}

// unannounced reports whether an activation has unanswered messages that ran without knowing of a
// watch on its key that was added after generation gen. Their changes would not be published. If
// the key is the watch's feed, their answers may wrongly say that the feed does not exist.
func (o *owner) unannounced(a *activation, gen uint64) bool {
	if a.executing == nil && a.batch.empty() && a.round == nil {
		return false
	}
	return slices.ContainsFunc(o.cluster.watches, func(w watch) bool { return w.gen > gen && (w.has(a.slot.id) || w.feed == a.slot.id) })
}

// remind sends OutboxMethod to an activation that has undelivered changes, so that the runner
// checks its outbox again. Otherwise the changes could stay there forever: the feed may have been
// removed, or all copies of the feed may have been lost.
func (o *owner) remind(a *activation) {
	if o.cluster.hadFeeds && hasOutbox(a.pages) {
		o.tellIfFree(a, OutboxMethod)
	}
}
