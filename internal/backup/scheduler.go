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
	"chainmail/internal/budget"
	"chainmail/internal/peer"
	"chainmail/internal/snapshot"
	"chainmail/internal/syncx"
	"chainmail/internal/upgrade"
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
	TransferLeadership() error
	// DataBytes estimates the size of all keys without compression. It returns 0 if that is unknown.
	DataBytes(ctx context.Context) int64
	// Memory returns the account for the part that is being uploaded.
	Memory() *budget.Account
}

const (
	// pollInterval is how often a member checks whether it is the leader.
	pollInterval = time.Second
	// askInterval is how often the others ask the leader for its status, besides after each backup.
	askInterval = 10 * time.Second
	// raftTimeout bounds a request to the Raft log.
	raftTimeout = 10 * time.Second
	// A failed backup is repeated after firstRetry, and then less often, because a full one is costly. The audit waits too.
	firstRetry, maxRetry = 2 * time.Second, 15 * time.Minute
	// damageTTL is how long the status tells of damage after a new chain has begun, so that somebody sees it.
	damageTTL = 24 * time.Hour
	// maxSignatureSkew is the error of a clock from which a bucket may refuse requests. Amazon's limit is 15 minutes.
	maxSignatureSkew = 5 * time.Minute
	// handoverInterval keeps members from passing the leadership around if all their clocks are wrong.
	handoverInterval = time.Hour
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
	// handedOver is when this member last gave up the leadership for its clock. Only Run uses it.
	handedOver time.Time

	mu    sync.Mutex
	known admin.BackupStatus // without Age; To is that of the member that has found Last
}

// NewScheduler returns a Scheduler, and adds its handler to m. With a nil dest, it only ends the snapshots
// of earlier leaders, and with Policy.Off the schedule.
func NewScheduler(m Member, dest *destination.Destination, p Policy, log hclog.Logger) *Scheduler {
	s := &Scheduler{member: m, dest: dest, policy: p, log: log, started: time.Now()}
	if dest != nil {
		dest.Repeating = s.noteFailure
	}
	requestFile.Handle(m.Mux(), s.canRead)
	return s
}

// Status returns what this member knows about backups, or nil if it makes none.
func (s *Scheduler) Status() *admin.BackupStatus {
	if s.dest == nil {
		return nil
	}
	status, now := s.knownStatus(), s.member.Now()
	status.To = s.dest.Join(s.member.Placement().ClusterID).String()
	status.Every = s.policy.Every
	status.Age = time.Since(s.started)
	if !status.Last.IsZero() {
		status.Age = max(now.Sub(status.Last), 0)
	}
	if !status.Broken && now.Sub(status.DamageFound).Abs() > damageTTL {
		status.Damage = ""
		status.DamageFound = time.Time{}
	}
	return &status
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
func isKnown(s *admin.BackupStatus) bool {
	return s != nil && (!s.Last.IsZero() || s.Error != "" || s.Broken)
}

// Run works until ctx ends, and then closes the destination.
func (s *Scheduler) Run(ctx context.Context) {
	if s.dest == nil {
		s.runWithoutDestination(ctx)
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
		s.update(func(known *admin.BackupStatus) { *known = *status })
	}
}

func (s *Scheduler) knownStatus() admin.BackupStatus {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.known
}

// update calls edit with s.known, under its lock.
func (s *Scheduler) update(edit func(*admin.BackupStatus)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	edit(&s.known)
}

// noteFailure puts err into the status. nil clears it.
func (s *Scheduler) noteFailure(err error) {
	s.update(func(known *admin.BackupStatus) { known.Error = statusText(err) })
}

func statusText(err error) string {
	if err == nil {
		return ""
	}
	text := err.Error()
	return strings.ToValidUTF8(text[:min(len(text), maxErrorBytes)], "")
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
	l := leader{Scheduler: s, leases: map[destination.Entry]time.Time{}}
	retries := syncx.Backoff{First: firstRetry, Max: min(s.policy.Every, maxRetry)}
	for failures := 0; ; {
		wait, err := l.round(ctx)
		switch {
		case ctx.Err() != nil:
			return
		case err != nil:
			s.log.Warn("backup failed, trying again", "error", err)
			s.noteFailure(err)
			s.handOverIfClockIsWrong()
			// If only a delete has failed, the next backup may be due before the retry.
			if retry := retries.Delay(failures); wait == 0 || retry < wait {
				wait = retry
			}
			failures++
		default:
			s.noteFailure(nil)
			failures = 0
		}
		if !syncx.Sleep(ctx, wait) {
			return
		}
	}
}

// handOverIfClockIsWrong lets another member lead if a bucket refuses this one. Requests are signed with the
// machine's clock, not with the cluster time.
func (s *Scheduler) handOverIfClockIsWrong() {
	skew := time.Since(s.member.Now()).Abs()
	if s.dest.Bucket == "" || skew < maxSignatureSkew || time.Since(s.handedOver) < handoverInterval {
		return
	}
	s.handedOver = time.Now()
	s.log.Warn("handing over the leadership, because backups need a correct clock",
		"error", s.member.TransferLeadership())
}

// runWithoutDestination is all the work of a member that makes no backups.
func (s *Scheduler) runWithoutDestination(ctx context.Context) {
	isOutdated := func(p *membership.Placement) bool {
		return slices.ContainsFunc(p.Delivery.Snapshots, isScheduled) || s.changesSchedule(p)
	}
	for s.member.Await(ctx, isOutdated) == nil && syncx.Sleep(ctx, pollInterval) {
		if s.member.IsLeader() {
			s.updatePlacement(ctx) // the next turn repeats it
		}
	}
}

// changesSchedule reports whether p has another schedule than this member. One that only lacks the settings
// leaves it as it is, so that the status shows that backups have stopped.
func (s *Scheduler) changesSchedule(p *membership.Placement) bool {
	hasSettings := s.dest != nil || s.policy.Off
	return hasSettings && p.Cluster() >= upgrade.BackupSchedule && p.Delivery.BackupRetention != s.policy.retention()
}

func isScheduled(s membership.RunningSnapshot) bool { return strings.HasPrefix(s.ID, snapshotPrefix) }

// updatePlacement records this member's schedule. It also ends the running snapshots of all scheduled backups,
// for which keys would keep pre-images for a day. It returns the placement from before that.
func (s *Scheduler) updatePlacement(ctx context.Context) (membership.Placement, error) {
	ctx, done := context.WithTimeout(ctx, raftTimeout)
	defer done()
	p, err := s.member.CurrentPlacement(ctx)
	for _, running := range p.Delivery.Snapshots {
		if err == nil && isScheduled(running) {
			err = s.member.ControlDelivery(ctx, membership.DeliveryCommand{EndSnapshot: running.ID})
		}
	}
	if err == nil && s.changesSchedule(&p) {
		err = s.member.ControlDelivery(ctx, membership.DeliveryCommand{BackupRetention: new(s.policy.retention())})
	}
	return p, err
}
