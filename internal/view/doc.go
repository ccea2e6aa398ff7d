// Package view has the types that the membership state machine and the engine share, so that
// neither imports the other: the engine's view of a placement, its parts, and the kinds of progress
// that the engine reports. membership.Placement.View derives the view from the replicated state.
//
// The package is pure. Its values are immutable once shared, and so safe for concurrent use.
package view
