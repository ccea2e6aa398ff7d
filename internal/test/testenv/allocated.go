package testenv

import "runtime"

// AllocatedBytes returns what the whole process allocates while f runs, also what is freed again. The test must
// not be parallel.
func AllocatedBytes(f func()) int {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return int(after.TotalAlloc - before.TotalAlloc)
}
