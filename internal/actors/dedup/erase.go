package dedup

import (
	"bytes"
	"maps"
	"math"
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/binenc"
)

// An erasure removes the results of an actor's calls. Their outcomes stay, or repeats would run again.
//
// Records are erased later, while the actor may move new outcomes. A cutoff tells the two kinds apart. It is
// a count of removals above those of all existing records, at which the actor's branches continue.

// isErased reports whether o is a result of erased. No call has the zero hash.
func (o Outcome) isErased() bool {
	const end = lifetimeBytes + callHashBytes
	return len(o) >= end && [callHashBytes]byte(o[lifetimeBytes:end]) == [callHashBytes]byte{}
}

// erased returns o without its result. The hashes go too, because they would confirm a guess of the message.
func (o Outcome) erased() Outcome {
	if len(o) < lifetimeBytes { // it is damaged, and must go on failing the repeats
		return o
	}
	head := slices.Concat(o[:lifetimeBytes], make([]byte, callHashBytes))
	return AppendResult(head, o.stamp(), new(protocol.Executed))
}

// pendingCutoff returns the cutoff of a key's last erasure. A restore may need it for as long as the key has its
// mark. Afterwards, it is 0.
func pendingCutoff(state protocol.Pages) uint64 {
	return max(uint64(due.WallIn(dataOf(state, protocol.ErasurePage))), MarkOf(state).Last())
}

// EraseOutcomes returns the changes that erase the outcomes which an actor holds itself, and the cutoff for
// its records. The same write must store that in the first 8 bytes of protocol.ErasurePage.
func EraseOutcomes(state protocol.Pages, now due.Wall) (changes []protocol.Change, cutoff uint64) {
	// The time is above the counts of the branches that a restore has removed, whose records are still there.
	cutoff = max(uint64(now), pendingCutoff(state)+1)
	var open []branch
	for p := range state.Under(MovedPage, "") {
		b := parseBranch(p.Name, p.Data)
		if b.removals != math.MaxUint64 { // a damaged page has no count
			cutoff = max(cutoff, b.removals+1)
		}
		if !b.isClosed {
			open = append(open, b)
		}
	}
	for _, b := range open {
		b.removals = cutoff
		changes = append(changes, b.change())
	}
	for _, p := range outcomePages(state) {
		if o := Outcome(p.Data); !o.isErased() {
			changes = append(changes, protocol.Change{Name: p.Name, Data: o.erased()})
		}
	}
	return changes, cutoff
}

// ErasedInFlight returns the erased outcomes of an actor that may have been on their way to their records.
// Once a record has the erased one, it ignores the delayed write.
func ErasedInFlight(e *protocol.Execute, now due.Wall) (all []Moving) {
	b, isNew := currentBranch(e, now)
	if isNew { // a branch is committed before the first outcome is sent
		return nil
	}
	for _, p := range outcomePages(e.State) {
		if Outcome(p.Data).isErased() {
			all = append(all, b.moving(p, now))
		}
	}
	return all
}

// PrecedesErasure reports whether a record has a result from before a cutoff. That holds only if the erasure
// was still pending after the record was read, because later branches may count from 0 again. It also returns the
// body for EraseRecord.
func PrecedesErasure(record map[string][]byte, cutoff uint64) (body []byte, precedes bool) {
	o, removals := Outcome(record[recordPage]), binenc.NewReader(record[removalsPage])
	if len(o) < lifetimeBytes || o.isErased() || removals.Number() >= cutoff {
		return nil, false
	}
	return o[:lifetimeBytes], true
}

// EraseRecord returns the changes that erase the outcome in a record, unless a later one has replaced it.
func EraseRecord(state protocol.Pages, body []byte) []protocol.Change {
	o := ReadRecord(state)
	if len(body) != lifetimeBytes || !bytes.HasPrefix(o, body) || o.isErased() {
		return nil
	}
	return []protocol.Change{{Name: recordPage, Data: o.erased()}}
}

// EraseSavedRecord erases the outcome in the saved pages of a record unless it follows the last erasure
// of its actor, which has the mark m.
func EraseSavedRecord(record map[string][]byte, m Mark) {
	// Later records count on from the cutoff. A count far above it comes from the erasure of another cluster.
	const maxRemovals = 1 << 32
	o, removals := Outcome(record[recordPage]), binenc.NewReader(record[removalsPage])
	if len(m) > 0 && len(o) > 0 && removals.Number()-m.Last() >= maxRemovals {
		record[recordPage] = o.erased()
	}
}

// EraseAnswers appends to the changes of a write those that remove all answers and errors from the key's dedup
// table, except the one to e. A retry then learns only that its request has run.
func EraseAnswers(e *protocol.Execute, changes []protocol.Change) []protocol.Change {
	pages := map[string][]byte{}
	for p := range e.State.Under(protocol.RequestPrefix, "") {
		pages[p.Name] = p.Data
	}
	for _, ch := range changes {
		if ch.Delete {
			delete(pages, ch.Name)
		} else if protocol.IsDedupPage(ch.Name) {
			pages[ch.Name] = ch.Data
		}
	}
	for _, name := range slices.Sorted(maps.Keys(pages)) {
		if data := withoutAnswers(pages[name], e.RequestID); !bytes.Equal(data, pages[name]) {
			changes = append(changes, protocol.Change{Name: name, Data: data})
		}
	}
	return changes
}

// withoutAnswers returns a page of the dedup table in which only the request with the ID kept has an answer.
func withoutAnswers(page []byte, kept string) (data []byte) {
	rs, ok := parseRecords(nil, page)
	if !ok {
		return []byte{} // it cannot be parsed either, so Load still knows that requests are missing
	}
	var epoch []byte
	for _, r := range rs {
		if string(r.id) != kept && len(r.answer)+len(r.text) > 0 {
			r.flags = r.flags&^flagFailed | flagTooLong
			r.answer = nil
		}
		data = appendRecord(data, &r, epoch)
		epoch = r.epoch
	}
	return data
}
