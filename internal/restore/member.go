package restore

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/batch"
	"chainmail/internal/member"
	"chainmail/internal/snapshot"
	"chainmail/internal/syncx"
	"chainmail/internal/upgrade"
	"chainmail/rpc"
)

const (
	// WriteTimeout bounds all attempts to write one batch. It outlasts the restart of a member.
	WriteTimeout = 2 * time.Minute
	// controlTimeout bounds the wait for a leader.
	controlTimeout = 30 * time.Second
	// overloadPause is the pause before a key is sent again to an owner that has no room for it.
	overloadPause = 100 * time.Millisecond
)

// Batch is a request to restore some keys.
type Batch struct {
	Keys           []snapshot.Key
	Options        kinds.RestoreOptions
	ClusterVersion int    // that the pages need
	Pause          string // the ID of a Pause, or "". If that has ended, no key is written.
}

// Restored is the result of restoring keys from a snapshot: how many were written, already had the
// same state, or kept a different one.
type Restored struct {
	Written int `json:"written"` // set to the state in the snapshot
	Same    int `json:"same"`    // already had that state
	// Kept has the indexes of the keys that have a different state, and were kept because Overwrite was
	// not set or DryRun was.
	Kept []int `json:"kept,omitempty"`

	// See Result.
	Expired      int `json:"expired,omitempty"`
	Erased       int `json:"erased,omitempty"`
	DeadLetters  int `json:"dead_letters,omitempty"`
	PausedRuns   int `json:"paused_runs,omitempty"`
	SkippedTicks int `json:"skipped_ticks,omitempty"`
}

// Member is the Cluster of a member, as that member sees it.
type Member struct {
	self   *member.Self
	queued int
	// Marks may be replaced by one that outlives this value, if that serves only one batch.
	Marks *MarkCache
}

// OnMember returns the Cluster of self. queued is its limit of queued calls.
func OnMember(self *member.Self, queued int) Member { return Member{self, queued, new(MarkCache)} }

// CurrentPlacement implements Cluster.
func (m Member) CurrentPlacement(ctx context.Context) (membership.Placement, error) {
	try, done := context.WithTimeout(ctx, controlTimeout)
	defer done()
	p, err := m.self.Coordinator.LeaderPlacement(try)
	if err != nil { // the types and the cluster version cannot change without a leader
		p = m.self.Coordinator.Placement()
	}
	if p.ClusterID == "" {
		return *p, member.ErrNoCluster
	}
	return *p, ctx.Err()
}

// BeginPause implements Cluster.
func (m Member) BeginPause(ctx context.Context, p Pause) error {
	ctx, done := context.WithTimeout(ctx, controlTimeout)
	defer done()
	if p.IsShared {
		return m.self.PauseDelivery(ctx)
	}
	return m.self.BeginRestore(ctx, p.RunningRestore)
}

// EndPause implements Cluster.
func (m Member) EndPause(ctx context.Context, p Pause) error {
	ctx, done := context.WithTimeout(ctx, controlTimeout)
	defer done()
	if p.IsShared {
		return m.self.ResumeDelivery(ctx)
	}
	return m.self.EndRestore(ctx, p.ID)
}

// Write implements Cluster.
func (m Member) Write(ctx context.Context, b Batch) (Restored, error) {
	ctx, done := context.WithTimeout(ctx, WriteTimeout)
	defer done()
	if err := m.Prepare(ctx, b); err != nil {
		return Restored{}, err
	}
	return m.WritePrepared(ctx, b, retryingSender{m.self}, calls.Call{})
}

// retryingSender repeats a call that was refused for lack of room, until its context ends.
type retryingSender struct{ calls.Sender }

func (s retryingSender) Do(ctx context.Context, c calls.Call) (protocol.Result, error) {
	for {
		r, err := s.Sender.Do(ctx, c)
		if !errors.Is(err, rpc.ErrOverloaded) || !syncx.Sleep(ctx, overloadPause) {
			return r, err
		}
	}
}

