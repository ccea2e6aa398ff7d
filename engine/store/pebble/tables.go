package pebble

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"iter"
	"sync"

	"github.com/cockroachdb/pebble/v2/sstable"
	"github.com/cockroachdb/pebble/v2/vfs"

	"chainmail/engine/store"
)

const (
	// incomingPrefix begins the name of a table that has not been ingested yet.
	incomingPrefix = "incoming-"
	// maxTableBytes ends a table. A compaction rewrites all of one that it overlaps.
	maxTableBytes = 8 << 20
	// bytesPerSync spreads the writeback of a table. One sync at its end would delay those of the WAL.
	bytesPerSync = 256 << 10
	// tableBufferBytes saves a system call for each block.
	tableBufferBytes = 64 << 10
)

// tables writes records to files that can be ingested, with separate ones for each span. It implements
// store.Tables.
type tables struct {
	b      *Backend
	format sstable.WriterOptions
	open   map[store.Span]*table
	paths  []string
}

type table struct {
	*sstable.Writer
	bytes uint64
}

// incoming tracks the open tables of a Backend, which Close must close.
type incoming struct {
	mu      sync.Mutex
	open    map[*table]bool
	created int // number of tables since Open
}

// NewTables implements store.Ingester.
func (b *Backend) NewTables() store.Tables { return b.newTables() }

func (b *Backend) newTables() *tables {
	o := b.options()
	o.EnsureDefaults()
	// The options of the last level would mark deletes as obsolete, so that reads ignore them.
	return &tables{b: b, format: o.MakeWriterOptions(0, b.db.TableFormat()), open: map[store.Span]*table{}}
}

// Add implements store.Tables.
func (t *tables) Add(ctx context.Context, records iter.Seq[store.Op]) error {
	return t.b.run(ctx, func() error {
		for op := range records {
			if err := t.add(op); err != nil {
				return err
			}
		}
		return nil
	})
}

// Finish implements store.Tables.
func (t *tables) Finish(ctx context.Context) error { return t.b.run(ctx, t.finish) }

func (t *tables) add(op store.Op) error {
	w, err := t.tableFor(op.Key)
	if err != nil {
		return err
	}
	w.bytes += uint64(len(op.Key) + len(op.Value))
	return w.Set(op.Key, op.Value)
}

// tableFor returns the table that takes the next key of a span.
func (t *tables) tableFor(key []byte) (*table, error) {
	span := store.SpanOf(key)
	if w := t.open[span]; w != nil {
		// A compaction must fit into the reserve of disk space, and reads up to 25 tables.
		if w.bytes < min(maxTableBytes, t.b.reserve/64) {
			return w, nil
		}
		if err := t.close(span); err != nil {
			return nil, err
		}
	}
	w := &table{}
	path := t.b.files.PathJoin(t.b.cfg.Dir, fmt.Sprintf("%s%d.sst", incomingPrefix, t.b.incoming.add(w)))
	file, err := t.b.files.Create(path, vfs.WriteCategoryUnspecified)
	if err != nil {
		t.b.incoming.remove(w)
		return nil, err
	}
	file = vfs.NewSyncingFile(file, vfs.SyncingFileOptions{BytesPerSync: bytesPerSync})
	w.Writer = sstable.NewWriter(bufferedFile{bufio.NewWriterSize(file, tableBufferBytes), file}, t.format)
	t.open[span] = w
	t.paths = append(t.paths, path)
	return w, nil
}

func (t *tables) close(span store.Span) error {
	w := t.open[span]
	delete(t.open, span)
	t.b.incoming.remove(w)
	return w.Close()
}

func (t *tables) finish() (err error) {
	for span := range t.open {
		err = errors.Join(err, t.close(span))
	}
	return err
}

// add registers a new table, and returns its number.
func (in *incoming) add(w *table) int {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.open == nil {
		in.open = map[*table]bool{}
	}
	in.open[w] = true
	in.created++
	return in.created
}

func (in *incoming) remove(w *table) {
	in.mu.Lock()
	defer in.mu.Unlock()
	delete(in.open, w)
}

// closeAll closes the open tables, and reports whether any table was created. Nothing may use them any more.
func (in *incoming) closeAll() bool {
	for w := range in.open {
		w.Close() // its records are not needed
	}
	return in.created > 0
}

// bufferedFile implements objstorage.Writable.
type bufferedFile struct {
	buffer *bufio.Writer
	file   vfs.File
}

func (f bufferedFile) Write(p []byte) error {
	_, err := f.buffer.Write(p)
	return err
}

func (f bufferedFile) Finish() error {
	return errors.Join(f.buffer.Flush(), f.file.Sync(), f.file.Close())
}

func (f bufferedFile) Abort() { f.file.Close() }
