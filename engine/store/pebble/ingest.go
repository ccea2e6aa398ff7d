package pebble

import (
	"context"
	"errors"
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"chainmail/engine/store"
	"chainmail/internal/syncx"
)

// ingest has the same effect as commit, and also adds the records of finished tables. The records bypass the
// WAL and the memtable. A table that overlaps no other goes to the last level, so its records are written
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
	// After a flush only the MANIFEST records an ingestion, and Pebble ignores a damaged end of that
	// file. The count must vanish with the records, or nothing would show that they are missing.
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
	// Ingest would wait for the flush itself, but forever if that fails.
	for {
		isReady, err := b.prepareIngestion()
		if err != nil {
			return err
		}
		if isReady {
			return b.db.Ingest(context.Background(), paths)
		}
		if !syncx.Sleep(b.ctx, store.IngestPollInterval) {
			return context.Cause(b.ctx)
		}
	}
}

// PrepareIngestion implements store.Ingester.
func (b *Backend) PrepareIngestion(ctx context.Context) (bool, error) {
	var isReady bool
	err := b.run(ctx, func() (err error) {
		isReady, err = b.prepareIngestion()
		return err
	})
	if err != nil {
		return false, err // the function may still be running
	}
	return isReady, nil
}

// prepareIngestion reports whether Pebble has only one memtable, and otherwise sees to a flush.
//
// Each ingestion overlaps the earlier writes in their count. With one memtable, Pebble notes the tables
// in its WAL, and flushes in the background. With more, it waits for the flush, which syncs a table for
// each span.
func (b *Backend) prepareIngestion() (isReady bool, err error) {
	m := b.db.Metrics()
	if m.MemTable.Count == 1 {
		return true, nil
	}
	// Nothing else flushes the small memtables after a start. During a flush, AsyncFlush may block.
	if m.Flush.NumInProgress == 0 {
		_, err = b.db.AsyncFlush()
	}
	return false, err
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
