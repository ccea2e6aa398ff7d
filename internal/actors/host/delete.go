package host

import (
	"errors"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/kinds"
	"chainmail/internal/actors/logs"
)

// deletedByOperator is the reason with which runDelete ends an activation.
const deletedByOperator = "deleted"

// runDelete removes a key for an operator, as Turn.Delete would. It runs no code of the application, so
// it also works if the state cannot be loaded. d is nil for a built-in type.
func runDelete(d *Type, e *protocol.Execute) *protocol.Executed {
	if !e.State.HasState() {
		return failed(e, protocol.Errorf(protocol.AppNotFound, "the key has no state"))
	}
	if err := d.checkDelete(e.State); err != nil {
		return failed(e, protocol.Errorf(protocol.AppInvalid, "%v", err))
	}
	return deleted(e, deletedByOperator)
}

// deleted returns the outcome that deletes e's key, and ends its activation.
func deleted(e *protocol.Execute, reason string) *protocol.Executed {
	x := e.Outcome()
	x.Changes = []protocol.Change{{Delete: true}}
	x.Stop = true
	x.Reason = reason
	return x
}

// checkDelete returns an error if other keys rely on the key with the given pages.
func (d *Type) checkDelete(pages protocol.Pages) error {
	switch {
	case d == nil:
		return nil
	case d.isDerived:
		return errors.New("it is the claim of a unique value; delete or change the key that has the value")
	case d.CheckDelete == nil:
		return nil
	}
	state, err := d.ReadAll(kinds.PagesAfter(pages.Each(), nil))
	if err != nil {
		return nil // handlers fail on this key, and only a delete or a restore can repair it
	}
	return d.CheckDelete(state)
}

// runRemoval runs an operator's delete or erase, at most once.
func (h *Host) runRemoval(d *Type, e *protocol.Execute) *protocol.Executed {
	run := runDelete
	if e.Method == protocol.EraseMethod {
		run = h.runErase
	}
	return h.finishWrite(e, h.replaceState(e, func() *protocol.Executed { return run(d, e) }))
}

// runAbandoned runs a request for a key whose type no program has any more. An operator can delete, erase or
// restore the key. Everything else waits, because the type may return. It returns as Run does.
func (h *Host) runAbandoned(e *protocol.Execute, done func(*protocol.Executed)) *protocol.Executed {
	switch {
	case e.Method == protocol.DeleteMethod || e.Method == protocol.EraseMethod:
		return h.runRemoval(nil, e)
	case e.Method == protocol.RestoreMethod && protocol.IsSegmentType(e.Key.Type):
		return h.goRun(e, done, func() *protocol.Executed { return h.restoreAbandonedSegment(e) })
	case e.Method == protocol.RestoreMethod:
		return h.restore(nil, e)
	case e.Method == protocol.ListsSegmentMethod:
		x, err := logs.RunKey(e)
		if err != nil {
			return failed(e, err)
		}
		return x
	}
	x := failed(e, protocol.Errorf(protocol.AppUnavailable, "no member has the type of %s any more; "+
		"start one with it, or delete the key", e.Key))
	x.Stop = true // or its reminders would wake it again and again
	x.Reason = stopped
	return h.finishWrite(e, x) // its outcomes expire all the same
}
