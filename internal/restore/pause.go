package restore

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"unicode/utf8"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/upgrade"
	"chainmail/rpc"
)

// Pause keeps durable messages and calls with an idempotency key away from the keys of a restore, until all of
// them are written.
type Pause struct {
	membership.RunningRestore
	// IsShared is set before upgrade.RestorePauses. The cluster then has only the pause of an operator, and the
	// RunningRestore is the zero value.
	IsShared bool
}

func (p *Pause) String() string {
	text := "durable messages and calls with an idempotency key are paused for " + p.RunningRestore.String()
	if p.IsShared {
		text += " (after `cluster upgrade finalize`, only for those that are restored)"
	}
	return text
}

// planPause returns the pause that the restore needs, or nil.
func (r *restorer) planPause() *Pause {
	s, p := r.summary, &r.placement
	// A single key is restored in one write, unless an imported record could send it a call before. Nor may the
	// key of a log send to segments that are not restored yet. If the key brings work, the end of its pause also
	// records that the cluster is no longer new.
	isOneWrite := r.Key != "" && !s.hasImports && !s.hasPass[segmentPass] && !r.bringsWork() && len(r.newTypes) == 0
	isShared := p.Cluster() < upgrade.RestorePauses
	// Topics must learn of it even if the snapshot is empty, because the other cluster may have published later.
	isForeign := p.ClusterID != s.Cluster && r.Key == "" && r.Prefix == "" && p.Cluster() >= upgrade.Histories
	switch {
	case isOneWrite || len(s.Types) == 0 && !isForeign:
		return nil
	case isShared && p.Delivery.Paused: // the restore must not end a pause that was there before
		return nil
	case isShared:
		return &Pause{IsShared: true}
	}
	keys := membership.RunningRestore{ID: coordinator.NewKey(), Types: r.pausedTypes(), NewTypes: r.newTypes, IsForeign: isForeign}
	if p.Cluster() >= upgrade.HeldWork {
		keys.Origins = s.clusters()
		if r.result.Continues {
			keys.Continues = cmp.Or(s.ID, "unnamed")
		}
	}
	// The Raft log takes only UTF-8. For any other name, the whole type is paused.
	if slices.Equal(keys.Types, []string{r.Type}) && utf8.ValidString(r.Key) {
		keys.Key = r.Key
	}
	if len(keys.Types) > 0 && utf8.ValidString(r.Prefix) && p.Cluster() >= upgrade.PausedPrefixes {
		keys.Prefix = r.Prefix
	}
	return &Pause{RunningRestore: keys}
}

// pausedTypes returns the types whose actors the restore changes, or nil for all.
func (r *restorer) pausedTypes() (types []string) {
	switch {
	case r.Type != "":
		types = []string{actorType(r.Type)}
	case r.isWhole() || r.summary.hasImports: // an imported record may be that of any actor
		return nil
	default:
		for _, t := range r.summary.Types {
			types = append(types, actorType(t.Type))
		}
	}
	// If only the records of cluster version 1 are restored, no type is left. They may be those of any actor too.
	types = slices.DeleteFunc(types, func(typ string) bool { return typ == protocol.OutcomeType })
	return slices.Compact(slices.Sorted(slices.Values(types)))
}

// control begins or ends the pause of the restore, if it has one.
func (r *restorer) control(ctx context.Context, step func(context.Context, Pause) error) error {
	for r.result.Pause != nil {
		// The call is stale if the pause of another restore has just begun or ended.
		err := step(ctx, *r.result.Pause)
		refusal, isRefused := errors.AsType[*coordinator.Refusal](err)
		isStale := isRefused && refusal.Code == membership.CodeStale || errors.Is(err, rpc.Class(membership.CodeStale.String()))
		if !isStale || ctx.Err() != nil {
			return err
		}
	}
	return nil
}
