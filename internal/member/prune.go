package member

import (
	"time"

	"chainmail/internal/syncx"
)

const (
	// removedMemberTTL is how long this member keeps the address of a member that the placement no longer
	// lists. The other member may still wait for answers.
	removedMemberTTL = time.Minute
	// pruneInterval is how often pruneRemovedMembers checks for members that are no longer listed.
	pruneInterval = 15 * time.Second
)

// pruneRemovedMembers periodically releases the state for members that left the cluster at least
// removedMemberTTL ago: their addresses, their connections, and the goroutines of those connections.
func (f *follower) pruneRemovedMembers() {
	since := map[string]time.Time{}
	for syncx.Sleep(f.ctx, pruneInterval) {
		for id := range *f.addresses.Load() {
			if lists(f.Placement(), id) {
				delete(since, id)
				continue
			}
			if since[id].IsZero() {
				since[id] = time.Now()
			}
			if time.Since(since[id]) < removedMemberTTL {
				continue
			}
			delete(since, id)
			f.updateAddresses(func(addresses map[string]string) { delete(addresses, id) })
			f.Transport.RemovePeer(id)
			f.Transport.DropInbound(id)
			f.sender.delays.remove(id)
			f.Logger.Debug("forgot a member that has left", "member", id)
		}
		f.dropUnlisted(since)
		f.sender.early.expire()
	}
}

// dropUnlisted closes the connections of members that have left, so that they cannot send copies
// of keys any more. It skips the members in the given map, which left recently and may still wait
// for answers.
func (f *follower) dropUnlisted(since map[string]time.Time) {
	f.Transport.DropUnlisted(func(id string) bool { return since[id].IsZero() && !lists(f.Placement(), id) })
}
