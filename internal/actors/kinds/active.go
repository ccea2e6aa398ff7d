package kinds

import (
	"slices"

	"chainmail/engine/protocol"
	"chainmail/internal/actors/due"
)

// Work is the background work that an actor has after a message.
type Work uint8

const (
	// NoWork means that the actor runs only when it is called.
	NoWork Work = iota
	// StoppableWork ends when the actor stops its activation, or reaches its idle timeout. The next
	// message starts it again. This is the work of actor.Options.Run.
	StoppableWork
	// PendingWork is recorded in the state, like a running step of a workflow. It ends only when
	// the state changes, because no message may ever come to start it again.
	PendingWork
)

// UpdateActiveMarker is the rule for protocol.ActivePage: a key has that marker while it exists and has
// background work. The change of the marker is added to x, the outcome of message e, so that both
// are committed together. For protocol.IdleMethod, it also decides whether the activation stops.
//
// It reports whether the work must run in this activation.
func UpdateActiveMarker(e *protocol.Execute, x *protocol.Executed, work Work) (mustRun bool) {
	if e.Method == protocol.IdleMethod {
		x.Stop = work != PendingWork
	}
	exists := !due.Deletes(x.Changes) && (e.State.HasState() || ChangesState(x.Changes))
	if !exists {
		// The marker is a page of the state. A delete removes it, and adding it would create the key.
		return false
	}
	isMarked := protocol.IsActive(e.State)
	needsMarker := work == PendingWork || work == StoppableWork && !x.Stop
	if needsMarker != isMarked {
		x.Changes = append(x.Changes, protocol.Change{Name: protocol.ActivePage, Delete: !needsMarker})
	}
	// If a marked key stops, the sweep starts another activation for its work.
	return needsMarker && !x.Stop
}

// ChangesState reports whether changes touch a page of the actor's state.
func ChangesState(changes []protocol.Change) bool {
	return slices.ContainsFunc(changes, func(ch protocol.Change) bool { return protocol.IsStatePage(ch.Name) })
}
