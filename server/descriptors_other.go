//go:build !unix

package server

import "math"

// descriptors returns the maximum number of open file descriptors. Non-Unix systems are treated as
// having no limit.
func descriptors() int64 { return math.MaxInt64 }
