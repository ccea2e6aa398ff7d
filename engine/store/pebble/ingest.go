package pebble

import (
	"context"
	"errors"
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"chainmail/engine/store"
)

// writerState is what a write must know about earlier ones. Only the write that is beginning uses it.
type writerState struct {
	needsFlush bool // the memtable may have records

	isTruncated bool // Close reads it after the last write
}

// ingest has the same effect as commit, and also adds the records of finished tables. It bypasses the WAL
// and the memtable. A table that overlaps no other goes to the last level, so its records are written
// only once.
//
// An ingested record replaces any other version. So all earlier writes must have been applied.
func (b *Backend) ingest(ops []store.Op, finished []store.Tables, count writeCount) error {
	own := b.newTables()
	for _, op := range ops {
		if err := own.add(op); err != nil {
			return err
		}
	}
	// Only the MANIFEST records an ingestion, and Pebble ignores a damaged end of that file. The
	// count must vanish with the records, or nothing would show that they are missing.
	last, err := own.tableFor(writeCountKey)
	if err != nil {
		return err
	}
	if err := errors.Join(last.Merge(writeCountKey, count.encode()), own.finish()); err != nil {
		return err
	}
	paths := own.paths
	for _, t := range finished {
		paths = append(paths, t.(*tables).paths...)
	}
	// Ingest would flush the memtable itself, but would wait forever if that fails.
	if err := b.flushMemTable(); err != nil {
		return err
	}
	return b.db.Ingest(context.Background(), paths)
}

// flushMemTable moves the earlier writes into tables. Ingest would do so itself, because each write
// overlaps all others in the count of writes. But it would wait forever for a flush that fails.
func (b *Backend) flushMemTable() error {
	if !b.writer.needsFlush {
		return nil
	}
	b.writer.needsFlush = false
	flushed, err := b.db.AsyncFlush()
	if err != nil {
		return err
	}
	select {
	case <-flushed:
		return nil
	case <-b.ctx.Done():
		return context.Cause(b.ctx)
	}
}

// removeIncoming removes the tables that an interrupted ingestion has left. Those that the database
// has taken remain under its own names.
func (b *Backend) removeIncoming() error {
	names, err := b.files.List(b.cfg.Dir)
	for _, name := range names {
		if strings.HasPrefix(name, incomingPrefix) {
			err = errors.Join(err, b.files.Remove(b.files.PathJoin(b.cfg.Dir, name)))
		}
	}
	return err
}

// splitAtSpans makes flushes and compactions end their tables where ingestions do. Otherwise a
// flushed table would reach from the totals to the count of writes, and its compaction would rewrite
// all ingested tables in between.
func splitAtSpans(first []byte) (policy pebble.SpanPolicy, end []byte, err error) {
	return policy, store.SpanOf(first).End(), nil
}
