package host

import (
	"context"
	"fmt"
	"slices"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/syncx"
	"chainmail/rpc"
)

// IndexCounter counts a member's copies by their marks in a protocol.IndexSet. *store.Store implements it.
type IndexCounter interface {
	Indexed(typ, mark string) (with, without int)
}

const (
	// buildInterval is the interval at which a member looks for copies that are not in an index.
	buildInterval = 500 * time.Millisecond
	// rebuildPause and rebuildCost bound how often a member scans a type for them: the pause after a scan
	// is rebuildPause plus rebuildCost times its duration, without the time for writes.
	rebuildPause = 2 * time.Second
	rebuildCost  = 20
)

// BuildIndexes adds this member's share of the keys to the indexes that lack them, until ctx is done. Keys
// lack an index after it was added to their type, when it is rebuilt, and after a restore. Those that have
// failed are tried again after migrateInterval or more.
func (h *Host) BuildIndexes(ctx context.Context, copies CopyLister, counter IndexCounter) {
	types := slices.DeleteFunc(slices.Clone(h.cfg.Types), func(d *Type) bool { return len(d.indexes) == 0 })
	nextRetry := map[*Type]time.Time{}
	for pause := buildInterval; len(types) > 0 && syncx.Sleep(ctx, pause); {
		pause = buildInterval
		for _, d := range types {
			var missing, failed []*Index
			for _, x := range d.indexes {
				p := h.placement()
				marks := d.marksOf(p, x)
				// Until an index is enforced, a member without it may take the keys out again.
				c := membership.Constraint{Type: d.Name, Index: x.Name, IsUnique: x.IsUnique}
				if !p.Constraints.Has(c) {
					continue
				}
				if _, n := counter.Indexed(d.Name, marks.complete); n > 0 {
					missing = append(missing, x)
				}
				if n, _ := counter.Indexed(d.Name, marks.failed); n > 0 && time.Now().After(nextRetry[d]) {
					failed = append(failed, x)
				}
			}
			if len(missing)+len(failed) == 0 {
				continue
			}
			scanning := h.buildIndexes(ctx, copies, d, missing, failed)
			// A scan reads all keys of the type, so the pause grows with its duration.
			pause += rebuildPause + rebuildCost*scanning
			if len(failed) > 0 {
				nextRetry[d] = time.Now().Add(migrateInterval + pausePerScan*scanning)
			}
		}
	}
}

// buildIndexes converts the keys that one of the indexes in missing lacks, or for which one of those in
// failed has failed. It returns the time that it has spent on finding them.
func (h *Host) buildIndexes(ctx context.Context, copies CopyLister, d *Type, missing, failed []*Index) time.Duration {
	selects := func(pages protocol.Pages) bool {
		p, set := h.placement(), protocol.IndexSetOf(pages)
		return slices.ContainsFunc(missing, func(x *Index) bool { return set.IsMissing(d.marksOf(p, x).complete) }) ||
			slices.ContainsFunc(failed, func(x *Index) bool { return set.Has(d.marksOf(p, x).failed) })
	}
	return h.convertAll(ctx, copies, d, selects, func(name string, err error) {
		if err == nil {
			return
		}
		key := protocol.Key{Type: d.Name, Name: name}
		for _, x := range slices.Concat(missing, failed) {
			h.noteIndexProblem(key, x, err.Error())
		}
		// One key that cannot be loaded or written must not keep the index from all others.
		if class := rpc.ClassOf(err); class == rpc.ErrFailed || class == rpc.ErrRejected || class == rpc.ErrDuplicate {
			// If this fails too, the next scan finds the key again.
			_, _ = calls.Of(h.cfg.Node).Do(ctx, calls.Call{Request: protocol.Request{Key: key, Method: skipIndexesMethod}})
		}
	})
}

// runConvert brings the schema version and the indexes of a key up to date, whose state is not loaded.
// It does not activate the actor. So an index does not depend on whatever OnActivate needs, and a scan
// of all keys does not leave them in memory.
func (i *instance) runConvert(ctx *turnCtx, e *protocol.Execute) *protocol.Executed {
	x := e.Outcome()
	x.Stop = e.First && !protocol.IsActive(e.State)
	x.Reason = stopped
	if !e.State.HasState() {
		return x
	}
	st, changes, err := i.load(e)
	if err == nil {
		x.Changes = changes
		err = i.updateIndexes(ctx, st, e, x)
	}
	if err != nil {
		return i.failed(&ctx.turn, e, err)
	}
	return x
}

// runSkipIndexes marks the key as failed in each index that lacks it. It does not load the state, and
// keeps the pages of its values.
func (i *instance) runSkipIndexes(e *protocol.Execute) *protocol.Executed {
	x := e.Outcome()
	before := protocol.IndexSetOf(e.State)
	after := protocol.IndexSetPrefix // without the marks of earlier builds, for which a page's name has no room
	for _, index := range i.d.indexes {
		marks := i.d.marksOf(i.h.placement(), index)
		if before.IsMissing(marks.complete) || before.Has(marks.failed) {
			after += protocol.FailedPrefix
		}
		after += marks.complete + "/"
	}
	if before == "" || after == string(before) {
		return x
	}
	x.Changes = []protocol.Change{{Name: after}}
	if _, isStored := e.State.Get(string(before)); isStored {
		x.Changes = append(x.Changes, protocol.Change{Name: string(before), Delete: true})
	}
	return x
}

func (h *Host) noteIndexProblem(key protocol.Key, x *Index, why string) {
	h.indexProblems.Store(key.Type+"/"+x.Name, fmt.Sprintf("key %q: %s", key.Name, why))
}

// IndexProblem returns the reason for this member's latest failure to add a key to a secondary
// index, or "".
func (h *Host) IndexProblem(typ, index string) string {
	problem, _ := h.indexProblems.Load(typ + "/" + index)
	text, _ := problem.(string)
	return text
}
