package syncx

import (
	"runtime"
	"sync"
	"sync/atomic"
)

// ParallelFor calls f(i) for each i in [0, n), on up to GOMAXPROCS goroutines. It returns when all
// calls have returned.
func ParallelFor(n int, f func(i int)) {
	var taken atomic.Int64
	var wg sync.WaitGroup
	for range min(n, runtime.GOMAXPROCS(0)) {
		wg.Go(func() {
			for i := int(taken.Add(1)); i <= n; i = int(taken.Add(1)) {
				f(i - 1)
			}
		})
	}
	wg.Wait()
}
