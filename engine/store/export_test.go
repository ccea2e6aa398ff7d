package store

import "context"

// Settle moves everything that the WAL holds to the bbolt file.
func (b *Bolt) Settle(ctx context.Context) error { return b.settle(ctx) }
