package backup

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"chainmail/admin"
	"chainmail/coordinator/membership"
	"chainmail/internal/backup/destination"
	"chainmail/internal/peer"
	"chainmail/internal/snapshot"
	"chainmail/internal/syncx"
)

// Member is what a Scheduler needs of its member. member.Backups implements it.
type Member interface {
	snapshot.Source
	peer.Network
	// ID returns the ID of this member.
	ID() string
	IsLeader() bool
	Placement() *membership.Placement
	Await(ctx context.Context, met func(*membership.Placement) bool) error
	ControlDelivery(ctx context.Context, cmd membership.DeliveryCommand) error
	// Now returns the cluster time.
	Now() time.Time
	// AskOthers returns the status of the leader, or on the leader that of all members.
	AskOthers(ctx context.Context) []admin.MemberStatus
}

const (
	// pollInterval is how often a member checks whether it is the leader.
	pollInterval = time.Second
	// askInterval is how often the others ask the leader for its status, besides after each backup.
	askInterval = 10 * time.Second
	// raftTimeout bounds a request to the Raft log.
	raftTimeout = 10 * time.Second
	// A failed backup is repeated after firstRetry, and then less often, because a full one is costly.
	firstRetry, maxRetry = 2 * time.Second, time.Hour
	// maxErrorBytes bounds the error in a status, of which a part comes from the destination.
	maxErrorBytes = 1000
	// snapshotPrefix begins the IDs of the running snapshots of scheduled backups.
	snapshotPrefix = "backup-"
)

// Scheduler makes backups while its member is the leader, and follows their status while it is not.
// Status may be called from any goroutine.
type Scheduler struct {
	member  Member
	dest    *destination.Destination // nil: this member makes no backups
	policy  Policy
	log     hclog.Logger
	started time.Time

	mu      sync.Mutex
	last    time.Time // see admin.BackupStatus
	failure string
}

// NewScheduler returns a Scheduler, and adds its handler to m. With a nil dest, it only ends the snapshots
// of earlier leaders.
func NewScheduler(m Member, dest *destination.Destination, p Policy, log hclog.Logger) *Scheduler {
	s := &Scheduler{member: m, dest: dest, policy: p, log: log, started: time.Now()}
	requestFile.Handle(m.Mux(), s.canRead)
	return s
}

// Status returns what this member knows about backups, or nil if it makes none.
func (s *Scheduler) Status() *admin.BackupStatus {
	if s.dest == nil {
		return nil
	}
	status := &admin.BackupStatus{To: s.dest.Join(s.member.Placement().ClusterID).String(), Every: s.policy.Every}
	s.mu.Lock()
	status.Last = s.last
	status.Error = s.failure
	s.mu.Unlock()
	status.Age = time.Since(s.started)
	if !status.Last.IsZero() {
		status.Age = max(s.member.Now().Sub(status.Last), 0)
	}
	return status
}

// StatusOf returns the status of a cluster's backups: that of the leader, or else the one with the newest
// backup. It returns nil if no member makes backups.
func StatusOf(members []admin.MemberStatus) (best *admin.BackupStatus) {
	for _, m := range members {
		if m.Leader && isKnown(m.Backup) {
			return m.Backup
		}
		if m.Backup != nil && (!isKnown(best) || m.Backup.Last.After(best.Last)) {
			best = m.Backup
		}
	}
	return best
}

// isKnown reports whether a status is more than that of a member that has just started.
func isKnown(s *admin.BackupStatus) bool { return s != nil && (!s.Last.IsZero() || s.Error != "") }

// Run works until ctx ends, and then closes the destination.
func (s *Scheduler) Run(ctx context.Context) {
	if s.dest == nil {
		s.endSnapshotsOfOthers(ctx)
		return
	}
	defer s.dest.Close()
	var asked time.Time
	var version uint64 // of the placement at that time; each backup raises it
	for syncx.Sleep(ctx, pollInterval) {
		p := s.member.Placement()
		switch {
		case len(p.Base) == 0: // the cluster is not formed
		case s.member.IsLeader():
			s.lead(ctx)
		case p.Version != version || time.Since(asked) >= askInterval:
			s.learnStatus(ctx)
			asked = time.Now()
			version = p.Version
		}
	}
}

func (s *Scheduler) learnStatus(ctx context.Context) {
	if status := StatusOf(s.member.AskOthers(ctx)); isKnown(status) {
		s.noteLast(status.Last)
		s.noteFailure(status.Error)
	}
}

func (s *Scheduler) noteLast(began time.Time) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.last = began
}

func (s *Scheduler) noteFailure(text string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.failure = strings.ToValidUTF8(text[:min(len(text), maxErrorBytes)], "")
}

// lead makes backups until this member is no longer the leader.
func (s *Scheduler) lead(ctx context.Context) {
	ctx, depose := context.WithCancel(ctx)
	var watcher sync.WaitGroup
	defer watcher.Wait()
	watcher.Go(func() {
		defer depose()
		for syncx.Sleep(ctx, pollInterval) && s.member.IsLeader() {
		}
	})
	if !isKnown(s.Status()) {
		s.learnStatus(ctx) // the destination may be down, and unable to tell
	}
	l := leader{Scheduler: s}
	retries := syncx.Backoff{First: firstRetry, Max: min(s.policy.Every, maxRetry)}
	for failures := 0; ; {
		wait, err := l.round(ctx)
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			s.log.Warn("backup failed, trying again", "error", err)
			s.noteFailure(err.Error())
			// If only a delete has failed, the next backup may be due before the retry.
			if retry := retries.Delay(failures); wait == 0 || retry < wait {
				wait = retry
			}
			failures++
		default:
			s.noteFailure("")
			failures = 0
		}
		if !syncx.Sleep(ctx, wait) {
			return
		}
	}
}

// endSnapshotsOfOthers is all the work of a member without a destination.
func (s *Scheduler) endSnapshotsOfOthers(ctx context.Context) {
	isRunning := func(p *membership.Placement) bool { return slices.ContainsFunc(p.Delivery.Snapshots, isScheduled) }
	for s.member.Await(ctx, isRunning) == nil && syncx.Sleep(ctx, pollInterval) {
		if s.member.IsLeader() {
			s.endSnapshots(ctx) // the next turn repeats it
		}
	}
}

func isScheduled(s membership.RunningSnapshot) bool { return strings.HasPrefix(s.ID, snapshotPrefix) }

// endSnapshots ends the running snapshots of all scheduled backups, for which keys would keep
// pre-images for a day. It returns the placement from before that.
func (s *Scheduler) endSnapshots(ctx context.Context) (membership.Placement, error) {
	ctx, done := context.WithTimeout(ctx, raftTimeout)
	defer done()
	p, err := s.member.CurrentPlacement(ctx)
	for _, running := range p.Delivery.Snapshots {
		if err == nil && isScheduled(running) {
			err = s.member.ControlDelivery(ctx, membership.DeliveryCommand{EndSnapshot: running.ID})
		}
	}
	return p, err
}
