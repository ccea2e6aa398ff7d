package engine

import "syscall"

// yieldThread lets the threads run that wait for this processor, also those of other programs.
func yieldThread() { syscall.Syscall(syscall.SYS_SCHED_YIELD, 0, 0, 0) }
