package host

import (
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/messages"
	"chainmail/internal/upgrade"
)

// This file has the write that erases a key. It is a delete that also clears the key's other pages, and
// stores what is left to do in protocol.ErasurePage. erasure.go completes that.

// erased is the reason with which that write ends its activation. finishWrite recognizes it by that.
const erased = "erased"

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
func runErase(d *Type, e *protocol.Execute) *protocol.Executed {
	switch {
	case e.Cluster < upgrade.Erasure: // the sender has checked it, so this member is about to learn of it
		return failed(e, protocol.Errorf(protocol.AppRetry, EraseNeedsUpgrade))
	case d != nil && d.isDerived:
		return failed(e, protocol.Errorf(protocol.AppInvalid, "it holds a unique value or the log of another key; erase that one"))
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
	var toFeeds []messages.Message
	for _, feed := range h.feeds[e.Key.Type] {
		partition := feed.Partition(e.Key.Name)
		rest.partitions = append(rest.partitions, partition)
		toFeeds = append(toFeeds, messages.Message{To: partition, Method: EraseEventsMethod, Body: []byte(e.Key.Name)})
	}
	// The write's own changes come last, so that the outcome of the erasing call stays.
	changes := slices.Concat(outcomes, messages.Erase(e.Key, e.State), x.Changes)
	changes = append(dedup.EraseAnswers(e, changes), rest.change())
	x.Changes = messages.AppendSent(e, h.env(nil), changes, toFeeds)
}
