// Package outcome has the one class of errors that both actor and calls report. Package actor
// cannot take it from calls, because calls imports actor.
package outcome

import "errors"

// ErrUnknown is chainmail.ErrUnknownOutcome.
var ErrUnknown = errors.New("unknown outcome")
