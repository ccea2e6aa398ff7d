// Package batch divides the keys of a restore or an import into requests, and writes those of one request.
package batch

import (
	"context"
	"iter"
	"sync"
	"sync/atomic"
)

const (
	// MaxKeys and maxBytes limit one request of a restore or an import. A larger key is
	// sent alone. In base64, a batch stays below the 1 MiB that nginx allows by default.
	MaxKeys  = 1024
	maxBytes = 640 << 10
	// maxInFlight is the number of such requests that a client sends concurrently.
	maxInFlight = 4
	// maxWrites is the number of keys that a member writes concurrently for one request.
	// Concurrent writes share their frames and their syncs of the disk. Many more would queue for
	// so long that owners resend them, and would delay other calls.
	maxWrites = 64
)

// Send groups keys into batches that fit in a request, and calls send for several batches
// concurrently. size returns the bytes of a key, with its name. Send stops at the first error of
// keys or send, and returns it once all calls of send have returned.
func Send[K any](ctx context.Context, keys iter.Seq2[K, error], size func(K) int,
	send func(context.Context, []K) error,
) error {
	return sendBatches(ctx, maxInFlight, keys, size, send)
}

// SendInOrder is like Send, but sends one batch after another.
func SendInOrder[K any](ctx context.Context, keys iter.Seq2[K, error], size func(K) int,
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
		if len(batch) == MaxKeys || bytes+n > maxBytes {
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

// Write calls write concurrently with the numbers below n, and stops at the first error. queued is the
// member's limit of queued calls.
func Write(ctx context.Context, queued, n int, write func(ctx context.Context, i int) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	// The batches of a client leave most of the member's queue to other calls.
	capacity := max(queued/(4*maxInFlight), 1)
	var next atomic.Int64
	var wg sync.WaitGroup
	for range min(n, maxWrites, capacity) {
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
