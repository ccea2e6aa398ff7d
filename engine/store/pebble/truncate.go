package pebble

import (
	"cmp"
	"context"

	"github.com/cockroachdb/pebble/v2"
)

// Truncate deletes all keys that are not less than from. It drops their tables without reading them.
func (b *Backend) Truncate(ctx context.Context, from []byte) error {
	return b.run(ctx, func() error {
		if err := b.db.Excise(ctx, pebble.KeyRange{Start: from, End: writeCountKey}); err != nil {
			return err
		}
		b.isTruncated = true
		// A table that has a remaining key keeps its whole file until it is rewritten.
		return b.db.Compact(ctx, []byte{0}, []byte{0xff, 0xff}, false)
	})
}

// removeRecycledWALs deletes the WAL files that a closed database has kept for reuse, and which
// still have old values. Pebble deletes them only when it opens the database.
func (b *Backend) removeRecycledWALs() error {
	db, err := pebble.Open(b.cfg.Dir, b.options())
	if err != nil {
		return err
	}
	return cmp.Or(db.Close(), b.files.Err())
}
