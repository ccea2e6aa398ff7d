package member

import (
	"time"
)

const (
	// goneFor is how long this member keeps the address of a member that the placement no longer
	// lists. The other member may still wait for answers.
	goneFor = time.Minute
	// goneEvery is how often pruneRemovedMembers looks for such members.
	goneEvery = 15 * time.Second
)

// pruneRemovedMembers drops what this member keeps for members that have left the cluster: their addresses,
// their connections, and the goroutines of these connections.
func (f *follower) pruneRemovedMembers() {
	tick := time.NewTicker(goneEvery)
	defer tick.Stop()
	since := map[string]time.Time{}
	for {
		select {
		case <-tick.C:
		case <-f.ctx.Done():
			return
		}
		for id := range *f.places.Load() {
			if f.lists(id) { // not only the own log, which stands still without a link to the leader
				delete(since, id)
				continue
			}
			if since[id].IsZero() {
				since[id] = time.Now()
			}
			if time.Since(since[id]) < goneFor {
				continue
			}
			delete(since, id)
			f.locate(func(places map[string]string) { delete(places, id) })
			f.Transport.RemovePeer(id)
			f.carrier.late.remove(id)
			f.Logger.Debug("forgot a member that has left", "member", id)
		}
		f.dropUnlisted(since)
	}
}

// dropUnlisted closes the connections of members that have left, on which they could still send
// copies of keys. It spares the members in since, which may still wait for answers.
func (f *follower) dropUnlisted(since map[string]time.Time) {
	f.Transport.DropUnlisted(func(id string) bool { return since[id].IsZero() && !f.lists(id) })
}
