package dedup

import (
	"bytes"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
)

// ReplaceOutcomes returns the changes that leave an actor with exactly the outcomes of its saved pages. The
// calls of the others run again if they are repeated.
func ReplaceOutcomes(state, saved protocol.Pages) (changes []protocol.Change) {
	for p := range state.Under(protocol.OutcomePrefix, "") {
		if _, isSaved := saved.Data(p.Name); !isSaved && p.Name != protocol.KeptTokenPage {
			changes = append(changes, protocol.Change{Name: p.Name, Delete: true})
		}
	}
	for _, ch := range savedOutcomes(saved) {
		if have, exists := state.Data(ch.Name); !exists || !bytes.Equal(have, ch.Data) {
			changes = append(changes, ch)
		}
	}
	return changes
}

// MergeOutcomes returns the changes that add the outcomes of its saved pages to an actor, unless it has
// them or later ones.
func MergeOutcomes(state, saved protocol.Pages) (changes []protocol.Change) {
	for _, ch := range savedOutcomes(saved) {
		if isLater(ch.Name, ch.Data, state) {
			changes = append(changes, ch)
		}
	}
	return changes
}

// isLater reports whether others lack the page of an outcome or a branch, or have an earlier one.
func isLater(page string, data []byte, others protocol.Pages) bool {
	other, exists := others.Data(page)
	if isBranchPage(page) && page != MovedPage {
		return !exists || parseBranch(page, other).removals < parseBranch(page, data).removals
	}
	return !exists || due.WallIn(other) < due.WallIn(data)
}

// savedOutcomes returns the changes that write the saved outcomes, and the saved branches as closed ones.
func savedOutcomes(saved protocol.Pages) (changes []protocol.Change) {
	for p := range saved.Under(protocol.OutcomePrefix, "") {
		switch {
		case p.Name == protocol.KeptTokenPage: // it must never go back, so package kinds restores it
		case isBranchPage(p.Name):
			b := parseBranch(p.Name, p.Data)
			b.isClosed = true
			b.skippedPreImageAt = 0 // the version may be one of another cluster
			changes = append(changes, b.change())
		default:
			changes = append(changes, protocol.Change{Name: p.Name, Data: p.Data})
		}
	}
	return changes
}

// MustReplaceRecord reports whether a restore that overwrites its actor must also replace an existing record.
// In a record of cluster version 1, a call that has run again may have taken the place of the saved outcome.
// An imported one may have been Pending, and must send its call again. The records of branches differ only if
// they were erased, and then stay so.
func MustReplaceRecord(k protocol.Key, state, saved protocol.Pages, now due.Wall) bool {
	outcome := ReadRecord(saved)
	return k.Type == protocol.OutcomeType && now < outcome.ExpiresAt() && !bytes.Equal(outcome, ReadRecord(state))
}
