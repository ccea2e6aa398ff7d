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
		have, exists := state.Data(ch.Name)
		isLater := due.WallIn(have) < due.WallIn(ch.Data)
		if isBranchPage(ch.Name) && ch.Name != MovedPage {
			isLater = parseBranch(ch.Name, have).removals < parseBranch(ch.Name, ch.Data).removals
		}
		if !exists || isLater {
			changes = append(changes, ch)
		}
	}
	return changes
}

// savedOutcomes returns the changes that write the saved outcomes, and the saved branches as closed ones.
func savedOutcomes(saved protocol.Pages) (changes []protocol.Change) {
	for p := range saved.Under(protocol.OutcomePrefix, "") {
		switch {
		case p.Name == protocol.KeptTokenPage: // it must never go back, so package kinds restores it
		case isBranchPage(p.Name):
			b := parseBranch(p.Name, p.Data)
			b.isClosed = true
			b.lacksPreImageAt = 0 // the version may be one of another cluster
			changes = append(changes, b.change())
		default:
			changes = append(changes, protocol.Change{Name: p.Name, Data: p.Data})
		}
	}
	return changes
}

// MustReplaceRecord reports whether a restore that overwrites its actor must also replace an existing record.
// Only in a record of cluster version 1 can a call that has run again take the place of the saved outcome.
func MustReplaceRecord(k protocol.Key, state, saved protocol.Pages, now due.Wall) bool {
	outcome := ReadRecord(saved)
	isOfVersion1 := k.Type == protocol.OutcomeType && !IsImported(k.Type, k.Name)
	return isOfVersion1 && now < outcome.ExpiresAt() && !bytes.Equal(outcome, ReadRecord(state))
}
