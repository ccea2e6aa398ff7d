package actor

import (
	"context"
	"fmt"
	"maps"
	"strings"

	"chainmail/engine/core"
	"chainmail/internal/feeds"
	"chainmail/internal/metadata"
)

// WithMetadata returns a context whose calls carry names with values to their handlers, such as the
// user for whom a call is made. Names that ctx already has get the new value. All names and values
// of a call together may have about 4 KiB.
//
// A handler gets them from Metadata. Its own calls carry them only if it passes them on:
//
//	ctx = actor.WithMetadata(ctx, actor.Metadata(ctx))
//
// Metadata prove nothing: whoever may call can send any names and values.
func WithMetadata(ctx context.Context, pairs map[string]string) context.Context {
	if len(pairs) == 0 {
		return ctx
	}
	all := metadata.Parse(metadata.Of(ctx, metadata.Sent))
	if all == nil {
		all = pairs
	} else {
		maps.Copy(all, pairs)
	}
	return context.WithValue(ctx, metadata.Sent, string(metadata.Append(nil, all)))
}

// Metadata returns the names and values that came with the message whose handler is running, or nil
// if there are none. ctx is the context that the handler got.
func Metadata(ctx context.Context) map[string]string {
	return metadata.Parse(metadata.Of(ctx, metadata.Received))
}

// Message tells an Interceptor which message it is called for.
type Message struct{ Type, Key, Method string }

// Interceptor runs around the calls that a program makes, or around the handlers that run on a
// member: see Outgoing and Incoming in the configuration. It calls next with ctx, or with a context
// made from it, and returns the error of next or another one. If it does not call next, the message
// is not sent or not run, and the interceptor must return an error. The changes of a handler are
// undone if its interceptor returns an error. It must not return while next is running.
//
// Of a stream, interceptors see the message that begins it, not its parts. A watcher of a key sends
// a message with the method "watch" each time it asks for further changes. For a watcher of many
// keys, the key is the prefix followed by "*". To allow that is to allow all these keys.
// Timers, reminders and Self.Do are no calls.
type Interceptor func(ctx context.Context, m Message, next func(context.Context) error) error

// Intercept runs f, which sends or runs a message, inside of interceptors. The first one is the
// outermost.
func Intercept(ctx context.Context, all []Interceptor, r *core.Request, f func(context.Context) error) error {
	if k, ok := feeds.Watching(r); ok {
		return inside(ctx, all, Message{k.Type, k.Name, "watch"}, f)
	}
	method := Called(r.Method, r.Body)
	if method == "" || strings.HasPrefix(method, "@") {
		return f(ctx)
	}
	return inside(ctx, all, Message{r.Key.Type, r.Key.Name, method}, f)
}

func inside(ctx context.Context, all []Interceptor, m Message, f func(context.Context) error) error {
	if len(all) == 0 {
		return f(ctx)
	}
	called := false
	err := all[0](ctx, m, func(ctx context.Context) error {
		called = true
		return inside(ctx, all[1:], m, f)
	})
	if err == nil && !called {
		return fmt.Errorf("an interceptor of %s of %s/%s has neither called next nor returned an error", m.Method, m.Type, m.Key)
	}
	return err
}
