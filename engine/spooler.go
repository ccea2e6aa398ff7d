package engine

import (
	"context"
	"runtime"
	"time"

	"chainmail/engine/core"
	"chainmail/engine/protocol"
)

// Spools is the part of a Store that takes bulk copies. *store.Store documents the methods. They may be
// slow, but must return when ctx is done.
type Spools interface {
	Spool(ctx context.Context, shard int, puts []protocol.Put, yield func()) (protocol.SpoolSize, error)
	Seal(ctx context.Context, shard int, yield func()) (hasTables bool, err error)
	Ingest(ctx context.Context, shards []int) error
}

// spooler carries out the core.Spool and core.Ingest effects of all shards, on a goroutine of its own. So
// the writes of calls do not wait in the committer while a bulk copy is encoded and written.
type spooler struct {
	e    *Engine
	jobs chan core.Effect // a core has at most one unanswered job, so a send never blocks

	open    uint64 // a bit for each shard whose spool has copies, and is not sealed
	sealed  []int  // shards whose tables wait for those of the others
	yielder yielder
}

// ingestDelay is how long the tables of one shard may wait for those of the others. Each ingestion
// stops all writes for a few syncs, and causes a flush and compactions.
const ingestDelay = time.Second

func (s *spooler) start(e *Engine) {
	s.e = e
	s.jobs = make(chan core.Effect, protocol.Shards)
	e.wg.Go(s.run)
}

func (s *spooler) run() {
	var due <-chan time.Time
	for {
		var err error
		isDue := false
		select {
		case job := <-s.jobs:
			err = s.do(job)
		case <-due:
			isDue = true
		case <-s.e.ctx.Done():
			return
		}
		switch {
		case err != nil || len(s.sealed) == 0:
		case isDue || s.open == 0:
			err = s.ingest(s.sealed)
			s.sealed = nil
			due = nil
		case due == nil:
			due = time.After(ingestDelay)
		}
		if err != nil {
			s.e.commits.fail(err)
			return
		}
	}
}

func (s *spooler) do(job core.Effect) error {
	ctx, store := s.e.ctx, s.e.cfg.Store
	if job, ok := job.(*core.Spool); ok {
		s.open |= 1 << job.Shard
		size, err := store.Spool(ctx, job.Shard, job.Puts, s.yielder.yield)
		if err == nil {
			s.e.continueTransfer(&core.Spooled{Shard: job.Shard, SpoolSize: size})
		}
		return err
	}
	shard := job.(*core.Ingest).Shard
	s.open &^= 1 << shard
	hasTables, err := store.Seal(ctx, shard, s.yielder.yield)
	if err != nil || hasTables {
		s.sealed = append(s.sealed, shard)
		return err
	}
	return s.ingest([]int{shard})
}

func (s *spooler) ingest(shards []int) error {
	if err := s.e.cfg.Store.Ingest(s.e.ctx, shards); err != nil {
		return err
	}
	for _, shard := range shards {
		s.e.give(&core.Ingested{Shard: shard}) // calls may wait for it, so it is no transfer
	}
	return nil
}

// yielder makes background work give way to the other goroutines and threads of the machine.
type yielder struct {
	calls int
	next  time.Time
}

const (
	// timeSlice is how long the work runs between two yields.
	timeSlice = 100 * time.Microsecond
	// After a long wait, the work runs for 1/maxWaitRatio of that. So it goes on under any load.
	maxWaitRatio = 3
	// callsPerClock saves most reads of the clock.
	callsPerClock = 16
)

// yield is called every few microseconds. After each slice of time, it lets all that are waiting run first.
func (y *yielder) yield() {
	y.calls++
	if y.calls%callsPerClock != 0 {
		return
	}
	began := time.Now()
	if began.Before(y.next) {
		return
	}
	runtime.Gosched()
	yieldProcessor()
	now := time.Now()
	y.next = now.Add(max(timeSlice, now.Sub(began)/maxWaitRatio))
}
