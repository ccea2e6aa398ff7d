package chainmail

import (
	"context"

	"chainmail/admin"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/messages"
)

// Messages is the operator's interface to the durable messages of a cluster; see actor.Send. It is safe for
// concurrent use. Its methods wait until ctx ends, and their errors have the classes of package rpc.
type Messages interface {
	// List returns dead letters, or the first message of each queue and why it waits.
	List(ctx context.Context, q admin.MessageQuery) (admin.MessagePage, error)
	// Retry sends a dead letter again. It fails with rpc.ErrNotFound if its sender has none with that ID.
	Retry(ctx context.Context, from admin.Address, id string) error
	// Discard is like Retry, but deletes the dead letter.
	Discard(ctx context.Context, from admin.Address, id string) error
	// DiscardQueue deletes all messages that wait between two keys, delayed ones included. Whether the first
	// of them have run, or will, is unknown. It fails with rpc.ErrNotFound if there are none.
	DiscardQueue(ctx context.Context, from, to admin.Address) error

	// Pause stops the delivery of all messages until Resume. Handlers can still send some. Calls with a new
	// idempotency key fail with rpc.ErrUnavailable, and repeats with rpc.ErrUnknownOutcome. Both methods
	// need a Raft leader, and may also fail as those of Coordinator do.
	Pause(ctx context.Context) error
	// Resume also ends the pauses of restores. A restore that is still running then fails.
	Resume(ctx context.Context) error
}

func (o operator) Messages() Messages { return delivery{o.n} }

// delivery is the Messages of a Node, through which operators list, retry, discard and pause
// durable messages.
type delivery struct{ n *parts }

func (d delivery) List(ctx context.Context, q admin.MessageQuery) (admin.MessagePage, error) {
	return d.n.scanner.ListMessages(ctx, q)
}

func keyOf(a admin.Address) protocol.Key { return protocol.Key{Type: a.Type, Name: a.Key} }

func (d delivery) Retry(ctx context.Context, from admin.Address, id string) error {
	return d.ask(ctx, "retry", messages.Retry(keyOf(from), id))
}

func (d delivery) Discard(ctx context.Context, from admin.Address, id string) error {
	return d.ask(ctx, "discard", messages.Discard(keyOf(from), id))
}

func (d delivery) DiscardQueue(ctx context.Context, from, to admin.Address) error {
	return d.ask(ctx, "discard", messages.DiscardQueue(keyOf(from), keyOf(to)))
}

func (d delivery) ask(ctx context.Context, shown string, q protocol.Request) error {
	_, err := d.n.caller.Do(ctx, calls.Call{Request: q, Shown: shown})
	return err
}

func (d delivery) Pause(ctx context.Context) error { return d.n.self.PauseDelivery(ctx) }

func (d delivery) Resume(ctx context.Context) error { return d.n.self.ResumeDelivery(ctx) }
