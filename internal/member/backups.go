package member

import (
	"context"
	"time"

	"chainmail/admin"
	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/actors/due"
	"chainmail/internal/budget"
	"chainmail/internal/peer"
	"chainmail/internal/snapshot"
	"chainmail/internal/status"
)

const (
	// backupPageTimeout lets a backup outlast the restart of a replica, in place of starting over.
	backupPageTimeout = time.Minute
	// backupStatusTimeout is short, because the leader that is asked may have just died.
	backupStatusTimeout = time.Second
)

// Backups is a member as a backup.Member.
type Backups struct {
	*coordinator.Coordinator
	Self    *Self
	Account *budget.Account // for Memory
}

// ID returns the ID of this member.
func (b Backups) ID() string { return b.Self.ID }

// Mux calls Self.Mux.
func (b Backups) Mux() *peer.Mux { return b.Self.Mux() }

// To calls Self.To.
func (b Backups) To(member string) peer.Destination { return b.Self.To(member) }

// CurrentPlacement returns the leader's placement.
func (b Backups) CurrentPlacement(ctx context.Context) (membership.Placement, error) {
	p, err := b.LeaderPlacement(ctx)
	if err != nil {
		return membership.Placement{}, err
	}
	return *p, nil
}

// ReadChanges returns a page of a snapshot.
func (b Backups) ReadChanges(ctx context.Context, q snapshot.Query) (snapshot.Page, error) {
	ctx, done := context.WithTimeout(ctx, backupPageTimeout)
	defer done()
	return b.Self.Scanner.ReadChanges(ctx, q)
}

// ControlDelivery calls Self.ControlDelivery.
func (b Backups) ControlDelivery(ctx context.Context, cmd membership.DeliveryCommand) error {
	return b.Self.ControlDelivery(ctx, cmd)
}

// Now returns the cluster time.
func (b Backups) Now() time.Time { return due.Wall(b.Self.Clock.Wall()).Time() }

// Memory returns b.Account.
func (b Backups) Memory() *budget.Account { return b.Account }

// DataBytes estimates the size of all keys that are not pinned.
func (b Backups) DataBytes(ctx context.Context) (bytes int64) {
	for _, t := range b.Self.Reporter.Inspect(ctx, b.Placement()).Types {
		bytes += t.Bytes
	}
	return bytes
}

// AskOthers returns the status of the leader, or on the leader that of all members.
func (b Backups) AskOthers(ctx context.Context) []admin.MemberStatus {
	if b.IsLeader() {
		return b.Self.Reporter.Members(ctx)
	}
	ctx, done := context.WithTimeout(ctx, backupStatusTimeout)
	defer done()
	leader, err := status.RequestStatus.Call(ctx, b.Self.To(b.Status().LeaderID), peer.None{})
	if err != nil {
		return nil
	}
	return []admin.MemberStatus{leader}
}
