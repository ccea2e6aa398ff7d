package chainmail

import (
	"context"

	"chainmail/engine/kinds"
	"chainmail/internal/report"
)

// Copies is like List, but for backups: each item has everything that is stored for its key,
// including its reminders and its dedup table.
func (n *Node) Copies(ctx context.Context, typ, after string, limit int) (ListPage, error) {
	return n.reporter.List(ctx, report.Query{Type: typ, After: after, Limit: limit, Requests: true})
}

// Restored is the result of Restore for one key.
type Restored = kinds.Restored

// Results of Restore.
const (
	RestoreWritten = kinds.Written // the key has the given state now
	RestoreSame    = kinds.Same    // it had that state already
	RestoreKept    = kinds.Kept    // it has a different state, which was kept because overwrite is false
)

// Restore sets the state of a key to pages that Copies returned. It works in any cluster that has
// the key's type. The owner commits the pages like any other write. Unless overwrite is true, a
// key that already has a state is left unchanged.
func (n *Node) Restore(ctx context.Context, typ, key string, pages map[string][]byte, overwrite bool, opts ...CallOption) (Restored, error) {
	return n.calls.Restore(ctx, typ, key, pages, overwrite, opts...)
}
