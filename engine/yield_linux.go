package engine

import "syscall"

// yieldProcessor lets other threads run, such as those of a member on the same machine. It returns at once if
// none is waiting.
func yieldProcessor() { syscall.Syscall(syscall.SYS_SCHED_YIELD, 0, 0, 0) }
