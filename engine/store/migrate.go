package store

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"fmt"
)

// firstFormat is the encoding of the records in the first release. Each migration adds one.
const firstFormat = 8

// migration rewrites the records of one format as those of the next.
//
// It runs at the first start after the member has saved a placement with its cluster version. Before
// that version is final, an older binary must be able to open the store. So the Store goes on
// reading and writing the format in its Identity, and new stores begin with firstFormat.
type migration struct {
	cluster int
	// convert returns the sets and deletes for one record, which may be the placement or the totals.
	// They are applied atomically and once. They must not refer to the memory of the arguments. If they
	// add a record with a higher key, convert may get that one too, and must leave it as it is.
	convert func(key, value []byte) ([]Op, error)
}

// migrations has the migration from the format firstFormat+i at index i. Released entries never change.
var migrations []migration

func newestFormat() int { return firstFormat + len(migrations) }

// A batch of a migration covers so many records, or so many bytes of them. That bounds its memory,
// and the work that a crash undoes.
const (
	maxMigratedRecords = 1000
	maxMigratedBytes   = 4 << 20
)

// migrate finishes the migration that a crash has interrupted, and runs those that the saved
// placement permits. It updates id.Format.
func (s *Store) migrate(ctx context.Context, id *Identity) error {
	cursor, err := s.backend.Get(migrationKey)
	if err != nil {
		return err
	}
	for {
		if cursor == nil {
			if isDue, err := s.isMigrationDue(id.Format); !isDue {
				return err
			}
			// Each batch stores the new number, so that no older binary reads a half-converted store.
			id.Format++
			cursor = []byte{0}
		}
		if id.Format == firstFormat {
			return fmt.Errorf("record %q in format %d: %w", migrationKey[1:], id.Format, ErrDamaged)
		}
		if cursor, err = s.migrateBatch(ctx, *id, cursor); err != nil {
			return fmt.Errorf("migrate to format %d: %w", id.Format, err)
		}
	}
}

func (s *Store) isMigrationDue(format int) (bool, error) {
	if format == newestFormat() {
		return false, nil
	}
	// The rest of the placement may have an old format.
	var saved struct {
		Cluster int `json:"Cluster"`
	}
	_, err := s.readJSON(placementKey, &saved)
	return err == nil && saved.Cluster >= migrations[format-firstFormat].cluster, err
}

// migrateBatch converts some records from the key cursor on to id.Format. It returns the cursor of
// the next batch, or nil after the last. The cursor is part of the same write, so a crash leaves
// each record converted if and only if it is below the stored cursor.
func (s *Store) migrateBatch(ctx context.Context, id Identity, cursor []byte) (next []byte, _ error) {
	convert := migrations[id.Format-firstFormat-1].convert
	var batch Batch
	var records, size int
	var convertErr error
	err := s.backend.Scan(cursor, []byte{0xff}, func(key, value []byte) bool {
		if bytes.Equal(key, identityKey) || bytes.Equal(key, migrationKey) {
			return true
		}
		if records == maxMigratedRecords || size >= maxMigratedBytes {
			next = bytes.Clone(key)
			return false
		}
		ops, err := convert(key, value)
		if err != nil {
			convertErr = fmt.Errorf("record %q: %w: %w", key, ErrDamaged, err)
			return false
		}
		batch.Ops = append(batch.Ops, ops...)
		records++
		size += len(key) + len(value)
		return true
	})
	if err := cmp.Or(err, convertErr, ctx.Err()); err != nil {
		return nil, err
	}
	identity, _ := json.Marshal(id)
	batch.set(identityKey, identity)
	batch.set(migrationKey, next)
	return next, s.backend.Write(ctx, &batch)
}
