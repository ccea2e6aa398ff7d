package founding

import (
	"context"
	"fmt"

	"chainmail/engine"
	"chainmail/engine/protocol"
	"chainmail/engine/store"
	"chainmail/ring"
)

const (
	// A shard passes its copies to the store when it has this many, or this many bytes.
	putsPerBatch  = 64
	maxBatchBytes = 256 << 10
	// maxSpoolMemory bounds the index entries that wait in the spool of one shard.
	maxSpoolMemory = 4 << 20
)

// writer passes copies to the spools of a store. Between two calls of flush, they must ascend in protocol.ByToken.
// Its errors match engine.ErrStore.
type writer struct {
	ctx      context.Context
	store    *store.Store
	stamp    protocol.Stamp
	mayExist bool // the store may have some of the copies, which are then skipped

	batches [protocol.Shards]batch
}

type batch struct {
	puts  []protocol.Put
	bytes int
	token ring.Token // of the last put
}

// add writes a copy with sorted pages, which it takes over. It does nothing without pages.
func (w *writer) add(k protocol.Key, t ring.Token, pages []protocol.Page) error {
	if len(pages) == 0 {
		return nil
	}
	if w.mayExist {
		if have, err := w.store.Get(k); err != nil || !have.Meta.Stamp.IsZero() {
			return storeError(err)
		}
	}
	shard := protocol.ShardOfToken(t, protocol.Shards)
	b := &w.batches[shard]
	// A spool continues a token only with the keys of one actor.
	isCollision := len(b.puts) > 0 && t == b.token && k.Actor() != b.puts[len(b.puts)-1].Key.Actor()
	if isCollision || len(b.puts) >= putsPerBatch || b.bytes >= maxBatchBytes {
		size, err := w.spool(shard)
		if err != nil {
			return storeError(err)
		}
		if isCollision || size.IsFull || size.MemoryBytes >= maxSpoolMemory {
			if err := w.flush(); err != nil {
				return err
			}
		}
	}
	for i := range pages {
		pages[i].Stamp = w.stamp
		pages[i].Sum = protocol.PageSum(pages[i].Name, pages[i].Data)
	}
	put := protocol.NewCopy(k, shard, protocol.CopyMeta{Promised: w.stamp.Epoch, Stamp: w.stamp}, 0, pages)
	b.puts = append(b.puts, put)
	b.bytes += put.After.Bytes
	b.token = t
	return nil
}

func (w *writer) spool(shard int) (protocol.SpoolSize, error) {
	puts := w.batches[shard].puts
	w.batches[shard] = batch{puts: make([]protocol.Put, 0, len(puts))} // the store retains the old ones
	return w.store.Spool(w.ctx, shard, puts, func() {})
}

// flush makes all copies so far durable.
func (w *writer) flush() error {
	var shards []int
	for shard := range protocol.Shards {
		if _, err := w.spool(shard); err != nil {
			return storeError(err)
		}
		if _, err := w.store.Seal(w.ctx, shard, func() {}); err != nil {
			return storeError(err)
		}
		shards = append(shards, shard)
	}
	return storeError(w.store.Ingest(w.ctx, shards))
}

func storeError(err error) error {
	if err == nil {
		return nil
	}
	return fmt.Errorf("%w: %w", engine.ErrStore, err)
}
