package host

import (
	"context"
	"math"
	"slices"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/calls"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/logs"
	"chainmail/internal/actors/messages"
)

// restore replaces a key's state with one from a backup, and ends the activation that holds the
// old state. d is nil for a built-in or an abandoned type.
func (h *Host) restore(d *Type, e *protocol.Execute) *protocol.Executed {
	if d != nil && d.isDerived { // an older command sends claims, which are made again when the keys are indexed
		return &protocol.Executed{Activation: e.Activation, Seq: e.Seq, Body: []byte{byte(kinds.Skipped)}}
	}
	x := h.replaceState(e, func() *protocol.Executed {
		r, err := kinds.NewRestore(e, h.Now())
		if err != nil {
			return failed(e, err)
		}
		if d != nil {
			r.MaxSchema = d.SchemaVersion
		} else if !h.hasType(e.Key.Type) {
			r.MaxSchema = math.MaxInt
		}
		if r.Hold {
			h.holdWork(d, e, &r)
		} else if d != nil && d.Topic != nil && logs.IsUnusedPartition(e) && !r.IsSame() {
			// The program of a new cluster subscribes at its start. OnRestore keeps those subscribers.
			isState := func(p protocol.Page) bool { return protocol.IsStatePage(p.Name) }
			r.Live = protocol.NewPages(slices.DeleteFunc(slices.Clone(e.State.All()), isState))
		}
		x := r.Run()
		if d != nil && d.OnRestore != nil && len(x.Changes) > 0 && e.State.HasState() {
			x.Changes = append(x.Changes, d.amendRestore(e.State, x.Changes)...)
		}
		return x
	})
	h.addChangeMessages(e, x)
	hasIndexes := d != nil && len(d.indexes) > 0
	if hasIndexes && len(x.Changes) > 0 {
		// Index the key now. If this message is lost, BuildIndexes finds the key by a scan.
		q := protocol.Request{Key: e.Key, Method: convertMethod}
		h.cfg.Caller.Router.Tell(h.ctx, &q, time.Time{}, new(protocol.Result))
	}
	return x
}

// isOutsidePause reports whether the restore of a key is outside its pause. Its sender may have been cut off while another
// restore has ended, and would undo all that has happened since. If this member only lags, a retry succeeds.
func (h *Host) isOutsidePause(e *protocol.Execute) bool {
	o, _ := kinds.ParseRestoreOptions(e.Body)
	return o.Pause != "" && !h.placement().Delivery.HasRestore(o.Pause)
}

// maxClockLead is how far the cluster time of a key's earlier owner may have been ahead of this member's. Work that is due
// within that time may have run. Members that differ by much less give up their keys.
const maxClockLead = time.Minute

// holdWork changes a restore so that the key repeats nothing by itself.
func (h *Host) holdWork(d *Type, e *protocol.Execute, r *kinds.Restore) {
	if e.State.HasPrefix(protocol.MessagePrefix) {
		isUpkeep := func(p protocol.Page) bool { return messages.IsUpkeep(p.Name, p.Data) }
		r.Live = protocol.NewPages(slices.DeleteFunc(slices.Clone(e.State.All()), isUpkeep))
	}
	saved := map[string][]byte{}
	for p := range r.Saved.Each() {
		saved[p.Name] = p.Data
	}
	r.Held.DeadLetters, r.Held.SkippedTicks = messages.Hold(e, saved, r.Now.Add(maxClockLead), nextTime)
	if x, isNew := newErasure(e.State, r.Saved); isNew {
		saved[protocol.ErasurePage] = x.encode()
	}
	r.Saved = protocol.PagesFrom(saved)
	switch {
	case r.IsSame(): // the run has taken no step since
		return
	case d != nil && d.Pause != nil:
		r.Held.PausedRuns = d.pause(saved)
	case !h.hasType(e.Key.Type):
		// It may be a run, which only its program can pause. Without its timers and its marker, it waits for a call.
		r.Held.DeadLetters += messages.HoldTimers(e, saved)
		delete(saved, protocol.ActivePage)
	default:
		return
	}
	r.Saved = protocol.PagesFrom(saved)
}

// pause applies d.Pause to the saved pages of a key, and returns the number of runs that it has paused.
func (d *Type) pause(saved map[string][]byte) (runs int) {
	defer func() { _ = recover() }() // a state that cannot be decoded does not run either
	s, err := d.load(protocol.PagesFrom(saved))
	if err != nil {
		return 0
	}
	reminders, isPaused := d.Pause(s.ptr.Interface())
	changes, err := s.takeChanges(nil)
	if !isPaused || err != nil {
		return 0
	}
	for _, ch := range changes {
		saved[ch.Name] = ch.Data
		if ch.Delete {
			delete(saved, ch.Name)
		}
	}
	for _, name := range reminders {
		delete(saved, due.ReminderPrefix+name)
	}
	return 1
}

// amendRestore returns what OnRestore adds to the changes of a restore.
func (d *Type) amendRestore(before protocol.Pages, changes []protocol.Change) []protocol.Change {
	// A state that cannot be decoded must not fail the restore, which may be its repair.
	defer func() { _ = recover() }()
	pages := map[string][]byte{}
	for _, c := range changes {
		if !c.Delete {
			pages[c.Name] = c.Data
		}
	}
	restored, err := d.load(protocol.PagesFrom(pages))
	replaced, replacedErr := d.load(before)
	if err != nil || replacedErr != nil {
		return nil
	}
	d.OnRestore(restored.ptr.Interface(), replaced.ptr.Interface())
	added, _ := restored.takeChanges(nil)
	return added
}

// restoreAbandonedSegment restores a segment of a log whose type no member has.
func (h *Host) restoreAbandonedSegment(e *protocol.Execute) *protocol.Executed {
	x, err := logs.RunSegment(e, nil, hostAsker{h})
	if err != nil {
		return failed(e, err)
	}
	return x
}

// hostAsker is the logs.Asker of a segment that has no instance.
type hostAsker struct{ *Host }

func (h hostAsker) AskKey(q protocol.Request) ([]byte, error) {
	ctx, done := context.WithTimeout(h.ctx, minHoldsTimeout)
	defer done()
	r, err := calls.Of(h.cfg.Node).Do(ctx, calls.Call{Request: q, ReadOnly: true, ForCommit: true})
	if err != nil {
		return nil, protocol.Errorf(protocol.AppRetry, "a segment waits for %s, whose log it belongs to", q.Key.Hashed())
	}
	return r.Body, nil
}

// AwaitsRestore reports whether a new cluster is being restored. Its reminders and runs wait until all keys are
// there. Otherwise they would call keys that are still empty, and would run twice if the restore is repeated.
func (t *Turn) AwaitsRestore() bool { return t.i.h.placement().Delivery.AwaitsRestore() }
