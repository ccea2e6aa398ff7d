package chainmail

import (
	"context"

	"chainmail/coordinator"
	"chainmail/internal/member"
	"chainmail/transport"
)

// Check is one of the conditions under which a member is ready.
type Check = member.Check

// Ready runs this member's readiness checks. The member is ready to serve if all of them are OK.
// After a start, one check waits until the reachable members route this member's keys to it again
// instead of to other replicas. That wait lasts at most 8 times Membership.DownAfter.
func (n *Node) Ready(ctx context.Context) []Check { return n.self.Ready(ctx) }

// WaitReady waits until all checks of Ready are OK. If ctx ends earlier, the error names a check
// that has failed.
func (n *Node) WaitReady(ctx context.Context) error { return n.self.WaitReady(ctx) }

// ChangeOption is an option for the change that JoinRing or Leave submits.
type ChangeOption = member.ChangeOption

// DropPinned lets a member leave even if it holds pinned keys. Those keys are lost.
func DropPinned() ChangeOption { return func(q *coordinator.ChangeRequest) { q.DropPinned = true } }

// AllowMissingTypes lets a member join the ring even if it lacks actor types that other members
// have. Fewer members can then run the keys of those types.
func AllowMissingTypes() ChangeOption { return member.AllowMissingTypes }

// JoinRing puts this member on the ring. It is the opposite of Leave. A member that has joined
// through Config.RetryJoin is a standby until then: it follows the Raft log and owns no keys. The
// members that bootstrap a cluster are on the ring without JoinRing.
//
// JoinRing waits until other changes have ended, submits the change that adds this member, and returns
// when the member holds its ranges and serves. If ctx ends earlier, a change that was submitted
// continues. A member that lacks actor types of the other members is refused, unless AllowMissingTypes
// allows it.
func (n *Node) JoinRing(ctx context.Context, opts ...ChangeOption) error {
	return n.self.JoinRing(ctx, opts...)
}

// Leave removes this member from the cluster. It submits the change, serves until its ranges have
// moved, and hands over its remaining copies. It returns when the member is no longer part of the
// cluster. Close the node then.
//
// If ctx ends earlier, the change continues. The error then names what has not been handed over
// yet, and the contexts of the handlers and Run functions still running on this member are
// cancelled.
//
// Leave returns ErrLastMember or ErrNoCluster if there is no other member to hand over to, and
// ErrPinned if the member holds pinned keys and DropPinned does not allow their loss. If the node
// is closed before it has left, Leave returns ErrClosed.
func (n *Node) Leave(ctx context.Context, opts ...ChangeOption) error {
	return n.self.Leave(ctx, opts...)
}

// Removed returns a channel that is closed when this member is no longer part of the cluster.
// Either it has left and handed over its copies, or the cluster has rejected it as already removed
// (see RemovedError). The node can then be closed.
func (n *Node) Removed() <-chan struct{} { return n.self.Removed() }

// RemovedError returns ErrRemoved if the cluster refused this member because it had been removed
// earlier. It returns nil if the member left in the normal way. Call it only after the channel of
// Removed is closed.
func (n *Node) RemovedError() error { return n.self.RemovedError() }

// Failed returns a channel that is closed when this member cannot continue. Err returns the reason:
//   - its store has failed, hangs, or is stale
//   - its Raft log cannot be written
//   - data in its memory is corrupt
//   - its placement, its rings or its actor types differ from those of the other members
//
// The node then closes itself, without help from the application, and the other members continue
// without it. If an operation hangs in the kernel, the process must exit before the member can be
// started again.
func (n *Node) Failed() <-chan struct{} { return n.self.Failed() }

// Err returns the reason why the member has failed. It returns nil until the channel of Failed is
// closed.
func (n *Node) Err() error { return n.self.Err() }

// Conflict describes a peer that belongs to another cluster, or to a second, independent Raft log
// of this cluster (a split brain).
type Conflict = transport.Conflict

// Conflicts returns the members of other clusters that this member has found in the last minute at
// the addresses of its own peers or of Config.RetryJoin. No data is exchanged with them.
func (n *Node) Conflicts() []Conflict { return n.transport.Conflicts() }

// Trusts reports whether the member with the given ID is currently part of the cluster, according
// to this member's placement. It returns false until that placement records this member's current
// start, because the placement may be stale before then.
func (n *Node) Trusts(id string) bool { return n.self.Trusts(id) }
