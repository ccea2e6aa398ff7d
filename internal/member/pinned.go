package member

import (
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
)

// MissingPin reports whether a key is pinned to a member that is not on the ring of p, and returns that member. No
// other can store the key, so a write would wait until its timeout. replicas is the count of the key's type.
func MissingPin(p *membership.Placement, key protocol.Key, replicas int) (member string, isMissing bool) {
	member = protocol.PinnedTo(key)
	return member, replicas == membership.Pinned && !p.Places(member)
}
