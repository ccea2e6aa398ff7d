package save

import (
	"context"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/internal/member"
	"chainmail/internal/restore"
	"chainmail/internal/snapshot"
)

// Member is the Cluster of a member in this process.
type Member struct{ Self *member.Self }

// controlTimeout bounds the wait for a leader.
const controlTimeout = 30 * time.Second

// CurrentPlacement implements Cluster.
func (m Member) CurrentPlacement(ctx context.Context) (membership.Placement, error) {
	return restore.OnMember(m.Self, 0).CurrentPlacement(ctx)
}

// Begin implements Cluster.
func (m Member) Begin(ctx context.Context) (running uint64, _ error) {
	try, done := context.WithTimeout(ctx, controlTimeout)
	defer done()
	running, err := m.Self.BeginSnapshot(try)
	if try.Err() != nil && err != nil {
		return 0, ctx.Err()
	}
	return running, err
}

// ReadChanges implements Cluster. The saver checks the cluster version at its end.
func (m Member) ReadChanges(ctx context.Context, q snapshot.Query, _ int) (snapshot.Page, error) {
	return member.Backups{Self: m.Self}.ReadChanges(ctx, q)
}

// End implements Cluster.
func (m Member) End(ctx context.Context, running uint64) {
	ctx, done := context.WithTimeout(ctx, controlTimeout)
	defer done()
	m.Self.EndSnapshot(ctx, running) // otherwise the leader does
}
