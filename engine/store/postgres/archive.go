package postgres

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"

	"chainmail/internal/syncx"
)

// To truncate, rename or drop a table needs an exclusive lock, which nobody gets while pg_dump runs.
// That may be for hours. So Truncate and Archive then work row by row, and DeleteArchive waits.

// Truncate deletes all keys that are not less than from. DELETE frees no space, so if it can, it
// truncates the table and inserts the other records again, in one transaction.
func (s *Backend) Truncate(ctx context.Context, from []byte) error {
	return s.rewrite(ctx, func(tx pgx.Tx) error {
		err := tx.QueryRow(ctx, s.sql.fence, s.session, s.applied.Load()).Scan(nil)
		if errors.Is(err, pgx.ErrNoRows) { // the table may belong to a new incarnation by now
			return errFenced
		}
		if err != nil {
			return err
		}
		var keys, values [][]byte
		if err := tx.QueryRow(ctx, s.sql.below, from).Scan(&keys, &values); err != nil {
			return err
		}
		if err := s.execEither(ctx, tx, s.sql.truncate, s.sql.deleteAll); err != nil {
			return err
		}
		q := &pgx.Batch{}
		q.Queue(s.sql.put, keys, values)
		q.Queue(s.sql.setEntries, len(keys))
		return tx.SendBatch(ctx, q).Close()
	})
}

// Archive sets the records aside for inspection, leaves the store empty, and closes it. They replace
// the table NAME_records.
func (s *Backend) Archive(ctx context.Context, name string) error {
	err := s.rewrite(ctx, func(tx pgx.Tx) error {
		tag, err := tx.Exec(ctx, s.sql.release, s.session)
		if err != nil || tag.RowsAffected() == 0 {
			return err // an earlier attempt has succeeded, and another would empty the archive
		}
		byTable, byRow := archiveStatements(s.cfg.Schema, name)
		return s.execEither(ctx, tx, byTable, byRow)
	})
	return errors.Join(err, s.Close())
}

// rewrite runs f in a transaction that may take any time, because it may have to touch all records.
func (s *Backend) rewrite(ctx context.Context, f func(pgx.Tx) error) error {
	return s.do(ctx, s.writer, func(_ context.Context, c *pgx.Conn) error {
		return pgx.BeginFunc(ctx, c, func(tx pgx.Tx) error {
			if _, err := tx.Exec(ctx, s.sql.unhurried); err != nil {
				return err
			}
			return f(tx)
		})
	})
}

// execEither runs byTable if it gets its exclusive locks, and otherwise byRow.
func (s *Backend) execEither(ctx context.Context, tx pgx.Tx, byTable, byRow string) error {
	isDone, err := s.tryExclusive(ctx, tx, byTable)
	if err == nil && !isDone {
		_, err = tx.Exec(ctx, byRow)
	}
	return err
}

// tryExclusive runs statements that need exclusive locks. If they do not get them soon, it undoes
// them and reports false.
func (s *Backend) tryExclusive(ctx context.Context, tx pgx.Tx, sql string) (isDone bool, err error) {
	// By default this is 2 s. Autovacuum gives up its lock for a session that has waited for 1 s.
	timeout := s.cfg.Attempt / 5
	err = pgx.BeginFunc(ctx, tx, func(savepoint pgx.Tx) error {
		_, err := savepoint.Exec(ctx, fmt.Sprintf("SET LOCAL lock_timeout = %d; %s", timeout.Milliseconds(), sql))
		return err
	})
	if codeOf(err) == "55P03" { // lock not available
		return false, nil
	}
	return err == nil, err
}

// ArchiveBytes returns the size of the table "retired_records".
func (s *Backend) ArchiveBytes(ctx context.Context) (bytes int64, err error) {
	err = s.do(ctx, s.readers, func(ctx context.Context, c *pgx.Conn) error {
		return c.QueryRow(ctx, s.sql.measureArchive, s.cfg.Schema).Scan(&bytes)
	})
	return bytes, err
}

// DeleteArchive drops the table "retired_records". It waits while another session reads that table.
func (s *Backend) DeleteArchive(ctx context.Context) error {
	for {
		isDropped := false
		// On the connection for writes, the wait for the lock would delay those.
		err := s.do(ctx, s.readers, func(ctx context.Context, c *pgx.Conn) error {
			return pgx.BeginFunc(ctx, c, func(tx pgx.Tx) (err error) {
				if err := s.checkWriter(tx.QueryRow(ctx, s.sql.state), 0); err != nil {
					return err
				}
				isDropped, err = s.tryExclusive(ctx, tx, s.sql.dropArchive)
				return err
			})
		})
		if err != nil || isDropped {
			return err
		}
		s.retries.Add(1)
		syncx.Sleep(ctx, s.cfg.Attempt)
	}
}
