package dedup

import (
	"bytes"
	"slices"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/binenc"
)

// MovedPage tells until when records may have outcomes of the actor. Its data is the lifetime of the
// moved outcome that expires last, so it is removed like an outcome. No hash begins with a dot.
const MovedPage = protocol.OutcomePrefix + ".moved"

// recordPage is the state of a record: an Outcome.
const recordPage = "outcome"

// A batch of outcomes that move ends with the one that reaches either limit.
const (
	maxMovedOutcomes = 256
	maxMovedBytes    = MaxOutcomeBytes / 4
)

// MayHaveRecords reports whether an actor has moved outcomes that have not expired. If it has no page for
// an idempotency key, it must then read that key's record before it runs the call.
func MayHaveRecords(state protocol.Pages, now due.Wall) bool {
	data, _ := state.Data(MovedPage)
	return now < Outcome(data).ExpiresAt()
}

// RecordKey returns the key of the record for an outcome page of an actor.
func RecordKey(actor protocol.Key, page string) protocol.Key {
	return protocol.Key{Type: protocol.OutcomeType, Name: RecordPrefix(actor) + page[len(protocol.OutcomePrefix):]}
}

// RecordPrefix returns the beginning of the names of an actor's records, or of those of its whole type if
// it has no name.
func RecordPrefix(actor protocol.Key) string {
	if actor.Name == "" {
		return actor.Type + "/"
	}
	return actor.Type + "/" + hashName([]byte(actor.Name))
}

// Moving is an outcome on its way to its record. The actor and the record each answer with their
// placement version, which the other one needs to keep snapshots consistent; see messages.MayStep.
type Moving struct {
	Page    string
	Outcome Outcome       // a result of Saved has only the first 16 bytes, which identify it
	Left    time.Duration // of its retention, because the record may have another clock
	Version uint64        // of the last answer
}

// Saved returns what the actor must be told after the record has committed m at a placement version.
func (m Moving) Saved(version uint64) Moving {
	return Moving{Page: m.Page, Outcome: bytes.Clone(m.Outcome[:min(lifetimeBytes, len(m.Outcome))]), Version: version}
}

// AppendMoving encodes outcomes, for the bodies of protocol.MoveOutcomesMethod, of its answer and of
// protocol.WriteOutcomeMethod.
func AppendMoving(dst []byte, all ...Moving) []byte {
	for _, m := range all {
		dst = binenc.Append(binenc.Append(dst, m.Page), []byte(m.Outcome))
		dst = binenc.AppendNumber(binenc.AppendNumber(dst, uint64(m.Left)), m.Version)
	}
	return dst
}

// ParseMoving decodes the result of AppendMoving. The outcomes share the memory of b.
func ParseMoving(b []byte) (all []Moving, _ error) {
	r := binenc.NewReader(b)
	for r.More() {
		all = append(all, Moving{Page: r.Text(), Outcome: r.Bytes(), Left: time.Duration(r.Number()), Version: r.Number()})
	}
	if r.Bad() {
		return nil, protocol.Errorf(protocol.AppBadBody,
			"the outcomes to move cannot be decoded; do all members run the same version?")
	}
	return all, nil
}

// MoveOutcomes removes from an actor the outcomes that their records have saved. Its answer is the next
// batch to move, which is empty if the actor can keep the rest. The core releases that answer after a
// commit, so no record gets an outcome whose effect could still be lost.
func MoveOutcomes(e *protocol.Execute, saved []Moving, now due.Wall) *protocol.Executed {
	x := &protocol.Executed{Activation: e.Activation, Seq: e.Seq}
	size := int(e.Size.Outcomes)
	isRemoved := map[string]bool{}
	last, _ := e.State.Data(MovedPage)
	for _, m := range saved {
		data, _ := e.State.Data(m.Page)
		if len(data) == 0 || !bytes.HasPrefix(data, m.Outcome) {
			continue // it has expired, and the idempotency key may have a new outcome
		}
		x.Changes = append(x.Changes, protocol.Change{Name: m.Page, Delete: true})
		isRemoved[m.Page] = true
		size -= protocol.PageSize(m.Page, data)
		if Outcome(last).ExpiresAt() < m.Outcome.ExpiresAt() {
			last = bytes.Clone(m.Outcome)
		}
	}
	if len(x.Changes) > 0 {
		x.Changes = append(x.Changes, protocol.Change{Name: MovedPage, Data: last})
	}
	if size > MaxKeptOutcomeBytes {
		x.Body = nextBatch(e, isRemoved, now)
	}
	return x
}

// nextBatch encodes some outcomes of an actor. It does not prefer old ones, because that would save no read:
// a new call reads its record in any case. Each batch begins at another page, so that records which are
// unavailable do not hold up the others.
func nextBatch(e *protocol.Execute, isRemoved map[string]bool, now due.Wall) (body []byte) {
	pages := slices.Collect(e.State.Under(protocol.OutcomePrefix, ""))
	pages = slices.DeleteFunc(pages, func(p *protocol.Page) bool { return p.Name == MovedPage || isRemoved[p.Name] })
	const largePrime = 1_000_003
	for i := 0; i < min(len(pages), maxMovedOutcomes) && len(body) < maxMovedBytes; i++ {
		p := pages[(e.Seq*largePrime+uint64(i))%uint64(len(pages))]
		left := max(Outcome(p.Data).ExpiresAt(), now) - now
		body = AppendMoving(body, Moving{Page: p.Name, Outcome: p.Data, Left: time.Duration(left)})
	}
	return body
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
	return []protocol.Change{{Name: recordPage, Data: m.Outcome}, due.Expiry{At: now.Add(m.Left)}.Change()}
}
