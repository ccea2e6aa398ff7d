package scan

import (
	"context"

	"chainmail/internal/actors/calls"
	"chainmail/internal/budget"
)

// permit is the memory for one page of keys. A listing takes it before the size of the page is known.
type permit struct {
	listings *budget.Account
	giveBack func() // nil while the permit is not held
}

type permitKey struct{}

// WithPermit reserves the memory for a page of keys, and waits until the account has room. If ctx ends first, it
// reserves nothing. It is for callers outside the program, whose number has no other limit.
//
// Only one listing at a time may use the returned context. A listing gives the memory back while it pauses, so
// that a query that waits for an index keeps no others out.
func WithPermit(ctx context.Context, listings *budget.Account) (_ context.Context, release func()) {
	p := &permit{listings: listings}
	p.acquire(ctx)
	return context.WithValue(ctx, permitKey{}, p), p.release
}

// permitOf returns the permit of a listing. It is nil for the program's own listings, which need none.
func permitOf(ctx context.Context) *permit {
	p, _ := ctx.Value(permitKey{}).(*permit)
	return p
}

// acquire reports whether the listing may go on. That is false only if ctx has ended.
func (p *permit) acquire(ctx context.Context) bool {
	if p == nil || p.giveBack != nil {
		return true
	}
	giveBack, ok := p.listings.Acquire(ctx, calls.MaxPageBytes)
	if ok {
		p.giveBack = giveBack
	}
	return ok
}

func (p *permit) release() {
	if p != nil && p.giveBack != nil {
		p.giveBack()
		p.giveBack = nil
	}
}
