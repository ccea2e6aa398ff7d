// Package rpc defines the parts of a call to an actor that do not depend on who makes it: requests,
// options, results, errors, interceptors and watch events. A chainmail.Node, a client.Client and the
// typed methods of package actor all use them.
//
// Each error of a call has a [Class], which tells the caller whether and how to retry:
//
//	_, err := Deposit.Ask(ctx, node, "alice", 10, rpc.WithIdempotencyKey(id))
//	if errors.Is(err, rpc.ErrUnknownOutcome) {
//		// Retry only with the same id.
//	}
package rpc

import (
	"context"
	"time"
)

// Request is an encoded message to an actor. Applications usually call the typed methods of package
// actor, which build it.
type Request struct {
	Type, Key, Method string
	Body              []byte // in the codec of the type, or from Method.Request; the caller may reuse it after the call

	// IdempotencyKey makes the message take effect at most once, however often it is sent; see
	// WithIdempotencyKey. The automatic retries of one call are safe without it.
	IdempotencyKey string
	// TTL is the time after which the value of a kv put or compare-and-swap expires. 0 means never.
	TTL time.Duration

	// ReadOnly declares that the method changes nothing. The call then needs no idempotency key,
	// and a timeout is reported as ErrUnavailable.
	ReadOnly bool
	// ReadLocal lets the owner answer a read without asking the other replicas. The answer may then
	// be up to 2 seconds old.
	ReadLocal bool
}

// Result is an actor's answer to a Request.
type Result struct {
	Body []byte
	// Stamp identifies the state that the answer reflects, as version.number.sequence@member.
	// After a write, it is the stamp of that write.
	Stamp   string
	Version uint64 // version of the cluster's placement at the member that answered
}

// Option is an option for one call, such as WithIdempotencyKey or ReadLocal. The typed methods of
// packages actor, kv and counter take options. An Option returns a modified Request, in which it may set
// IdempotencyKey, TTL and ReadLocal. The call fails with ErrRejected if an option sets another field,
// overrides an earlier option, or does not apply to the method.
type Option func(Request) Request

// WithIdempotencyKey makes a call take effect at most once, however often it is made, and through
// whichever members. key has at most 128 bytes, and belongs to the actor that is called. For the retention
// period, 24 hours by default, a repeat returns the first outcome, an error of the handler included. With
// another method or message, the error is ErrKeyReused. So the message must not contain anything that
// differs between attempts, such as the time. A repeat may come from another version of the
// program. Only the fields that are set are compared, so the two versions may differ in the others.
//
// ErrUnavailable, ErrOverloaded and a HandlerError with IsNotFinal are no outcomes, so a repeat runs.
// A call that has failed with ErrUnknownOutcome may still run later. Repeat it to get its outcome.
// The key "" means none. A query with a key fails with ErrRejected.
// The outcome is committed with the effect, in one round.
func WithIdempotencyKey(key string) Option {
	return func(r Request) Request {
		r.IdempotencyKey = key
		return r
	}
}

// ReadLocal lets the owner answer a read from its own state, without asking the other replicas. If
// another member has taken the key over meanwhile, the answer may be up to 2 seconds old. A write
// with this option fails with ErrRejected.
func ReadLocal() Option {
	return func(r Request) Request {
		r.ReadLocal = true
		return r
	}
}

// Message identifies the message that an Interceptor is called for: actor type, key and method.
type Message struct{ Type, Key, Method string }

// Interceptor wraps outgoing calls or incoming handlers; see Outgoing and Incoming in
// chainmail.Config. It calls next with ctx or a context derived from it, and returns the error of
// next or one of its own. If it does not call next, the message is not sent or not run, and the
// interceptor must return an error. The changes of a handler are undone if its interceptor returns
// an error. It must not return while next is running.
//
// A watcher sends a message with the method "watch" each time it polls for changes. So does each page of
// actor.Type.List. For these and WatchAll, Message.Key is the prefix followed by "*", and allowing the message
// grants access to all keys with that prefix. A query of a secondary index has the method "find:INDEX" and
// the key "*". These three pass the Incoming interceptors of each member that they read from. Timers,
// reminders and actor.Self.Do are not intercepted. For actor.Send, the Outgoing interceptors run in the
// sending handler, and the Incoming ones at each attempt to run the message.
//
// Watchers, followers of logs and readers of topics in one process share a poll if their metadata is equal.
// The Incoming interceptors of the key's owner then run once for all of them.
type Interceptor func(ctx context.Context, m Message, next func(context.Context) error) error

// Event is the state of a watched key after a change.
type Event[T any] struct {
	Key     string
	Deleted bool // the key has no state: it was deleted, or never written
	State   T    // the zero value if Deleted is true
	// Progress marks a progress notification, which has no Key and no State; see WithProgress.
	Progress bool
}

// WatchOption is an option for watching keys, for the methods Watch and WatchAll of actor.Type,
// kv.Client and counter.Client. WithProgress returns one.
type WatchOption struct{ progress bool }

// WithProgress makes a watch yield a progress notification, an Event with Progress set, about
// every 5 seconds while nothing changes. As in etcd, it confirms that the watcher has the latest
// state. A longer silence means that the watcher is disconnected or the key is unavailable, so
// the last state may be stale. For WatchAll, the first notification follows the initial states.
func WithProgress() WatchOption { return WatchOption{progress: true} }
