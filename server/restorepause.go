package server

import (
	"context"
	"errors"
	"slices"
	"strings"
	"unicode/utf8"

	"chainmail/coordinator"
	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/api"
	"chainmail/internal/upgrade"
)

// restorePause keeps durable messages and calls with an idempotency key away from the keys of a restore,
// until all of them are written.
type restorePause struct {
	keys membership.RunningRestore
	// isShared is set before upgrade.RestorePauses. The cluster then has only the pause of "messages pause", and
	// keys is the zero value.
	isShared bool
}

// planPause returns the pause that the restore of x needs, or nil. only has the arguments [TYPE [KEY]].
func planPause(p *membership.Placement, x *content, only []string) *restorePause {
	// A single key is restored in one write, unless an imported record could send it a call before. Nor may the
	// key of a log send to segments that are not restored yet.
	isOneWrite := len(only) == 2 && !x.hasImports && !x.hasType(protocol.IsSegmentType)
	isShared := p.Cluster() < upgrade.RestorePauses
	switch {
	case isOneWrite || len(x.Types) == 0:
		return nil
	case isShared && p.Delivery.Paused: // the restore must not end a pause that was there before
		return nil
	case isShared:
		return &restorePause{isShared: true}
	}
	keys := membership.RunningRestore{ID: coordinator.NewKey(), Types: pausedTypes(p, x, only)}
	// The Raft log takes only UTF-8. For any other name, the whole type is paused.
	if len(only) == 2 && slices.Equal(keys.Types, only[:1]) && utf8.ValidString(only[1]) {
		keys.Key = only[1]
	}
	return &restorePause{keys: keys}
}

// pausedTypes returns the types whose actors the restore of x changes, or nil for all.
func pausedTypes(p *membership.Placement, x *content, only []string) (types []string) {
	hasAllTypes := true
	for typ := range p.Replicas {
		hasAllTypes = hasAllTypes && (typ == "" || slices.Contains(x.SavedTypes, typ))
	}
	switch {
	case len(only) > 0:
		types = []string{actorType(only[0])}
	case hasAllTypes || x.hasImports: // an imported record may be that of any actor
		return nil
	default:
		for _, t := range x.Types {
			types = append(types, actorType(t.Type))
		}
	}
	// If only the records of cluster version 1 are restored, no type is left. They may be those of any actor too.
	types = slices.DeleteFunc(types, func(typ string) bool { return typ == protocol.OutcomeType })
	return slices.Compact(slices.Sorted(slices.Values(types)))
}

// actorType returns the type for which typ has the records, segments or claims, or else typ.
func actorType(typ string) string {
	typ = protocol.Key{Type: typ}.Actor().Type
	return strings.TrimSuffix(strings.TrimSuffix(typ, protocol.SegmentSuffix), membership.ClaimSuffix)
}

func (p *restorePause) String() string {
	text := "durable messages and calls with an idempotency key are paused for " + p.keys.String()
	if p.isShared {
		text += " (after `cluster upgrade finalize`, only for those that are restored)"
	}
	return text
}

// id returns the value for api.RestoreRequest.Pause. p may be nil.
func (p *restorePause) id() string {
	if p == nil {
		return ""
	}
	return p.keys.ID
}

func (p *restorePause) begin(ctx context.Context, cl *api.Client) error {
	return p.call(ctx, cl, api.BeginRestore, api.PauseMessages)
}

func (p *restorePause) end(ctx context.Context, cl *api.Client) error {
	return p.call(ctx, cl, api.EndRestore, api.ResumeMessages)
}

func (p *restorePause) call(
	ctx context.Context, cl *api.Client, own api.Route[membership.RunningRestore, struct{}], shared api.Route[api.NoBody, struct{}],
) error {
	if p.isShared {
		_, err := shared.Call(ctx, cl, nil)
		return err
	}
	for {
		// The call is stale if the pause of another restore has just begun or ended.
		if _, err := own.Call(ctx, cl, p.keys); !isStale(err) || ctx.Err() != nil {
			return err
		}
	}
}

func isStale(err error) bool {
	p, ok := errors.AsType[*api.Problem](err)
	return ok && p.Code == "stale"
}

// warnOfOtherPauses names the pauses of d that a restore with the pause own has not ended. own may be nil.
func (c *cli) warnOfOtherPauses(d membership.Delivery, own *restorePause) {
	if d.Paused {
		c.say("durable messages were paused before, and still are; when all keys are restored, run: cluster messages resume")
	}
	for _, r := range d.Restores {
		if own == nil || !r.HasSameKeys(own.keys) {
			c.say("another restore, of %s, was running or interrupted; see: cluster status", oneLine(r.String()))
		}
	}
}
