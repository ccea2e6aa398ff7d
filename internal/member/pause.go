package member

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/raw"
	"chainmail/internal/scan"
)

// resumeTimeout limits how long the end of a pause waits for the other members.
const resumeTimeout = time.Second

// PauseDelivery pauses delivery for all keys, until ResumeDelivery.
func (s *Self) PauseDelivery(ctx context.Context) error {
	return s.pause(ctx, membership.DeliveryCommand{Pause: true}, nil)
}

// ResumeDelivery ends all pauses, also those of restores.
func (s *Self) ResumeDelivery(ctx context.Context) error {
	return s.resume(ctx, membership.DeliveryCommand{Resume: true})
}

// BeginRestore pauses delivery for the keys of r, until EndRestore. It needs upgrade.RestorePauses.
func (s *Self) BeginRestore(ctx context.Context, r membership.RunningRestore) error {
	return s.pause(ctx, membership.DeliveryCommand{BeginRestore: &r}, r.Types)
}

// EndRestore ends the pause of one restore. It does nothing if that has ended.
func (s *Self) EndRestore(ctx context.Context, id string) error {
	return s.resume(ctx, membership.DeliveryCommand{EndRestore: id})
}

func (s *Self) pause(ctx context.Context, cmd membership.DeliveryCommand, types []string) error {
	if err := s.ControlDelivery(ctx, cmd); err != nil {
		return err
	}
	if err := s.awaitReplicas(ctx, types); err != nil {
		return fmt.Errorf("wait until all keys have paused: %w", err)
	}
	return nil
}

func (s *Self) resume(ctx context.Context, cmd membership.DeliveryCommand) error {
	if err := s.ControlDelivery(ctx, cmd); err != nil {
		return err
	}
	// An owner that has not learned of it would refuse the caller's next call with an idempotency key.
	ctx, cancel := context.WithTimeout(ctx, resumeTimeout)
	defer cancel()
	_ = s.awaitReplicas(ctx, nil) // delivery has resumed, even if some keys are unavailable
	return nil
}

// awaitReplicas waits until a majority of each replica set has this member's placement, which a listing
// does. An owner with an older one cannot commit from then on. If there are types, it waits only for the keys
// that their restore writes, so that an outage of another type does not prevent it.
func (s *Self) awaitReplicas(ctx context.Context, types []string) error {
	for _, typ := range scan.StoredTypes(s.Coordinator.Placement()) {
		isRestored := typ == protocol.OutcomeType || slices.Contains(types, strings.TrimSuffix(typ, protocol.SegmentSuffix))
		if len(types) > 0 && !isRestored {
			continue
		}
		if _, err := s.Scanner.List(ctx, raw.ListQuery{Type: typ, Prefix: "\x00"}); err != nil { // it needs no key
			return err
		}
	}
	return nil
}
