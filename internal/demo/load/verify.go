package load

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"

	"chainmail/internal/api"
	"chainmail/rpc"
)

const verifiers = 16

// Stop stops sending requests and waits for the running ones. Verify can be called afterwards.
func (l *Load) Stop() {
	l.stop()
	l.wg.Wait()
}

// Verify reads every counter and every row back after Stop, and returns the report of the whole
// load. It calls progress, concurrently, with the approximate number of keys read so far.
func (l *Load) Verify(ctx context.Context, endpoints []string, progress func(n int)) (Report, error) {
	c := l.cfg.client()
	c.SetEndpoints(endpoints)
	defer c.Close()
	var wg sync.WaitGroup
	var next, verified atomic.Int64
	var first atomic.Pointer[error]
	for range verifiers {
		wg.Go(func() {
			for first.Load() == nil {
				k := int(next.Add(1) - 1)
				if k >= len(l.counters)+len(l.rows) {
					return
				}
				if err := l.verify(ctx, c, k, &verified); err != nil {
					first.CompareAndSwap(nil, &err)
				}
				progress(k + 1)
			}
		})
	}
	wg.Wait()
	l.mu.Lock()
	defer l.mu.Unlock()
	l.report.Reads = l.reads.Load()
	l.report.Verified = int(verified.Load())
	if err := first.Load(); err != nil {
		return l.report, *err
	}
	return l.report, nil
}

func (l *Load) verify(ctx context.Context, c *api.Client, k int, verified *atomic.Int64) error {
	if k < len(l.counters) {
		sum, err := c.Count(ctx, counterKey(k))
		if err != nil {
			return err
		}
		x := &l.counters[k]
		if acked := x.acked.Load(); sum < acked {
			l.recordLost(acked-sum, "counter %s is %d after %d acknowledged adds", counterKey(k), sum, acked)
		} else if sum > x.tried.Load() {
			l.wrong("counter %s is %d after %d attempted adds", counterKey(k), sum, x.tried.Load())
		}
		return nil
	}
	x := &l.rows[k-len(l.counters)]
	b, _, err := c.Get(ctx, x.key)
	if errors.Is(err, rpc.ErrNotFound) {
		l.recordLost(1, "row %s is not found", x.key)
		return nil
	}
	if err != nil {
		return err
	}
	if text := x.check(b, x.acked.Load()); text != "" {
		l.recordLost(1, "row %s: %s", x.key, text)
		return nil
	}
	verified.Add(1)
	return nil
}

func (l *Load) recordLost(n int64, format string, args ...any) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.report.Lost += n
	l.example(format, args...)
}
