package calls

import (
	"context"

	"chainmail/engine/protocol"
)

// A WriteGuard may refuse the writes that are made with a context. It must be safe for concurrent use.
type WriteGuard interface {
	// CheckWrite returns the error with which a call fails before it is sent, or nil.
	CheckWrite(to protocol.Key, method, idempotencyKey string) error
}

type writeGuardKey struct{}

// WithWriteGuard returns a context whose writes g checks. It does not reach the handlers of those writes.
func WithWriteGuard(ctx context.Context, g WriteGuard) context.Context {
	return context.WithValue(ctx, writeGuardKey{}, g)
}

func checkWrite(ctx context.Context, e *exchange) error {
	if e.ReadOnly {
		return nil
	}
	if g, ok := ctx.Value(writeGuardKey{}).(WriteGuard); ok {
		return g.CheckWrite(e.Key, e.Method, e.IdempotencyKey)
	}
	return nil
}
