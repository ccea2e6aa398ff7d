package server

import (
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// timerSlack lets the kernel delay the timers of a member. Go's monitor thread then polls once in each
	// millisecond, instead of every 20 µs. That saves a fifth of the row million/processor.
	timerSlack = time.Millisecond
	// kernelTimerSlack is the default of Linux. Any other value is an operator's choice.
	kernelTimerSlack = 50 * time.Microsecond
)

// raiseTimerSlack sets timerSlack for all threads, and so for those that they create. It does nothing in a
// program with cgo, whose threads Go does not know.
func raiseTimerSlack() {
	if ns, err := unix.PrctlRetInt(unix.PR_GET_TIMERSLACK, 0, 0, 0, 0); err == nil && time.Duration(ns) == kernelTimerSlack {
		syscall.AllThreadsSyscall(syscall.SYS_PRCTL, unix.PR_SET_TIMERSLACK, uintptr(timerSlack), 0)
	}
}
