package chainmail

import (
	"context"
	"time"

	"chainmail/actor"
	"chainmail/internal/calls"
)

type (
	// Answer is an actor's answer to a message.
	Answer = calls.Answer
	// CallOption is an option for one call, such as ReadLocal or Once.
	CallOption = calls.Option
	// KV is the client of the built-in actor type kv, which holds one value for each key.
	KV = calls.KV
	// Counter is the client of the built-in actor type counter: a signed sum for each key.
	Counter = calls.Counter
)

// ReadLocal lets the owner answer a read from its own state, without asking the other replicas. If
// another member has taken the key over meanwhile, the answer may be up to 2 seconds old.
func ReadLocal() CallOption { return calls.ReadLocal() }

// Once attaches the idempotency key id to a message, so that it takes effect at most once, however
// often it is sent. first is the time of the first attempt with that id: time.Now() for a new
// request. Persist id and first before sending the request, and pass both again with each retry.
//
// A retry gets the original answer for as long as the actor's dedup table retains it. After that,
// or whenever the actor cannot tell whether the message took effect, the error is
// ErrUnknownOutcome. The message is never run again.
//
// first must not be earlier than the real first attempt. The dedup table covers only recent
// requests, so a new request that claims to be old may be refused, also with ErrUnknownOutcome.
func Once(id string, first time.Time) CallOption { return calls.Once(id, first) }

// Ask sends a message to the actor with the given type and key, on whichever member owns it, and
// waits for the answer. It waits until ctx ends, or for 5 seconds if ctx has no deadline. The
// error is a *CallError, or ErrClosed.
func (n *Node) Ask(ctx context.Context, typ, key, method string, body []byte, opts ...CallOption) (Answer, error) {
	return n.calls.Ask(ctx, typ, key, method, body, opts...)
}

// Read is like Ask, for a read-only method. It retries while the outcome is unknown. If no answer
// comes in time, the error is ErrUnavailable.
func (n *Node) Read(ctx context.Context, typ, key, method string, body []byte, opts ...CallOption) (Answer, error) {
	return n.calls.Read(ctx, typ, key, method, body, opts...)
}

// Once is like Ask, but the message carries an idempotency key. It is retried while the outcome is
// unknown, and still takes effect at most once.
func (n *Node) Once(ctx context.Context, typ, key, method string, body []byte, opts ...CallOption) (Answer, error) {
	return n.calls.Once(ctx, typ, key, method, body, opts...)
}

// AskActor sends a message to an actor and waits for the answer. The typed methods of package actor
// use it; applications call those instead. The error is a *CallError, or ErrClosed.
func (n *Node) AskActor(ctx context.Context, c actor.Call) ([]byte, error) {
	return n.calls.AskActor(ctx, c)
}

// TellActor sends a message to an actor and does not wait for an answer. The message is delivered
// at most once. An error, which is a *CallError or ErrClosed, means that the message was not sent.
func (n *Node) TellActor(ctx context.Context, c actor.Call) error { return n.calls.TellActor(ctx, c) }

// KV returns the client of the built-in actor type kv.
func (n *Node) KV() KV { return n.calls.KV() }

// Counter returns the client of the built-in actor type counter.
func (n *Node) Counter() Counter { return n.calls.Counter() }