// Prepare checks that the cluster may take a batch, and announces its imported records. It writes no key.
func (m Member) Prepare(ctx context.Context, b Batch) error {
	// Without its pause, messages would reach the keys that the restore overwrites.
	check := func(p *membership.Placement) error {
		switch {
		case b.ClusterVersion > p.Cluster():
			return &VersionError{Want: b.ClusterVersion, Have: p.Cluster()}
		case b.Pause != "" && !p.Delivery.HasRestore(b.Pause):
			return ErrPauseEnded
		}
		return nil
	}
	if check(m.self.Coordinator.Placement()) != nil {
		if err := m.catchUp(ctx); err != nil {
			return fmt.Errorf("member %s %w: %w", m.self.ID, ErrLagging, err)
		}
	}
	if err := check(m.self.Coordinator.Placement()); err != nil {
		return err
	}
	if b.Options.DryRun {
		return nil
	}
	return m.announceImports(ctx, b.Keys)
}

// catchUp waits until this member has the leader's placement.
func (m Member) catchUp(ctx context.Context) error {
	p, err := m.self.Coordinator.LeaderPlacement(ctx)
	if err != nil {
		return err
	}
	return m.self.Coordinator.Await(ctx, func(own *membership.Placement) bool { return own.Revision >= p.Revision })
}

// announceImports makes all owners look for the imported records among keys, until those expire.
func (m Member) announceImports(ctx context.Context, keys []snapshot.Key) error {
	var until due.Wall
	for _, k := range keys {
		if dedup.IsImported(k.Type, k.Key) {
			until = max(until, dedup.ImportExpiresAt(k.Pages, due.Wall(m.self.Wall())))
		}
	}
	if uint64(until) <= m.self.Coordinator.Placement().Delivery.ImportsUntil {
		return nil
	}
	// Without the added hour, most batches would need a new placement.
	return m.self.ControlDelivery(ctx, membership.DeliveryCommand{ImportsUntil: uint64(until.Add(time.Hour))})
}

// WritePrepared writes the keys of a batch through s, after Prepare. call may have a request ID, with which the
// batch is safe to repeat.
func (m Member) WritePrepared(ctx context.Context, b Batch, s calls.Sender, call calls.Call) (Restored, error) {
	if b.Options.DryRun {
		call = calls.Call{} // a request ID would be written to each key's dedup table
	} else if err := m.redactErased(ctx, b); err != nil {
		return Restored{}, err
	}
	if b.Pause != "" {
		var watcher sync.WaitGroup
		defer watcher.Wait()
		var cancel context.CancelCauseFunc
		ctx, cancel = context.WithCancelCause(ctx)
		defer cancel(nil)
		watcher.Go(func() { // the owners would refuse each retry
			if m.self.Coordinator.Await(ctx, func(p *membership.Placement) bool { return !p.Delivery.HasRestore(b.Pause) }) == nil {
				cancel(ErrPauseEnded)
			}
		})
	}
	if b.Options.Hold || m.self.Coordinator.Placement().Cluster() >= upgrade.HeldWork {
		b.Options.Pause = b.Pause
	}
	answers := make([]kinds.RestoreAnswer, len(b.Keys))
	err := batch.Write(ctx, m.queued, len(b.Keys), func(ctx context.Context, i int) (err error) {
		c := call
		c.Key = keyOf(b.Keys[i])
		answers[i], err = calls.Restore(ctx, s, c, b.Keys[i].Pages, b.Options)
		return err
	})
	var out Restored
	for i, a := range answers {
		out.DeadLetters += a.DeadLetters
		out.PausedRuns += a.PausedRuns
		out.SkippedTicks += a.SkippedTicks
		switch a.Restored {
		case kinds.Written:
			out.Written++
		case kinds.Same:
			out.Same++
		case kinds.Kept:
			out.Kept = append(out.Kept, i)
		case kinds.Expired:
			out.Expired++
		case kinds.Erased:
			out.Erased++
		}
	}
	return out, err
}
