package server

import (
	"cmp"
	"runtime/debug"
)

// initialMemoryLimit is the Go runtime's soft memory limit at process start: the value of
// GOMEMLIMIT, or no limit.
var initialMemoryLimit = debug.SetMemoryLimit(-1)

// limitMemory sets the soft memory limit of the process to n bytes. Zero restores
// initialMemoryLimit.
func limitMemory(n int64) { debug.SetMemoryLimit(cmp.Or(n, initialMemoryLimit)) }
