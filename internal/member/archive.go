package member

import (
	"errors"
	"sync/atomic"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/internal/syncx"
)

// archive deletes the copies that this member has set aside after its removal. On a disk of the
// documented size, they take the space that it needs to return to the ring.
type archive struct {
	*clusterView
	reachability *reachability
	bytes        atomic.Int64 // 0 if there is no archive
}

// archiveCheckInterval is how often a member that has an archive checks whether it is still needed.
const archiveCheckInterval = time.Second

// ArchiveBytes returns the size of this member's archive, or 0 if it has none.
func (a *archive) ArchiveBytes() int64 { return a.bytes.Load() }

// run deletes the archive as soon as the ring does not need it.
func (a *archive) run() {
	bytes, err := a.Store.ArchiveBytes(a.ctx)
	if bytes == 0 && err == nil {
		return
	}
	a.bytes.Store(bytes)
	for a.isNeeded(a.Placement()) {
		if !syncx.Sleep(a.ctx, archiveCheckInterval) {
			return
		}
	}
	// The store's archive goes last, because the next start looks only for that one.
	if err = a.Coordinator.DeleteArchivedLog(); err == nil {
		err = a.Store.DeleteArchive(a.ctx)
	}
	switch {
	case err == nil:
		a.bytes.Store(0)
		a.Logger.Info("the archive is deleted, because the ring has all keys", "member", a.ID, "bytes", bytes)
	case !errors.Is(err, a.ctx.Err()):
		a.Logger.Warn("the archive could not be deleted; the next start tries again", "member", a.ID, "error", err)
	}
}

// isNeeded reports whether the archive may have the last copy of a write. It has none once each key has
// a read quorum among members that this one reaches: that quorum has the key's newest write.
func (a *archive) isNeeded(p *membership.Placement) bool {
	if m, _ := p.Member(a.ID); !a.isSelf(m) { // p may be from before the removal
		return true
	}
	if len(p.Base) == 0 { // no member has any key
		return true
	}
	isMissing := func(id string) bool {
		m, _ := p.Member(id)
		_, isReached := a.reachability.Reached(id)
		// The placement may not show yet that a member is down, or has restarted without its disk.
		isConfirmed := id == a.ID || isReached && !a.reachability.Unknown(id)
		return m.Down || m.Refilling || !isConfirmed
	}
	return p.CountWithoutReadQuorum(isMissing) != 0
}
