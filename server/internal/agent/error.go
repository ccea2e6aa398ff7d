package agent

import "fmt"

// Phase is a part of an agent's life.
type Phase int

// The phases, in their order.
const (
	Starting Phase = iota
	Running
	Leaving // after a signal, with leave_on_terminate
)

// Error is why an agent has ended. The same cause has another remedy in another phase.
type Error struct {
	Phase Phase
	Err   error
}

func (e *Error) Error() string { return e.Err.Error() }
func (e *Error) Unwrap() error { return e.Err }

func fail(phase Phase, format string, args ...any) error {
	return &Error{Phase: phase, Err: fmt.Errorf(format, args...)}
}
