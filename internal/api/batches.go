package api

import (
	"context"
	"iter"
	"net/http"
	"sync"
	"sync/atomic"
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
	return sendBatches(ctx, maxBatchesInFlight, keys, size, send)
}

// SendBatchesInOrder is like SendBatches, but sends one batch after another.
func SendBatchesInOrder[K any](ctx context.Context, keys iter.Seq2[K, error], size func(K) int,
	send func(context.Context, []K) error,
) error {
	return sendBatches(ctx, 1, keys, size, send)
}

func sendBatches[K any](ctx context.Context, inFlight int, keys iter.Seq2[K, error], size func(K) int,
	send func(context.Context, []K) error,
) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	batches := make(chan []K)
	var wg sync.WaitGroup
	for range inFlight {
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
