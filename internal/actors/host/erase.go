package host

import (
	"slices"
	"time"

	"chainmail/coordinator/membership"
	"chainmail/engine/protocol"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/due"
	"chainmail/internal/actors/messages"
	"chainmail/internal/upgrade"
)

// This file has the write that erases a key. It is a delete that also clears the key's other pages, leaves
// a dedup.Mark, and stores what is left to do in protocol.ErasurePage. erasure.go completes that.

// erased is the reason with which that write ends its activation. finishWrite recognizes it by that.
const erased = "erased"

// markTTL is how long the mark of an erasure outlasts the retention of scheduled backups. Those stay longer while
// backups fail, and the cluster knows nothing of the snapshots that people save.
const markTTL = 365 * 24 * time.Hour

// EraseNeedsUpgrade is the text of the error for an erasure in a cluster of an earlier version.
const EraseNeedsUpgrade = "erasing needs cluster version 4; upgrade all members, and run: cluster upgrade finalize"

// The internal methods of the partitions of a change feed. Their body is the name of a key.
const (
	// EraseEventsMethod is a durable message, so it follows all earlier changes of the key, and precedes later ones.
	EraseEventsMethod = "@feed.erase"
	// IsErasingMethod is a query. Its answer is 1 byte, which is 1 until the events have lost their states.
	IsErasingMethod = "@feed.erasing"
)

// Erase is like Delete and Stop, and also removes what a delete leaves behind. See actor.Turn.Erase.
func (t *Turn) Erase() {
	t.mutateOrReport("Erase", func() {
		t.deleted = true
		t.stop = true
		t.reason = erased
	})
}

// WasErased reports whether the key has the mark of an erasure.
func (t *Turn) WasErased() bool { return len(dedup.MarkOf(t.e.State)) > 0 }

// checkErase returns an error if the handler has called Erase, and the cluster version does not allow that.
func (t *Turn) checkErase() error {
	if t.e.Cluster >= upgrade.Erasure {
		return nil
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.reason == erased {
		return protocol.Errorf(protocol.AppUnavailable, EraseNeedsUpgrade)
	}
	return nil
}

// runErase erases a key for an operator. Unlike runDelete, it accepts a key without a state, whose outcomes
// and events may remain. d is nil for a built-in type.
func (h *Host) runErase(d *Type, e *protocol.Execute) *protocol.Executed {
	p, typ := h.placement(), e.Key.Type
	switch {
	case e.Cluster < upgrade.Erasure: // the sender has checked it, so this member is about to learn of it
		return failed(e, protocol.Errorf(protocol.AppRetry, EraseNeedsUpgrade))
	case d != nil && d.isDerived:
		return failed(e, protocol.Errorf(protocol.AppInvalid, "it holds a unique value or the log of another key; erase that one"))
	case p.IsAbandoned(typ+protocol.SegmentSuffix) || p.IsAbandoned(typ+membership.ClaimSuffix):
		return failed(e, protocol.Errorf(protocol.AppInvalid, "no member has the type any more, so the erasure could not "+
			"reach its logs and unique values; start a member with type %s, and erase again", typ))
	case e.State.HasState():
		if err := d.checkDelete(e.State); err != nil {
			return failed(e, protocol.Errorf(protocol.AppInvalid, "%v", err))
		}
	}
	return deleted(e, erased)
}

// addErasure makes an erasure of x, a write that deletes a key.
func (h *Host) addErasure(e *protocol.Execute, x *protocol.Executed) {
	outcomes, cutoff := dedup.EraseOutcomes(e.State, h.Now())
	rest := erasure{cutoff: cutoff, hasRecords: true}
	toFeeds := rest.tell(h.feeds[e.Key.Type], e.Key)
	// The write's own changes come last, so that the outcome of the erasing call stays.
	changes := slices.Concat(outcomes, messages.Erase(e.Key, e.State), x.Changes)
	changes = append(dedup.EraseAnswers(e, changes), rest.changes(e.State)...)
	if e.Cluster >= upgrade.ErasureMarks {
		mark := dedup.MarkOf(e.State).With(cutoff)
		changes = append(changes, mark.Until(h.endOf(mark)))
	}
	x.Changes = messages.AppendSent(e, h.env(nil), changes, toFeeds)
}

// endOf returns until when a mark is needed with the present retention of backups.
func (h *Host) endOf(mark dedup.Mark) due.Wall {
	retention := h.placement().Delivery.BackupRetention
	if retention < 0 { // backups are kept forever, as long as nobody changes that
		return h.Now().Add(markTTL)
	}
	return due.Wall(mark.Last()).Add(markTTL).Add(retention)
}

// renewMark keeps a mark that has expired if backups are kept longer now.
func (h *Host) renewMark(e *protocol.Execute, x *protocol.Executed) {
	i := slices.IndexFunc(x.Changes, func(ch protocol.Change) bool { return ch.Name == protocol.ErasedPage })
	if mark := dedup.MarkOf(e.State); i >= 0 && x.Changes[i].Delete && h.endOf(mark) > h.Now() {
		x.Changes[i] = mark.Until(h.endOf(mark))
	}
}
