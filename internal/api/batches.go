package api

import (
	"context"
	"fmt"
	"iter"
	"net/http"
	"sync"
	"sync/atomic"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/kinds"
	"chainmail/rpc"
)

const (
	// maxBatchKeys and maxBatchBytes limit one request of a restore or an import. A larger key is
	// sent alone. In base64, a batch stays below the 1 MiB that nginx allows by default.
	maxBatchKeys  = 1024
	maxBatchBytes = 640 << 10
	// maxBatchesInFlight is the number of such requests that a client sends concurrently.
	maxBatchesInFlight = 4
	// maxWritesPerBatch is the number of keys that a member writes concurrently for one request.
	// Concurrent writes share their frames and their syncs of the disk. Many more would queue for
	// so long that owners resend them, and would delay other calls.
	maxWritesPerBatch = 64
)

// SendBatches groups keys into batches that fit in a request, and calls send for several batches
// concurrently. size returns the bytes of a key, with its name. SendBatches stops at the first error of
// keys or send, and returns it once all calls of send have returned.
func SendBatches[K any](ctx context.Context, keys iter.Seq2[K, error], size func(K) int,
	send func(context.Context, []K) error,
) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	batches := make(chan []K)
	var wg sync.WaitGroup
	for range maxBatchesInFlight {
		wg.Go(func() {
			for batch := range batches { // continues after an error, or flush could block forever
				if err := send(ctx, batch); err != nil {
					cancel(err)
				}
			}
		})
	}
	var batch []K
	bytes := 0
	flush := func() {
		if len(batch) > 0 && ctx.Err() == nil {
			batches <- batch
		}
		batch = nil
		bytes = 0
	}
	var readErr error
	for k, err := range keys {
		readErr = err
		if err != nil || ctx.Err() != nil {
			break
		}
		n := size(k)
		if len(batch) == maxBatchKeys || bytes+n > maxBatchBytes {
			flush()
		}
		batch = append(batch, k)
		bytes += n
	}
	flush()
	close(batches)
	wg.Wait()
	if err := context.Cause(ctx); err != nil {
		return err
	}
	return readErr
}

// writeBatch calls write concurrently with the numbers below n, and stops at the first error.
func (h *actorHandlers) writeBatch(ctx context.Context, n int, write func(ctx context.Context, i int) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	// The batches of a client leave most of the member's queue to other calls.
	capacity := max(h.node.Admin().Limits().Queued/(4*maxBatchesInFlight), 1)
	var next atomic.Int64
	var wg sync.WaitGroup
	for range min(n, maxWritesPerBatch, capacity) {
		wg.Go(func() {
			for ctx.Err() == nil {
				i := int(next.Add(1)) - 1
				if i >= n {
					return
				}
				if err := write(ctx, i); err != nil {
					cancel(err)
				}
			}
		})
	}
	wg.Wait()
	return context.Cause(ctx)
}

// partialBatchError returns the error for a batch that failed after it may have overwritten some
// keys. It turns retryable errors (503 and 429) into unknown-outcome. Otherwise the client would
// send its retry as a first attempt, which could overwrite writes made in the meantime.
func partialBatchError(err error) error {
	if s := problemOf(err).Status; s == http.StatusServiceUnavailable || s == http.StatusTooManyRequests {
		return problem("unknown-outcome", "some keys may have been overwritten: %v", err)
	}
	return err
}

// ImportRequest is a batch of values for keys of the type kv. They are written in no particular
// order, and not atomically.
type ImportRequest struct {
	Rows []ImportRow `json:"rows"`
}

// ImportRow is the name of a key and its new value.
type ImportRow struct {
	Key   []byte `json:"key_base64"`
	Value []byte `json:"value_base64"`
}

// importRows puts a batch of kv values. All puts have the request ID of the batch, so a retry by
// Client skips the rows that were written, and keeps what callers have written to them since.
func (h *actorHandlers) importRows(ctx context.Context, r *http.Request, q ImportRequest) (struct{}, error) {
	if typ := r.PathValue("type"); typ != kinds.KV {
		return struct{}{}, problem("bad-request", "only keys of the type kv can be imported, not of %.64q", typ)
	}
	if len(q.Rows) > maxBatchKeys {
		return struct{}{}, problem("bad-request", "the request has %d rows; send at most %d", len(q.Rows), maxBatchKeys)
	}
	for _, row := range q.Rows { // Options.Allow may decide by the key
		put := rpc.Message{Type: kinds.KV, Key: string(row.Key), Method: kinds.Put}
		if err := h.auth.authorizeCall(r, put); err != nil {
			return struct{}{}, fmt.Errorf("key %q: %w", row.Key, err)
		}
	}
	call := calls.Call{Request: protocol.Request{Method: kinds.Put}, Idempotent: true}
	if err := readCallOptions(r, &call); err != nil {
		return struct{}{}, err
	}
	err := h.writeBatch(ctx, len(q.Rows), func(ctx context.Context, i int) error {
		put := call
		put.Key = protocol.Key{Type: kinds.KV, Name: string(q.Rows[i].Key)}
		put.Body = q.Rows[i].Value
		_, err := calls.Of(h.node).Do(ctx, put)
		return err
	})
	if err != nil {
		return struct{}{}, partialBatchError(err)
	}
	return struct{}{}, nil
}
