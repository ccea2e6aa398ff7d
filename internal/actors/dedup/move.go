package dedup

import (
	"bytes"
	"slices"
	"time"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
	"chainmail/internal/binenc"
)

// A batch of outcomes that move ends with the one that reaches either limit.
const (
	maxMovedOutcomes = 256
	maxMovedBytes    = MaxOutcomeBytes / 4
)

// Moving is an outcome on its way to its record. The actor and the record each answer with their
// placement version, which the other one needs to keep snapshots consistent; see messages.MayStep.
type Moving struct {
	Page    string
	Outcome Outcome       // a result of Saved has only the first 16 bytes, which identify it
	Left    time.Duration // of its retention, because the record may have another clock
	Version uint64        // of the last answer

	Branch   string // the ID of the actor's branch; "" in cluster version 1
	Removals uint64 // of that branch, when the outcome was sent
}

// Saved returns what the actor must be told after the record has committed m at a placement version.
func (m Moving) Saved(version uint64) Moving {
	lifetime := bytes.Clone(m.Outcome[:min(lifetimeBytes, len(m.Outcome))])
	return Moving{Page: m.Page, Outcome: lifetime, Version: version, Branch: m.Branch}
}

// AppendMoving encodes outcomes, for the bodies of protocol.MoveOutcomesMethod, of its answer and of
// protocol.WriteOutcomeMethod.
func AppendMoving(dst []byte, all ...Moving) []byte {
	for _, m := range all {
		if m.Branch != "" { // no page has an empty name, so that announces these fields
			dst = binenc.AppendNumber(binenc.Append(binenc.Append(dst, ""), m.Branch), m.Removals)
		}
		dst = binenc.Append(binenc.Append(dst, m.Page), []byte(m.Outcome))
		dst = binenc.AppendNumber(binenc.AppendNumber(dst, uint64(m.Left)), m.Version)
	}
	return dst
}

// ParseMoving decodes the result of AppendMoving. The outcomes share the memory of b.
func ParseMoving(b []byte) (all []Moving, _ error) {
	r := binenc.NewReader(b)
	for r.More() {
		m := Moving{Page: r.Text()}
		if m.Page == "" {
			m = Moving{Branch: r.Text(), Removals: r.Number(), Page: r.Text()}
		}
		m.Outcome = r.Bytes()
		m.Left = time.Duration(r.Number())
		m.Version = r.Number()
		all = append(all, m)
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
	b, isNewBranch := currentBranch(e, now)
	for _, m := range saved {
		data, _ := e.State.Data(m.Page)
		if len(data) == 0 || !bytes.HasPrefix(data, m.Outcome) {
			continue // it has expired, and the idempotency key may have a new outcome
		}
		if m.Branch != b.id {
			continue // that branch was closed meanwhile, and may not count the record
		}
		x.Changes = append(x.Changes, protocol.Change{Name: m.Page, Delete: true})
		isRemoved[m.Page] = true
		size -= protocol.PageSize(m.Page, data)
		if b.lifetime.ExpiresAt() < m.Outcome.ExpiresAt() {
			b.lifetime = m.Outcome
		}
	}
	if len(isRemoved) > 0 {
		b.removals++
		if SkipsPreImages(e) {
			b.skippedPreImageAt = e.Version
		}
	}
	if size > MaxKeptOutcomeBytes {
		x.Body = nextBatch(e, b, isRemoved, now)
	}
	if len(isRemoved) > 0 || isNewBranch && len(x.Body) > 0 {
		x.Changes = append(x.Changes, b.change())
	}
	return x
}

// nextBatch encodes some outcomes of an actor. It does not prefer old ones, because that would save no read:
// a new call reads its record in any case. Each batch begins at another page, so that records which are
// unavailable do not hold up the others.
func nextBatch(e *protocol.Execute, b branch, isRemoved map[string]bool, now due.Wall) (body []byte) {
	pages := slices.DeleteFunc(outcomePages(e.State), func(p *protocol.Page) bool { return isRemoved[p.Name] })
	const largePrime = 1_000_003
	for i := 0; i < min(len(pages), maxMovedOutcomes) && len(body) < maxMovedBytes; i++ {
		p := pages[(e.Seq*largePrime+uint64(i))%uint64(len(pages))]
		body = AppendMoving(body, b.moving(p, now))
	}
	return body
}

// outcomePages returns the pages of an actor that hold an Outcome.
func outcomePages(state protocol.Pages) []*protocol.Page {
	isOther := func(p *protocol.Page) bool { return isBranchPage(p.Name) || protocol.IsKeptPage(p.Name) }
	return slices.DeleteFunc(slices.Collect(state.Under(protocol.OutcomePrefix, "")), isOther)
}

// moving returns the outcome in a page, on its way to its record in b.
func (b branch) moving(p *protocol.Page, now due.Wall) Moving {
	left := time.Duration(max(Outcome(p.Data).ExpiresAt(), now) - now)
	return Moving{Page: p.Name, Outcome: p.Data, Left: left, Branch: b.id, Removals: b.removals}
}
