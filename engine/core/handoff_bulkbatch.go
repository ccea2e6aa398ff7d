package core

import "chainmail/engine/protocol"

// bulkBatch collects the writes of a bulk copy over many Steps, so that the store gets a long run of
// neighbouring keys at once, and can write each byte only once (see Put.IsBulk).
//
// The copies are already in the cache, where they stay until the store has them. So the rest of the
// Core sees only a slow disk. The batch is emitted before any other write, and before any effect
// that must wait for the disk.
type bulkBatch struct {
	isOpen bool // env.put adds to puts
	puts   []protocol.Put
	bytes  int // estimated memory of puts and of their slots
}

const (
	// maxBulkBatchBytes bounds the memory of a shard's batch. It yields tables of a few MiB.
	maxBulkBatchBytes = 4 << 20
	// putOverhead estimates the memory of a Put without its pages.
	putOverhead = 384
)

func (b *bulkBatch) add(p protocol.Put) {
	b.puts = append(b.puts, p)
	b.bytes += putOverhead + slotOverhead + len(p.Key.Name) + p.After.Bytes + p.After.Pages*cachedPageOverhead
}

// bulkBatchBytes returns the size at which a batch is full. The batches use the budget of the cache,
// which a member hardly needs while it counts in no quorum.
func (e *env) bulkBatchBytes() int {
	return min(e.perShard(e.cfg.Limits.CacheBytes), e.cfg.Sizes.BulkBatchBytes)
}

// finishBulkBatch emits the batch, if there is one, to be written in bulk.
func (e *env) finishBulkBatch() {
	for i := range e.batch.puts {
		e.batch.puts[i].IsBulk = true
	}
	e.emitBulkBatch()
}

// interruptBulkBatch emits the batch because another effect must follow it. If that happens often,
// the batches are small, and ordinary writes are cheaper.
func (e *env) interruptBulkBatch() {
	if e.batch.bytes >= e.bulkBatchBytes()/2 {
		e.finishBulkBatch()
	} else {
		e.emitBulkBatch()
	}
}

func (e *env) emitBulkBatch() {
	if len(e.batch.puts) == 0 {
		return
	}
	e.saves = &Persist{Puts: e.batch.puts} // later writes of this Step must not join an earlier Persist
	e.out = append(e.out, e.saves)
	e.batch.puts = nil
	e.batch.bytes = 0
}

// mustFollowWrites reports whether an effect may rely on the durability of earlier writes.
func mustFollowWrites(x Effect) bool {
	switch x := x.(type) {
	case *Persist, *Report:
		return true
	case *Send:
		switch x.Msg.Body.(type) {
		case *protocol.CopyRanges, *protocol.LossCheck:
			// These claim nothing. They still wait for the batches that were emitted before them,
			// which is the backpressure of the store.
			return false
		}
		return !x.IsEarly
	}
	return false
}
