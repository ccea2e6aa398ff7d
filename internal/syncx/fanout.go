package syncx

import "sync"

// FanOut calls f concurrently for each element of list, and returns the results in the same order.
func FanOut[A, B any](list []A, f func(A) B) []B {
	out := make([]B, len(list))
	var wg sync.WaitGroup
	for i, a := range list {
		wg.Go(func() { out[i] = f(a) })
	}
	wg.Wait()
	return out
}
