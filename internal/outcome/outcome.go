// Package outcome defines the unknown-outcome error, which packages actor and calls both return.
// It cannot be defined in calls, because calls imports actor.
package outcome

import "errors"

// ErrUnknown is chainmail.ErrUnknownOutcome.
var ErrUnknown = errors.New("unknown outcome")
