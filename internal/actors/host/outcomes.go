package host

import (
	"chainmail/engine/protocol"
	"chainmail/internal/actors/dedup"
	"chainmail/internal/actors/messages"
)

// runOnce runs a call with an idempotency key, unless the actor or a record has its outcome. It adds a new
// outcome to the handler's write. Package dedup describes the design.
func (h *Host) runOnce(e *protocol.Execute, a actor) *protocol.Executed {
	if protocol.IsInternal(e.Method) || h.isQuery(e.Key.Type, e.Method) {
		// Keeping the outcome is a write, and the caller may be permitted only to read.
		return failed(e, protocol.Errorf(protocol.AppInvalid,
			"%s of %s is a query, which takes no idempotency key; mark the request as ReadOnly", e.Method, e.Key))
	}
	page, now := dedup.OutcomePage(e.IdempotencyKey), h.Now()
	data, _ := e.State.Data(page)
	outcome := dedup.Outcome(data)
	var records []dedup.Lookup
	if outcome.ExpiresAt() <= now {
		records = dedup.Lookups(e, page, now)
	}
	// The outcome may be in a record. Without reading that, the call could run twice.
	if len(records) > 0 {
		found := h.takeLookup(a.activation(e), e, page, records)
		if found == nil {
			return postponed(e)
		}
		if found.err != nil {
			return failed(e, protocol.Errorf(protocol.AppUnknown, "this call has not run, but an earlier one with its "+
				"idempotency key may have; repeat it: %s cannot read that outcome: %v", e.Key, found.err))
		}
		outcome = found.outcome
	}
	switch {
	case now < outcome.ExpiresAt() && messages.IsPaused(e):
		// The caller may be a run that is restored already, and this actor may be next. The run would
		// then go on without the effect.
		return failed(e, protocol.Errorf(protocol.AppUnknown, "a restore may still undo the call with this idempotency "+
			"key; repeat it afterwards; if no restore is running, run: cluster messages resume"))
	case now < outcome.ExpiresAt():
		// This comes before the refusals below, which tell the caller that the call has never run.
		return h.interceptDuplicate(h.incomingContext(e), e, outcome.Repeat(e, h.messageOf(e)))
	case e.IsRepeatOnly:
		// The sender could not decode the message, so the call may be answered but must not run.
		return h.interceptDuplicate(h.incomingContext(e), e,
			failed(e, protocol.Errorf(protocol.AppBadBody, "the message for %s of %s cannot be decoded", e.Method, e.Key)))
	case messages.IsPaused(e): // the outcome may be in a snapshot that is being restored
		return failed(e, protocol.Errorf(protocol.AppUnavailable,
			"calls with an idempotency key wait for a restore; repeat one that was interrupted, or else run: cluster messages resume"))
	case h.awaitsExpiry(e): // only its late reminders may see the state of an expired key
		return h.runBeforeExpiry(e, a)
	}
	// The handler's calls of other actors could not be undone, so the room is checked before it runs.
	if refusal := e.Check([]protocol.Change{{Name: page}}); refusal.Code != protocol.CodeOK {
		return failed(e, protocol.Errorf(protocol.AppOverloaded, "%s", refusal.Text))
	}
	if e.Size.Outcomes >= dedup.MaxOutcomeBytes {
		return postponed(e) // dispatch has started the move that makes room
	}
	if e.Refusal != "" {
		// The mailbox is full. The core has let the call in only because it might be a repeat.
		return failed(e, protocol.Errorf(protocol.AppOverloaded, "%s", e.Refusal))
	}
	// Claiming a unique value needs the pre-images. Asking for them after the handler would fail a call that
	// may have had side effects, and each repeat would get that failure.
	if d := h.types[e.Key.Type]; d != nil && d.hasUniqueIndex() && !h.hasPreImages(a.activation(e), e) {
		return waitsForSnapshot(e)
	}
	return h.runAndKeep(e, a, page)
}

// runAndKeep runs the handler of a call with a new idempotency key, and writes its outcome to page.
func (h *Host) runAndKeep(e *protocol.Execute, a actor, page string) *protocol.Executed {
	keep := func(x *protocol.Executed, v messages.Verdict) *protocol.Executed {
		mayPassLater := x.AppCode != 0 && (x.Skipped || v == messages.Transient)
		if !mayPassLater || x.HasSideEffects { // a repeat must not cause side effects again
			outcome := dedup.NewOutcome(e, h.messageOf(e), x, h.Now(), h.cfg.Retention)
			x.Changes = append(x.Changes, protocol.Change{Name: page, Data: outcome})
		}
		return x
	}
	x := keep(a.Handle(e, nil))
	if refusal := e.Check(x.Changes); refusal.Code != protocol.CodeOK {
		// The core would drop the outcome together with the other changes.
		x = keep(messages.Discarded(e, a, x, refusal))
	}
	if len(x.Body) > dedup.MaxKeptOutcomeBytes { // dispatch would notice it only with the next message
		h.startMovingOutcomes(a.activation(e), e.Key)
	}
	return x
}

func postponed(e *protocol.Execute) *protocol.Executed {
	x := e.Outcome()
	x.IsPostponed = true
	return x
}
