package calls

import (
	"cmp"
	"context"
	"fmt"
	"strings"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/binenc"
	"chainmail/rpc"
)

// Called returns the type, key and method of a request as authorization and interceptors see them.
// The method of a watcher's message, of a listing or of a read of a log is "watch".
func Called(q *protocol.Request) rpc.Message {
	method := cmp.Or(protocol.MethodOf(q.Method).PublicName, q.Method)
	m := rpc.Message{Type: q.Key.Type, Key: shownKey(q).Name, Method: method}
	if strings.HasPrefix(q.Method, protocol.FindMethodPrefix) { // an index query may return any key
		m.Key = "*"
	}
	if q.Method == protocol.ImportMethod && m.Type == kinds.KV { // whoever may put a value may import it
		m.Method = kinds.Put
	}
	if q.Method == protocol.ReadSegmentMethod && protocol.IsSegmentType(m.Type) { // it answers only for the key of its log
		body := binenc.NewReader(q.Body)
		m.Type = strings.TrimSuffix(m.Type, protocol.SegmentSuffix)
		m.Key = body.Text()
	}
	return m
}

// Intercept calls f, which sends or runs the request q, wrapped in the given interceptors. The first
// one is the outermost. Internal messages bypass the interceptors.
func Intercept(ctx context.Context, all []rpc.Interceptor, q *protocol.Request, f func(context.Context) error) error {
	m := Called(q)
	if protocol.IsInternal(m.Method) {
		return f(ctx)
	}
	return nest(ctx, all, m, f)
}

func nest(ctx context.Context, all []rpc.Interceptor, m rpc.Message, f func(context.Context) error) error {
	if len(all) == 0 {
		return f(ctx)
	}
	called := false
	err := all[0](ctx, m, func(ctx context.Context) error {
		called = true
		return nest(ctx, all[1:], m, f)
	})
	if err == nil && !called {
		return fmt.Errorf("an interceptor of %s of %s/%s has neither called next nor returned an error", m.Method, m.Type, m.Key)
	}
	return err
}
