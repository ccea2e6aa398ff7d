package demo

import (
	"context"
	"fmt"
	"time"
)

const (
	// stallTimeout is the time without progress after which the demo fails. No step has a
	// timeout of its own, because a busy machine or a large input can make each of them slow.
	stallTimeout = 2 * time.Minute
	// noTimeout is a duration that never expires in practice.
	noTimeout = 365 * 24 * time.Hour
)

var errStalled = fmt.Errorf("no progress for %s", stallTimeout)

// watchdog ends the demo when it makes no progress. It is safe for concurrent use.
type watchdog struct {
	timer  *time.Timer
	cancel context.CancelCauseFunc
}

// startWatchdog returns a context that ends with the cause errStalled if reset is not called for
// stallTimeout.
func startWatchdog(ctx context.Context) (context.Context, *watchdog) {
	ctx, cancel := context.WithCancelCause(ctx)
	timer := time.AfterFunc(stallTimeout, func() { cancel(errStalled) })
	return ctx, &watchdog{timer: timer, cancel: cancel}
}

// reset records progress of the current phase. Answers to the load do not count unless the phase
// waits for them, because they continue while a change is stuck.
func (w *watchdog) reset() { w.timer.Reset(stallTimeout) }

// stop ends the watchdog's context.
func (w *watchdog) stop() {
	w.cancel(nil)
	w.timer.Stop()
}
