package engine

import (
	"context"
	"sync"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
	"chainmail/internal/syncx"
)

// reporter submits the cores' reports to Raft. A newer report replaces an unsent one of the same
// kind. Failures are not retried here, because the core repeats a report until the placement
// reflects it.
type reporter struct {
	e    *Engine
	wake chan struct{} // capacity 1

	mu   sync.Mutex
	next [protocol.ReportPinned + 1]*core.Report
}

func (r *reporter) put(x core.Report) {
	r.mu.Lock()
	x.Shard = 0 // the report is for the whole member
	r.next[x.What] = &x
	r.mu.Unlock()
	syncx.Signal(r.wake)
}

func (r *reporter) run() {
	for {
		select {
		case <-r.wake:
		case <-r.e.ctx.Done():
			return
		}
		r.mu.Lock()
		todo := r.next
		clear(r.next[:])
		r.mu.Unlock()
		for _, x := range todo {
			if x == nil {
				continue
			}
			ctx, done := context.WithTimeout(r.e.ctx, reportTimeout)
			if err := r.e.cfg.Cluster.Report(ctx, *x); err != nil {
				r.e.log.Debug("report failed", "version", x.StageBegan, "error", err)
			}
			done()
		}
	}
}
