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

// WithMetadata returns a context that attaches name/value pairs to the calls made with it, such as
// the user on whose behalf a call is made. The pairs are merged with those already in ctx, and
// override them. The metadata of a call is limited to about 4 KiB in total.
//
// A handler reads the pairs with Metadata. They propagate to its own calls only if it passes them
// on:
//
//	ctx = actor.WithMetadata(ctx, actor.Metadata(ctx))
//
// Metadata is not authenticated: any caller can send any pairs.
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

// Interceptor wraps outgoing calls or incoming handlers; see Outgoing and Incoming in
// chainmail.Config. It calls next with ctx or a context derived from it, and returns the error of
// next or one of its own. If it does not call next, the message is not sent or not run, and the
// interceptor must return an error. The changes of a handler are undone if its interceptor returns
// an error. It must not return while next is running.
//
// For a stream, interceptors see only the message that opens it. A watcher sends a message with
// the method "watch" each time it polls for changes. For a prefix watch, Message.Key is the prefix
// followed by "*", and allowing the message grants access to all keys with that prefix. Timers,
// reminders and Self.Do are not intercepted.
type Interceptor func(ctx context.Context, m Message, next func(context.Context) error) error

// Intercept calls f, which sends or runs the request r, wrapped in the given interceptors. The
// first one is the outermost. Internal messages bypass the interceptors.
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
