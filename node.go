package chainmail

import (
	"context"
	"fmt"

	"chainmail/actor/counter"
	"chainmail/actor/kv"
	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/internal/actors/calls"
	"chainmail/rpc"
)

// Node is one running member. It is an actor.Asker, so the typed methods of package actor make their
// calls through it. The methods for operators are behind Admin and Coordinator.
type Node struct {
	handle
	raft
	parts *parts
}

// Node embeds these aliases, so that other packages of this module can reach its parts through calls.Of
// and coordinator.Of.
type (
	handle = calls.Handle
	raft   = coordinator.Handle
)

// Start starts a member. Unless Config.Dev is set, it does not wait until the member is ready to
// serve; use WaitReady for that. ctx bounds the startup, not the lifetime of the Node.
func Start(ctx context.Context, cfg Config) (*Node, error) {
	if err := cfg.complete(); err != nil {
		return nil, err
	}
	id, err := cfg.nodeID()
	if err != nil {
		return nil, err
	}
	n := &Node{parts: newParts(id, cfg)}
	if err = n.parts.open(ctx, n); err != nil {
		err = fmt.Errorf("start member %s: %w", id, err)
	} else if cfg.Dev {
		if err = n.parts.coord.Bootstrap(ctx, map[string]string{id: n.Addr()}, true); err == nil {
			err = n.WaitReady(ctx)
		}
	}
	if err != nil {
		n.Close()
		return nil, err
	}
	return n, nil
}

// ID returns the member's id. It stays the same across restarts if there is a Config.NodeID or a
// data directory.
func (n *Node) ID() string { return n.parts.id }

// Addr returns the address at which other members reach this one.
func (n *Node) Addr() string { return n.parts.self.Address }

// Invoke sends an encoded message to its actor, on whichever member owns it, and waits for the answer.
// It waits until ctx ends, or for 5 seconds if ctx has no deadline. While the outcome is unknown, it
// retries, and the message still takes effect at most once. The error is an *rpc.Error or
// rpc.ErrClosed. Applications usually call the typed methods of package actor instead.
func (n *Node) Invoke(ctx context.Context, r rpc.Request) (rpc.Result, error) {
	return n.handle.Invoke(ctx, r)
}

// Tell sends an encoded message to its actor and does not wait for an answer. The message is delivered
// at most once. An error, which is an *rpc.Error or rpc.ErrClosed, means that it was not sent.
func (n *Node) Tell(ctx context.Context, r rpc.Request) error { return n.handle.Tell(ctx, r) }

// KV returns the client of the built-in actor type kv, which holds one value for each key.
func (n *Node) KV() kv.Client { return kv.New(n) }

// Counter returns the client of the built-in actor type counter, which holds a sum for each key.
func (n *Node) Counter() counter.Client { return counter.New(n) }

// Admin returns the operator's interface to this member.
func (n *Node) Admin() Admin { return operator{n.parts.reporter, n.parts} }

// Coordinator returns the interface through which the members of the cluster are changed.
func (n *Node) Coordinator() Coordinator { return memberChanges{n.parts.coord, n.parts.reporter} }

// WaitReady waits until all checks of Admin.Ready are OK. If ctx ends earlier, the error names a check
// that has failed. It returns ErrRemoved if the member has left or was removed, and rpc.ErrClosed if the
// node is closed.
func (n *Node) WaitReady(ctx context.Context) error { return n.parts.self.WaitReady(ctx) }

// ChangeOption is an option for the change that JoinRing or Leave submits.
type ChangeOption func(*admin.ChangeRequest)

// Accept lets the change go ahead despite the named warnings, such as admin.WarnReplicas.
func Accept(warnings ...string) ChangeOption {
	return func(q *admin.ChangeRequest) { q.Accept = append(q.Accept, warnings...) }
}

// UntilRestart makes Leave temporary: the leader puts the member back on the ring when it is started
// again with the same ID. Use it for rolling restarts of members whose store is in memory. On a ring
// with no member to spare, that also needs Accept.
func UntilRestart() ChangeOption { return func(q *admin.ChangeRequest) { q.UntilRestart = true } }

// JoinRing puts this member on the ring. It is the opposite of Leave. A member that has joined
// through Config.RetryJoin is a standby until then: it follows the Raft log and owns no keys. The
// members that bootstrap a cluster are on the ring without JoinRing.
//
// JoinRing waits until other changes have ended, submits the change that adds this member, and returns
// when the member holds its ranges and serves. If ctx ends earlier, a change that was submitted
// continues. JoinRing returns ErrRefused for a warning that is not accepted, for example if the member
// lacks actor types of the others, or if its clock is far off. It returns ErrAborted if an operator
// aborts the change or removes the member, and ErrRemoved if the member has left.
func (n *Node) JoinRing(ctx context.Context, opts ...ChangeOption) error {
	return n.parts.self.JoinRing(ctx, changeRequest(opts))
}

// Leave removes this member from the cluster. It submits the change, serves until its ranges have
// moved, and hands over its remaining copies. It returns when the member is no longer part of the
// cluster. Close the node then, which frees the disk space of its copies. If it is started again,
// it is a standby; but see UntilRestart.
//
// If ctx ends earlier, the change continues. The error then names what has not been handed over
// yet, and the contexts of the handlers and Run functions still running on this member are
// cancelled.
//
// Leave returns ErrLastMember or ErrNoCluster if there is no other member to hand over to, and
// ErrRefused for a warning that is not accepted, for example if too few members would remain. It returns
// ErrAborted if an operator aborts the change or adds the member back, and ErrRemoved if the cluster
// had gone on without the member before. If the node is closed before it has left, Leave returns
// rpc.ErrClosed.
func (n *Node) Leave(ctx context.Context, opts ...ChangeOption) error {
	return n.parts.self.Leave(ctx, changeRequest(opts))
}

func changeRequest(opts []ChangeOption) (q admin.ChangeRequest) {
	for _, o := range opts {
		o(&q)
	}
	return q
}

// Done returns a channel that is closed when this member is no longer part of the cluster, because it
// has left, was removed, or has failed. Err then returns the reason. Close the node in each case. Close
// itself does not close the channel.
func (n *Node) Done() <-chan struct{} { return n.parts.self.Done() }

// Err returns nil until the channel of Done is closed, and also if the member has left on request. It
// returns ErrRemoved if the cluster has gone on without this member while it was away. Start it again
// then: it returns to the ring, unless an operator has removed it. Any other error means that the
// member has failed:
//   - its store has failed, hangs, or is stale
//   - its Raft log cannot be written
//   - data in its memory is corrupt
//   - its placement, its rings or its actor types differ from those of the other members
//
// A member that has failed stops by itself, and the other members continue without it. If an operation
// hangs in the kernel, the process must exit before the member can be started again.
func (n *Node) Err() error { return n.parts.self.Err() }

// Close stops this member, after other replicas have taken over the keys that it owns. The member
// stays on the ring and takes its keys back when it is started again. With Store "memory", it must
// first fill its copies from the other members. To take a member off the ring, use Leave.
//
// Calls that begin after Close fail with rpc.ErrClosed. Calls that are already running here can finish
// if they take less than a second. The function of a workflow's step that ignores its context is left
// running. Compensations wait for it for 5 minutes, so end the process by then, or start the member in it again.
//
// Close returns within 5 seconds, and may be called again. If a disk hangs, Close returns after 10
// seconds with an error, and the goroutines that hang remain. The process should then end.
func (n *Node) Close() error { return n.parts.close(true) }
