//go:build unix && (!linux || race)

package transport

import "syscall"

// Only Linux allows programs to make raw system calls. The race detector needs the ordinary calls to see
// which memory they use.
var rawRead, rawWrite = syscall.Read, syscall.Write
