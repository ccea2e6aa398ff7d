package syncx

import (
	"context"
	"iter"
	"sync"
)

// Result is what one target of FanOut has answered.
type Result[T, V any] struct {
	Target T
	Value  V
	Err    error
}

// FanOut calls ask concurrently for each target. It yields the target's index and the result, in the order
// in which the results arrive. Leaving the loop cancels the context of the other calls, and waits for them.
func FanOut[T, V any](ctx context.Context, targets []T, ask func(context.Context, T) (V, error)) iter.Seq2[int, Result[T, V]] {
	return func(yield func(int, Result[T, V]) bool) {
		var wg sync.WaitGroup
		defer wg.Wait()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		results := make([]Result[T, V], len(targets))
		arrived := make(chan int, len(targets)) // so no call waits for the loop
		for i, target := range targets {
			wg.Go(func() {
				value, err := ask(ctx, target)
				results[i] = Result[T, V]{target, value, err}
				arrived <- i
			})
		}
		for range targets {
			if i := <-arrived; !yield(i, results[i]) {
				return
			}
		}
	}
}
