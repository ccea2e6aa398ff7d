//go:build unix

package server

import (
	"math"
	"syscall"
)

// descriptors returns the maximum number of open file descriptors (the soft RLIMIT_NOFILE), or
// math.MaxInt64 if the limit cannot be read.
func descriptors() int64 {
	var l syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &l); err != nil {
		return math.MaxInt64
	}
	return int64(min(uint64(l.Cur), math.MaxInt64))
}
