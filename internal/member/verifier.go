package member

import (
	"sync"

	"chainmail/engine/protocol"
)

// verifier holds placements that other members have sent, until the coordinator has verified that
// they are in the Raft log. The engine gets only verified placements, because it persists them and
// forwards them to other members.
type verifier struct {
	*sender
	mu       sync.Mutex
	bySender map[string]protocol.Message // newest unverified placement message from each sender
}

// maxVerifications is the maximum number of senders whose placements are verified concurrently.
const maxVerifications = 64

// take intercepts a placement that another member has sent, and reports whether m carries one. It
// verifies the placement in the background, unless it is outdated or maxVerifications is reached.
func (u *verifier) take(m *protocol.Message) bool {
	b, ok := m.Body.(*protocol.NewPlacement)
	if !ok {
		return false
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	last, busy := u.bySender[m.From]
	superseded := busy && b.Placement.Revision <= last.Body.(*protocol.NewPlacement).Placement.Revision
	if b.Placement.Revision <= u.revision.Load() || superseded || !busy && len(u.bySender) >= maxVerifications {
		return true
	}
	if u.bySender == nil {
		u.bySender = map[string]protocol.Message{}
	}
	own := *m
	u.bySender[m.From] = own
	if !busy {
		u.wg.Go(func() { u.verify(own) })
	}
	return true
}

// verify verifies the placement in m and, if it is genuine, delivers it to the engine. If the same
// member sends a newer one meanwhile, that one is verified too.
func (u *verifier) verify(m protocol.Message) {
	for {
		v := m.Body.(*protocol.NewPlacement).Placement
		if v.Revision <= u.revision.Load() {
			// This member already has this placement or a newer one.
		} else if u.Coordinator.Proven(u.ctx, v.Revision, sentDigest(v)) {
			u.addAddresses(v)
			u.sendEarly()
			if old := u.verified.Load(); old == nil || old.Revision < v.Revision {
				u.verified.Store(v)
			}
			if len(u.Engine.Deliver([]protocol.Message{m}, false)) == 0 {
				u.raiseRevision(v.Revision)
			}
		} else if u.ctx.Err() == nil {
			u.Logger.Warn("a member has sent a placement that no other member confirms", "peer", m.From,
				"version", v.Version, "revision", v.Revision)
		}
		u.mu.Lock()
		next := u.bySender[m.From]
		if next.Body == m.Body {
			delete(u.bySender, m.From)
			u.mu.Unlock()
			return
		}
		u.mu.Unlock()
		m = next
	}
}
