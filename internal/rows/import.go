package rows

import (
	"context"
	"fmt"
	"iter"
	"sync"
	"time"

	"chainmail/internal/api"
)

// Import writes each row to the kv actor with its key, in concurrent batches, and returns how many
// were acknowledged. It stops at the first error. A batch with an unknown outcome is retried
// without writing any row twice, and fails once the keys can no longer recognize the retry; see
// api.Problem.Expired. timeout limits each batch with its retries.
func Import(ctx context.Context, c *api.Client, list iter.Seq2[Row, error], timeout time.Duration,
	progress func(n int)) (int, error) {
	var mu sync.Mutex
	done := 0
	size := func(r Row) int { return len(r.Key) + len(r.Value) }
	err := api.SendBatches(ctx, list, size, func(ctx context.Context, batch []Row) error {
		if err := put(ctx, c, batch, timeout); err != nil {
			return fmt.Errorf("lines %d to %d: %w", batch[0].Line, batch[len(batch)-1].Line, err)
		}
		mu.Lock()
		defer mu.Unlock()
		done += len(batch)
		progress(done)
		return nil
	})
	return done, err
}

func put(ctx context.Context, c *api.Client, batch []Row, timeout time.Duration) error {
	ctx, done := context.WithTimeout(ctx, timeout)
	defer done()
	var q api.ImportRequest
	for _, r := range batch {
		q.Rows = append(q.Rows, api.ImportRow{Key: []byte(r.Key), Value: r.Value})
	}
	_, err := api.Import.At("kv").Call(ctx, c, q)
	return err
}

// Each returns an iterator over list, for use with Import.
func Each(list []Row) iter.Seq2[Row, error] {
	return func(yield func(Row, error) bool) {
		for _, r := range list {
			if !yield(r, nil) {
				return
			}
		}
	}
}
