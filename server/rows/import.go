package rows

import (
	"context"
	"fmt"
	"iter"
	"sync"
	"time"

	"chainmail/server/api"
)

const workers = 16

// Import writes each row to the kv actor with its key, several in parallel, and returns how many
// were acknowledged. It stops at the first error. A put with an unknown outcome is repeated, which
// is safe because it writes the same value. timeout limits each put, including its repetitions.
func Import(ctx context.Context, c *api.Client, list iter.Seq2[Row, error], timeout time.Duration,
	progress func(n int)) (int, error) {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	var mu sync.Mutex
	done := 0
	var wg sync.WaitGroup
	rows := make(chan Row)
	for range workers {
		wg.Go(func() {
			for r := range rows {
				if err := put(ctx, c, r, timeout); err != nil {
					cancel(fmt.Errorf("line %d, key %s: %w", r.Line, r.Key, err))
					continue
				}
				mu.Lock()
				done++
				progress(done)
				mu.Unlock()
			}
		})
	}
	for r, err := range list {
		if err != nil {
			cancel(err)
		}
		if ctx.Err() != nil {
			break
		}
		rows <- r
	}
	close(rows)
	wg.Wait()
	return done, context.Cause(ctx)
}

func put(ctx context.Context, c *api.Client, r Row, timeout time.Duration) error {
	ctx, done := context.WithTimeout(ctx, timeout)
	defer done()
	_, err := api.AskActor.At("kv", r.Key, "put").Idempotent().Call(ctx, c, api.MakeMessage(r.Value))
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
