package postgres

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"chainmail/engine/protocol"
	"chainmail/engine/store"
)

// maxChunk is the maximum total size, in bytes, of the record values that one SQL statement
// writes. Larger batches are split, because the server accepts messages of less than 1 GiB.
const maxChunk = 32 << 20

// changes holds the deletes and sets of one batch, as arrays to pass to SQL statements. No key
// occurs twice.
type changes struct {
	deleted [][]byte
	chunks  []chunk
}

type chunk struct {
	keys, values [][]byte
	bytes        int
}

// fold converts the operations of a batch to arrays for SQL statements. It keeps only the last
// operation on each key.
func fold(ops []store.Op) (c changes) {
	seen := make(map[string]bool, len(ops))
	for _, op := range slices.Backward(ops) {
		if seen[string(op.Key)] {
			continue
		}
		seen[string(op.Key)] = true
		if op.Value == nil {
			c.deleted = append(c.deleted, op.Key)
			continue
		}
		if n := len(c.chunks); n == 0 || c.chunks[n-1].bytes+len(op.Value) > maxChunk {
			c.chunks = append(c.chunks, chunk{})
		}
		last := &c.chunks[len(c.chunks)-1]
		*last = chunk{append(last.keys, op.Key), append(last.values, op.Value), last.bytes + len(op.Value)}
	}
	return c
}

// Write applies a batch in one transaction. It retries after transient errors, for up to
// Config.RetryTimeout.
func (s *Backend) Write(ctx context.Context, b *store.Batch) error {
	all := fold(b.Ops)
	if err := s.do(ctx, s.writer, func(ctx context.Context, c *pgx.Conn) error { return s.apply(ctx, c, all) }); err != nil {
		return err
	}
	// Only after the commit: a mark that is ahead of the database would refuse an intact schema.
	return s.mark.raise(s.applied.Load())
}

// apply makes one attempt to write a batch in a transaction. A failed attempt leaves nothing half
// done, because the connection is closed after any error.
func (s *Backend) apply(ctx context.Context, c *pgx.Conn, all changes) error {
	held, added := false, int64(0)
	q := &pgx.Batch{}
	q.Queue("BEGIN")
	// This finds no row if another process has taken over, if an earlier attempt of this write has
	// committed, or if the database has lost writes.
	q.Queue(s.sql.fence, s.session, s.applied.Load()).Query(func(rows pgx.Rows) error {
		held = rows.Next()
		rows.Close()
		return rows.Err()
	})
	if len(all.deleted) > 0 {
		q.Queue(s.sql.remove, all.deleted).Exec(func(tag pgconn.CommandTag) error { added -= tag.RowsAffected(); return nil })
	}
	for _, part := range all.chunks {
		q.Queue(s.sql.put, part.keys, part.values).QueryRow(func(row pgx.Row) error {
			var n int64
			err := row.Scan(&n)
			added += n
			return err
		})
	}
	if err := c.SendBatch(ctx, q).Close(); err != nil {
		return err
	}
	if !held { // the other results mean nothing: this batch may have been written already
		return s.fenced(ctx, c)
	}
	// The commit needs a second exchange, because it depends on the result of the fencing check.
	q = &pgx.Batch{}
	q.Queue(s.sql.finish, s.applied.Load()+1, added)
	q.Queue("COMMIT").Exec(func(tag pgconn.CommandTag) error {
		if tag.String() != "COMMIT" { // a failed transaction is rolled back without an error
			return fmt.Errorf("commit ended as %s", tag)
		}
		return nil
	})
	if err := c.SendBatch(ctx, q).Close(); err != nil {
		return err
	}
	s.applied.Add(1)
	return nil
}

// fenced finds out why a write failed its fencing check against the table "writer". It returns nil
// if an earlier attempt of the same write has committed, and an error if another process has taken
// over or the database has lost writes.
func (s *Backend) fenced(ctx context.Context, c *pgx.Conn) error {
	if _, err := c.Exec(ctx, "ROLLBACK"); err != nil {
		return err
	}
	next := s.applied.Load() + 1
	if err := s.checkWriter(c.QueryRow(ctx, s.sql.state), next); err != nil {
		return err
	}
	// The server also shows a commit whose wait for a synchronous standby was interrupted. Another
	// commit waits until the standby has both.
	if _, err := c.Exec(ctx, s.sql.finish, next, 0); err != nil {
		return err
	}
	s.applied.Add(1)
	return nil
}

// checkWriter returns an error if another process has opened the schema since this one did, or if
// the database has lost writes and has fewer than minApplied transactions. row is the only row of
// the table "writer".
func (s *Backend) checkWriter(row pgx.Row, minApplied int64) error {
	var session, applied int64
	switch err := row.Scan(&session, &applied); {
	case errors.Is(err, pgx.ErrNoRows):
		return fmt.Errorf(`the table "writer" is empty: %w`, store.ErrDamaged)
	case err != nil:
		return err
	case applied < min(minApplied, s.applied.Load()) || session == s.session && applied < minApplied:
		return &wentBackError{applied: applied, acknowledged: s.applied.Load()}
	case session != s.session:
		return errFenced
	}
	return nil
}

// Get returns the value of a key, or nil if there is none.
func (s *Backend) Get(key []byte) ([]byte, error) {
	found, err := s.read(protocol.Forward, key, append(slices.Clone(key), 0), 1)
	if len(found) == 0 {
		return nil, err
	}
	return found[0].Value, err
}

// Scan calls visit for the records in the key range [from, to), in order, until visit returns
// false.
func (s *Backend) Scan(from, to []byte, visit func(key, value []byte) bool) error {
	return store.ScanInParts(protocol.Forward, from, to, visit, s.read)
}

// ScanBackward is like Scan, but visits the records in descending order.
func (s *Backend) ScanBackward(from, to []byte, visit func(key, value []byte) bool) error {
	return store.ScanInParts(protocol.Backward, from, to, visit, s.read)
}

// read returns up to limit records from the key range [from, to). It also checks that no write is
// missing, because the database may have failed over to a standby that lacks records.
func (s *Backend) read(d protocol.Direction, from, to []byte, limit int) (found []store.Op, err error) {
	scan := s.sql.scan
	if d == protocol.Backward {
		scan = s.sql.scanBackward
	}
	applied := s.applied.Load()
	err = s.do(s.cfg.Lifetime, s.readers, func(ctx context.Context, c *pgx.Conn) error {
		q := &pgx.Batch{}
		q.Queue(s.sql.state).QueryRow(func(row pgx.Row) error { return s.checkWriter(row, applied) })
		q.Queue(scan, from, to, limit).Query(func(rows pgx.Rows) (err error) {
			found, err = pgx.CollectRows(rows, pgx.RowToStructByPos[store.Op])
			return err
		})
		return c.SendBatch(ctx, q).Close()
	})
	return found, err
}
