package coordinator

import (
	"context"
	"fmt"
	"sync"
	"time"

	"chainmail/coordinator/command"
	"chainmail/coordinator/membership"
)

// reportDelayPerMember, multiplied by the number of members, is how long the leader collects
// progress reports to commit them in one Raft entry. It waits at most a quarter of the heartbeat
// timeout. Nearly all members report in each step, and each entry costs every member work in
// proportion to their number. With an entry for each report, the cost for each member would be
// quadratic.
const reportDelayPerMember = 500 * time.Microsecond

// reportBatcher collects the members' progress reports, so that the leader can commit many in one
// Raft entry.
type reportBatcher struct {
	mu   sync.Mutex
	open *reportBatch
}

type reportBatch struct {
	reports []membership.Report
	done    chan struct{} // closed when result and err are set
	result  membership.Result
	err     error
}

// add adds progress reports to the batch for the next Raft entry, and returns that batch. isFirst
// is true if this call started the batch; the caller must then close it with seal.
func (r *reportBatcher) add(reports []membership.Report) (b *reportBatch, isFirst bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	isFirst = r.open == nil
	if isFirst {
		r.open = &reportBatch{done: make(chan struct{})}
	}
	r.open.reports = append(r.open.reports, reports...)
	return r.open, isFirst
}

func (r *reportBatcher) seal() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.open = nil
}

// commitReports commits the progress reports of cmd in one Raft entry with those that arrive
// shortly before or after them. Only the leader calls it.
func (c *proposer) commitReports(ctx context.Context, cmd membership.Command) (membership.Result, error) {
	b, isFirst := c.reports.add(cmd.Report)
	if !isFirst { // the caller that has started the batch commits it
		select {
		case <-b.done:
			return b.result, b.err
		case <-ctx.Done():
			return membership.Result{}, fmt.Errorf("%w: %w", ErrUnknownOutcome, ctx.Err())
		}
	}
	defer close(b.done)
	c.sleep(ctx, min(time.Duration(len(c.Placement().Members))*reportDelayPerMember, c.cfg.Heartbeat/4))
	c.reports.seal()
	entry, err := command.Encode(membership.Command{At: cmd.At, Report: b.reports})
	if err != nil {
		b.err = err
		return membership.Result{}, err
	}
	b.result, b.err = c.appendIfEffective(ctx, entry)
	return b.result, b.err
}
