package store

import (
	"bytes"
	"context"
	"encoding/binary"
	"iter"
	"slices"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/syncx"
)

// spool holds new copies of one shard that are not part of the store yet. They are in memory while they
// are few, and become an ordinary write. With more, an Ingester writes them to tables.
type spool struct {
	puts []protocol.Put // unless there are tables

	tables  Tables
	indexes keyList // the index entries of the copies in tables; they are not in token order
	totals  *Totals // of all its copies
}

const (
	// maxHeldBytes is the size at which a spool in memory is full, or moves to tables. A larger write would
	// delay those of calls, and smaller tables would not be worth the flush that an ingestion causes.
	maxHeldBytes = 256 << 10
	// maxSpooledBytes is the size at which a spool with tables is full. A crash loses that much work.
	maxSpooledBytes = 64 << 20
	// putBytes estimates the memory of a held Put, beyond what Totals.Bytes counts.
	putBytes = 448
	// An ingestion asks the backend every IngestPollInterval whether it is ready. After maxIngestWait it
	// stops the other writes, which may otherwise keep the backend busy forever.
	IngestPollInterval = 2 * time.Millisecond
	maxIngestWait      = time.Second
)

// Spool adds copies to the spool of a shard. The store must have nothing of their keys until Ingest has
// returned. They must ascend in protocol.ByToken, and follow those in the spool. They may continue its last token
// only if that has one actor and its records. Spool calls yield every few microseconds, while it holds no lock. It
// retains puts.
//
// Spool, Seal and Ingest must not run at the same time. A restart empties all spools.
func (s *Store) Spool(ctx context.Context, shard int, puts []protocol.Put, yield func()) (protocol.SpoolSize, error) {
	sp := &s.spools[shard]
	if sp.totals == nil {
		sp.totals = newTotals()
	}
	for i := range puts {
		sp.totals.add(&puts[i])
	}
	if sp.tables == nil {
		sp.puts = append(sp.puts, puts...)
		isFull := sp.totals.Bytes >= maxHeldBytes
		backend, canIngest := s.backend.Backend.(Ingester)
		if !isFull || !canIngest {
			return protocol.SpoolSize{MemoryBytes: int(sp.totals.Bytes) + len(sp.puts)*putBytes, IsFull: isFull}, nil
		}
		sp.tables = backend.NewTables()
		puts = sp.puts
		sp.puts = nil
	}
	if err := sp.tables.Add(ctx, s.recordsOf(puts, &sp.indexes, yield)); err != nil {
		return protocol.SpoolSize{}, s.explain("write", err)
	}
	return protocol.SpoolSize{MemoryBytes: sp.indexes.memoryBytes(), IsFull: sp.totals.Bytes >= maxSpooledBytes}, nil
}

// recordsOf returns the records of new copies and their pages, in the order of each span. It adds their
// other index entries to indexes.
func (s *Store) recordsOf(puts []protocol.Put, indexes *keyList, yield func()) iter.Seq[Op] {
	return func(add func(Op) bool) {
		var b Batch
		for i := range puts {
			s.encode(&b, &puts[i])
			// The pages of the keys with one token have another order than these keys.
			if i+1 < len(puts) && puts[i+1].Key.Token() == puts[i].Key.Token() {
				continue
			}
			slices.SortFunc(b.Ops, func(x, y Op) int { return bytes.Compare(x.Key, y.Key) })
			for _, op := range b.Ops {
				if bytes.Compare(op.Key, firstIndexKey) >= 0 {
					indexes.add(op.Key)
				} else if !add(op) {
					return
				}
			}
			b.reset()
			yield()
		}
	}
}

// Seal prepares the spool of a shard for Ingest, and reports whether it has tables. Several of those
// should be ingested together, because each ingestion flushes the memtable.
func (s *Store) Seal(ctx context.Context, shard int, yield func()) (hasTables bool, err error) {
	sp := &s.spools[shard]
	if sp.tables == nil {
		return false, nil
	}
	if err = sp.tables.Add(ctx, sp.indexes.sorted(yield)); err == nil {
		sp.indexes = keyList{}
		err = sp.tables.Finish(ctx)
	}
	return true, s.explain("write", err)
}

// Ingest makes the copies in the sealed spools of some shards durable, and empties these. Each spool is
// written atomically.
func (s *Store) Ingest(ctx context.Context, shards []int) error {
	var written []spool
	for _, shard := range shards {
		sp := s.spools[shard]
		s.spools[shard] = spool{}
		if sp.tables != nil {
			written = append(written, sp)
		} else if err := s.Apply(ctx, sp.puts, nil); err != nil {
			return err
		}
	}
	if len(written) == 0 {
		return nil
	}
	if err := s.lockForIngestion(ctx); err != nil {
		return s.explain("write", err)
	}
	s.batch.reset()
	totals := s.begun.clone()
	for _, sp := range written {
		totals.addAll(sp.totals)
		s.batch.Tables = append(s.batch.Tables, sp.tables)
	}
	awaitSync, err := s.beginBatch(ctx, totals)
	s.mu.Unlock()
	if err == nil {
		err = awaitSync()
	}
	if err == nil {
		s.publish(totals)
	}
	return s.explain("write", err)
}

// lockForIngestion locks mu at a time when the backend is ready for tables. Other writes go on until then.
func (s *Store) lockForIngestion(ctx context.Context) error {
	backend := s.backend.Backend.(Ingester)
	for deadline := time.Now().Add(maxIngestWait); ; {
		s.mu.Lock()
		isReady, err := backend.PrepareIngestion(ctx)
		if err == nil && (isReady || time.Now().After(deadline)) {
			return nil
		}
		s.mu.Unlock()
		if err != nil {
			return err
		}
		syncx.Sleep(ctx, IngestPollInterval)
	}
}

// keyList is a list of keys that takes little memory besides their bytes.
type keyList struct {
	bytes  []byte // each key after its length
	starts []uint32
}

func (l *keyList) add(key []byte) {
	l.starts = append(l.starts, uint32(len(l.bytes)))
	l.bytes = append(binary.BigEndian.AppendUint32(l.bytes, uint32(len(key))), key...)
}

func (l *keyList) keyAt(start uint32) []byte {
	return l.bytes[start+4:][:binary.BigEndian.Uint32(l.bytes[start:])]
}

func (l *keyList) memoryBytes() int { return cap(l.bytes) + 4*cap(l.starts) }

// sorted returns the keys in order, with empty values.
func (l *keyList) sorted(yield func()) iter.Seq[Op] {
	const comparisonsPerYield = 64
	return func(add func(Op) bool) {
		comparisons := 0
		slices.SortFunc(l.starts, func(a, b uint32) int {
			comparisons++
			if comparisons%comparisonsPerYield == 0 {
				yield()
			}
			return bytes.Compare(l.keyAt(a), l.keyAt(b))
		})
		for _, start := range l.starts {
			if !add(Op{l.keyAt(start), []byte{}}) {
				return
			}
			yield()
		}
	}
}
