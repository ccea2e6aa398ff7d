package actor

import (
	"context"
	"fmt"
	"reflect"

	"chainmail/internal/actors/host"
)

// Turn is the execution of one message by an actor. Handlers get it from Current. Code that runs
// outside a message, such as Options.Run and OnDeactivate, also has a Turn, which identifies the
// actor but cannot change anything.
type Turn struct{ t *host.Turn }

// Current returns the turn in which a handler or hook is running. ctx is the context that the
// handler or hook got. Elsewhere Current returns nil.
func Current(ctx context.Context) *Turn {
	if t := host.Current(ctx); t != nil {
		return &Turn{t}
	}
	return nil
}

func mustTurn(ctx context.Context, caller string) *host.Turn {
	t := host.Current(ctx)
	if t == nil {
		panic("actor." + caller + ": the context does not belong to a handler")
	}
	return t
}

// Node returns the member on which a handler or hook is running, so that it can ask other actors.
// Elsewhere it returns nil.
func Node(ctx context.Context) Asker {
	if t := host.Current(ctx); t != nil {
		return t.Node().(Asker)
	}
	return nil
}

// Dependency returns the first value in chainmail.Config.Dependencies that is a T, such as a database
// handle or an interface that a test replaces. ctx is the context that a handler or hook got. Dependency
// panics, which fails the handler, if there is no such value, or if ctx does not belong to an actor.
func Dependency[T any](ctx context.Context) T {
	t := mustTurn(ctx, "Dependency")
	for _, d := range t.Dependencies() {
		if v, ok := d.(T); ok {
			return v
		}
	}
	panic(fmt.Errorf("member %s has no dependency of type %s; add it to Config.Dependencies", t.Member(), reflect.TypeFor[T]()))
}

// Type returns the name of the actor's type.
func (t *Turn) Type() string { return t.t.Type().Name }

// Key returns the actor's key.
func (t *Turn) Key() string { return t.t.Key() }

// Member returns the id of the member on which the actor is running.
func (t *Turn) Member() string { return t.t.Member() }

// FreeBytes returns by how many bytes the state may grow, measured when the message began. A write
// that needs more is rejected. Each page counts as its name and data plus 24 bytes. The result is
// meaningful in methods defined with Handle; elsewhere it may be 0.
func (t *Turn) FreeBytes() int { return t.t.FreeBytes() }

// Delete removes the key if the handler succeeds: its state, timers and reminders. The messages that it has
// sent are still delivered. In a query, Delete makes the query fail.
func (t *Turn) Delete() { t.t.Delete() }

// Erase is like Delete, and also erases what a delete leaves behind: the answers of earlier calls, the key's
// dead letters, and the states in its events in change feeds. It ends the activation. Some of that work follows
// the commit, and completes through all failures. It spares what later handlers write.
//
// The answer of the running handler is kept, so put no personal data into it. The messages that the key has
// sent to other keys are still delivered. For those of earlier handlers, replies and failures are dropped.
// The key keeps a mark for a year or more, so that no restore brings its data back. docs/operate/erase.md lists
// what remains.
//
// Before cluster version 4, Erase makes the handler fail with rpc.ErrUnavailable. It also makes a query fail.
func (t *Turn) Erase() { t.t.Erase() }

// Stop ends the activation after the handler has succeeded and its changes are committed. The next
// message starts a new activation. Until then, Options.Run does not run again. In a query, Stop
// makes the query fail.
func (t *Turn) Stop() { t.t.Stop() }

// NextToken returns a number that is higher than any that it returned to a committed handler of
// this key. Use it for fencing tokens, receipts and IDs that others rely on. A counter in the
// state is not enough for those, because a delete, a restore or a declared loss would set it back.
//
// The numbers are not consecutive. They are at least the Unix time in microseconds, so they fit into
// the 53 bits of a JSON number. A deleted key keeps its last number for at least 30 days. After that, or
// after a declared loss, the next number is higher because the cluster time has advanced.
//
// In a query, NextToken makes the query fail.
func (t *Turn) NextToken() uint64 { return t.t.NextToken() }

// LastToken returns the last fencing token that NextToken has issued for this key, or 0. After a
// restore or a delete, it may be higher than the tokens in the state. In a query, LastToken makes the
// query fail.
func (t *Turn) LastToken() uint64 { return t.t.LastToken() }

// Self is the handle through which an actor's background work (Options.Run) accesses the actor and
// its state. It is safe for concurrent use.
type Self[S any] struct{ t *host.Turn }

// Key returns the actor's key.
func (s *Self[S]) Key() string { return s.t.Key() }

// Node returns the member on which the actor is running, so that it can ask other actors.
func (s *Self[S]) Node() Asker { return s.t.Node().(Asker) }

// Do lets an actor's background work read or change the state. It runs f in the actor's turn, like
// a handler, and returns after its changes are committed. If f returns an error, its changes are
// undone and Do returns the error. If the activation or ctx ends, f may not run at all. f never
// runs after Do has returned, so it may use the caller's variables.
func (s *Self[S]) Do(ctx context.Context, f func(ctx context.Context, state *S) error) error {
	return s.t.Do(ctx, func(ctx context.Context, state any) error { return f(ctx, state.(*S)) })
}
