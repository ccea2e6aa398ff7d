package dedup

import (
	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/binenc"
)

// The pages of a record.
const (
	recordPage   = "outcome"  // an Outcome
	removalsPage = "removals" // Moving.Removals as a number; the records of protocol.OutcomeType lack it
)

// RecordKey returns the key of the record for an outcome page of an actor, in the branch with an ID.
func RecordKey(actor protocol.Key, branchID, page string) protocol.Key {
	hash := page[len(protocol.OutcomePrefix):]
	if branchID == "" {
		return protocol.Key{Type: protocol.OutcomeType, Name: RecordPrefix(actor) + hash}
	}
	return actor.Record(hashName([]byte(branchID + hash)))
}

// RecordPrefix returns the beginning of the names of an actor's records of cluster version 1, or of those of
// its whole type if it has no name.
func RecordPrefix(actor protocol.Key) string {
	if actor.Name == "" {
		return actor.Type + "/"
	}
	return actor.Type + "/" + hashName([]byte(actor.Name))
}

// Lookup is the read of one record that may have the outcome of a call.
type Lookup struct {
	Record protocol.Key
	Body   []byte // for protocol.ReadOutcomeMethod

	now        due.Wall
	lastExpiry due.Wall // of the outcomes that the actor has moved there
}

// Lookups returns the records that an actor must read before it runs the call e, if it has no outcome in page.
func Lookups(e *protocol.Execute, page string, now due.Wall) (all []Lookup) {
	for p := range e.State.Under(MovedPage, "") {
		b := parseBranch(p.Name, p.Data)
		if lastExpiry := b.lifetime.ExpiresAt(); now < lastExpiry && b.removals > 0 {
			all = append(all, Lookup{Record: RecordKey(e.Key, b.id, page), Body: binenc.AppendNumber(nil, b.removals),
				now: now, lastExpiry: lastExpiry})
		}
	}
	if now < due.Wall(e.Delivery.ImportsUntil) {
		all = append(all, Lookup{Record: ImportedRecordKey(&e.Request), now: now, lastExpiry: Pending})
	}
	return all
}

// Finds reports whether o, the answer of the record, is the outcome of the call.
func (l Lookup) Finds(o Outcome) bool {
	// A record of cluster version 1 has no count of removals. But if its outcome expires after all that the
	// actor has moved, a restore has undone it.
	isUndone := len(o) >= lifetimeBytes && o.ExpiresAt() > l.lastExpiry
	return l.now < o.ExpiresAt() && !isUndone
}

// AnswerLookup returns the answer of a record to the Body of a Lookup: its outcome, unless a restore has
// undone that.
func AnswerLookup(state protocol.Pages, body []byte) Outcome {
	data, _ := state.Data(removalsPage)
	sentAt, asked := binenc.NewReader(data), binenc.NewReader(body)
	if sentAt.Number() >= asked.Number() && sentAt.Whole() && asked.Whole() {
		return nil
	}
	return ReadRecord(state)
}

// ReadRecord returns the outcome in the pages of a record, or nil.
func ReadRecord(state protocol.Pages) Outcome {
	data, _ := state.Data(recordPage)
	return data
}

// WriteRecord returns the changes that store an outcome in its record. There are none if the record has
// that outcome or a later one, so the request may be repeated or delayed.
func WriteRecord(state protocol.Pages, m Moving, now due.Wall) []protocol.Change {
	if m.Outcome.ExpiresAt() <= ReadRecord(state).ExpiresAt() {
		return nil
	}
	changes := []protocol.Change{{Name: recordPage, Data: m.Outcome}, due.Expiry{At: now.Add(m.Left)}.Change()}
	if m.Branch != "" {
		changes = append(changes, protocol.Change{Name: removalsPage, Data: binenc.AppendNumber(nil, m.Removals)})
	}
	return changes
}
