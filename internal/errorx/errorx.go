// Package errorx makes errors that match a cause with errors.Is, but leave out its text.
package errorx

import "fmt"

type caused struct{ err, cause error }

// WithCause returns an error with the text of err. It matches both err and cause.
func WithCause(err, cause error) error { return &caused{err, cause} }

// Errorf is like fmt.Errorf, but its result also matches cause.
func Errorf(cause error, format string, args ...any) error {
	return WithCause(fmt.Errorf(format, args...), cause)
}

func (e *caused) Error() string   { return e.err.Error() }
func (e *caused) Unwrap() []error { return []error{e.err, e.cause} }
