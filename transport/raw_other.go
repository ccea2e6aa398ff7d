//go:build unix && (!linux || race)

package transport

import "syscall"

// rawRead and rawWrite are ordinary system calls here. Only Linux supports raw system calls, and
// the race detector needs the ordinary ones to see which memory they access.
var rawRead, rawWrite = syscall.Read, syscall.Write
