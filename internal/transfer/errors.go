package transfer

import (
	"errors"
	"fmt"

	"chainmail/admin"
	"chainmail/rpc"
)

// The causes of an Error that need advice of their own. Each also matches a class of package rpc.
var (
	ErrInvalid        = fmt.Errorf("invalid row or cursor: %w", rpc.ErrRejected)
	ErrNotPortable    = fmt.Errorf("only a snapshot can copy the type: %w", rpc.ErrRejected)
	ErrRollout        = fmt.Errorf("the schema version may not be written yet: %w", rpc.ErrRejected)
	ErrClusterVersion = fmt.Errorf("the cluster version is too low: %w", rpc.ErrRejected)
	ErrUncheckable    = fmt.Errorf("a unique index does not answer: %w", rpc.ErrUnavailable)
	ErrUndecodable    = fmt.Errorf("a key cannot be decoded: %w", rpc.ErrFailed)
	ErrOvertaken      = fmt.Errorf("a log has changed during its export: %w", rpc.ErrCompacted)
)

// Error says why a member does not serve a batch or a page.
type Error struct {
	Cause error // one of the above, or an rpc.Class
	Text  string
}

func errorf(cause error, format string, args ...any) error {
	return &Error{Cause: cause, Text: fmt.Sprintf(format, args...)}
}

func (e *Error) Error() string { return e.Text }
func (e *Error) Unwrap() error { return e.Cause }

// Faults has the errors of a file in the order of their lines, so that the user can correct several at once.
type Faults []error

// MaxFaults is the number of bad rows at which a check stops.
const MaxFaults = 10

func (f Faults) Error() string   { return errors.Join(f...).Error() }
func (f Faults) Unwrap() []error { return f }

// StoreError is the error of an import that has begun to store rows. Batches that were on their way may
// have been stored too.
type StoreError struct {
	Stored admin.Imported // what was acknowledged
	Err    error
}

func (e *StoreError) Error() string {
	return fmt.Sprintf("imported %s or more: %v", DescribeStored(e.Stored), e.Err)
}

func (e *StoreError) Unwrap() error { return e.Err }
