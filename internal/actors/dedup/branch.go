package dedup

import (
	"math"
	"strings"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/binenc"
	"chainmail/internal/upgrade"
)

// MovedPage is the page of the branch of cluster version 1. It begins the names of the pages of the
// others, which end with their IDs. No hash begins with a dot, so no outcome has such a name.
const MovedPage = protocol.OutcomePrefix + ".moved"

// branchIDBytes is the length of the ID of a branch: 66 bits of a hash.
const branchIDBytes = 11

// emptyBranchTTL is how long a branch waits for its first removal.
const emptyBranchTTL = time.Minute

// branch is a part of an actor's history that no restore has interrupted. It tells which records have
// outcomes of the actor's state. Its page has these fields, and expires like an outcome:
//
//	lifetime             16 bytes
//	removals             a number, as in package binenc
//	isClosed             1 byte
//	skippedPreImageAt    a number
//
// The branch of cluster version 1 has no ID, and only a lifetime.
type branch struct {
	id       string
	lifetime Outcome // of the moved outcome that expires last
	// removals counts the writes that have removed outcomes from the actor. A record stores the count
	// at which its outcome was sent. If that is not below this one, the state is older than the outcome,
	// or still has it. An erasure raises it to its cutoff.
	removals uint64
	// isClosed is set by a restore. Later removals would count the records that it has undone.
	isClosed bool
	// skippedPreImageAt is the placement version of the last removal for which SkipsPreImages held, or 0.
	skippedPreImageAt uint64
}

func isBranchPage(page string) bool { return strings.HasPrefix(page, MovedPage) }

// parseBranch decodes the page of a branch. If that is damaged, all records of the branch count, so that no
// call runs twice.
func parseBranch(page string, data []byte) branch {
	r := binenc.NewReader(data)
	b := branch{id: page[len(MovedPage):], lifetime: data[:min(lifetimeBytes, len(data))]}
	r.Take(lifetimeBytes)
	b.removals = r.Number()
	b.isClosed = r.Byte() == 1
	b.skippedPreImageAt = r.Number()
	if !r.Whole() {
		return branch{id: b.id, lifetime: b.lifetime, removals: math.MaxUint64, isClosed: true}
	}
	return b
}

// currentBranch returns the branch to which an actor moves outcomes, and whether its page has yet to be written.
func currentBranch(e *protocol.Execute, now due.Wall) (b branch, isNew bool) {
	for p := range e.State.Under(MovedPage, "") {
		if b := parseBranch(p.Name, p.Data); b.id != "" && !b.isClosed {
			return b, false
		}
	}
	if e.Cluster < upgrade.OutcomeBranches {
		data, _ := e.State.Data(MovedPage)
		return parseBranch(MovedPage, data), false
	}
	// No other write of the key has this stamp. The time tells clusters apart.
	id := hashName(now.Append([]byte(e.Next.String())))[:branchIDBytes]
	return branch{id: id, lifetime: Lifetime(now.Add(emptyBranchTTL)), removals: pendingCutoff(e.State)}, true
}

// change returns the page change that stores b.
func (b branch) change() protocol.Change {
	data := append([]byte(nil), b.lifetime...)
	if b.id != "" && len(data) == lifetimeBytes {
		data = binenc.AppendBool(binenc.AppendNumber(data, b.removals), b.isClosed)
		data = binenc.AppendNumber(data, b.skippedPreImageAt)
	}
	return protocol.Change{Name: MovedPage + b.id, Data: data}
}

// SkipsPreImages reports whether an actor removes outcomes during a snapshot although it has no pre-image.
// Other members store that, and the calls that wait for room must not depend on them.
func SkipsPreImages(e *protocol.Execute) bool {
	return len(e.Delivery.Snapshots) > 0 && e.Size.Outcomes >= MaxOutcomeBytes && e.Cluster >= upgrade.OutcomeBranches
}

// HasSkippedPreImage reports whether the saved pages of an actor may lack outcomes that it has removed since a
// snapshot began. The snapshot must then read the records after these pages.
func HasSkippedPreImage(pages map[string][]byte, snapshot uint64) bool {
	for name, data := range pages {
		if isBranchPage(name) && parseBranch(name, data).skippedPreImageAt >= max(snapshot, 1) {
			return true
		}
	}
	return false
}
