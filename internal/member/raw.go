package member

import (
	"context"
	"fmt"
	"slices"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/internal/raw"
)

// List returns one page of the keys of a type, with their stored pages. See scan.Scanner.List.
func (s *Self) List(ctx context.Context, q raw.ListQuery) (raw.ListPage, error) {
	return s.Scanner.List(ctx, q)
}

// BeginSnapshot returns a value for raw.SnapshotQuery. It needs a Raft leader. Until EndSnapshot,
// or for 24 hours at most, each key that exchanges durable messages keeps a copy of its earlier
// state. Up to four snapshots can run at once; one more ends the oldest.
func (s *Self) BeginSnapshot(ctx context.Context) (uint64, error) {
	id := coordinator.NewKey()
	if err := s.ControlDelivery(ctx, membership.DeliveryCommand{BeginSnapshot: id}); err != nil {
		return 0, err
	}
	p := s.Coordinator.Placement()
	if running, ok := p.Delivery.Snapshot(id); ok {
		return running.Version, nil
	}
	return 0, fmt.Errorf("%w: too many snapshots have begun at version %d; try again",
		coordinator.ErrRefused, p.Version)
}

// ReadSnapshot returns the next page of a snapshot. Any member can read any page. The pages have
// every key that exists throughout. It fails with rpc.ErrUnavailable if too few replicas answer,
// and with rpc.ErrRejected if the snapshot has ended.
func (s *Self) ReadSnapshot(ctx context.Context, q raw.SnapshotQuery) (raw.SnapshotPage, error) {
	return s.Scanner.ReadSnapshot(ctx, q)
}

// EndSnapshot frees the earlier states. It does nothing if the snapshot has ended.
func (s *Self) EndSnapshot(ctx context.Context, snapshot uint64) error {
	if err := s.awaitPlacement(ctx, snapshot); err != nil {
		return err
	}
	running := s.Coordinator.Placement().Delivery.Snapshots
	i := slices.IndexFunc(running, func(r membership.RunningSnapshot) bool { return r.Version == snapshot })
	if i < 0 {
		return nil
	}
	return s.ControlDelivery(ctx, membership.DeliveryCommand{EndSnapshot: running[i].ID})
}

// ControlDelivery proposes cmd, and waits until this member's placement reflects it.
func (s *Self) ControlDelivery(ctx context.Context, cmd membership.DeliveryCommand) error {
	version, err := s.Coordinator.ControlDelivery(ctx, cmd)
	if err != nil {
		return err
	}
	return s.awaitPlacement(ctx, version)
}

// awaitPlacement waits until this member's placement has at least the given version.
func (s *Self) awaitPlacement(ctx context.Context, version uint64) error {
	return s.Coordinator.Await(ctx, func(p *membership.Placement) bool { return p.Version >= version })
}
