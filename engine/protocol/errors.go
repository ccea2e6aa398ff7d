package protocol

import "fmt"

// AppError is the error of a handler as it travels in a Result with CodeApp.
type AppError struct {
	Code uint16
	Text string
}

// Errorf returns an AppError with the given code and a formatted text.
func Errorf(code uint16, format string, args ...any) *AppError {
	return &AppError{code, fmt.Sprintf(format, args...)}
}

// Error returns the text.
func (e *AppError) Error() string { return e.Text }

// Codes of AppErrors. They are sent to other members and stored in dedup tables, so they must not
// change. Package calls maps them to error classes.
const (
	AppNotFound      uint16 = 1 // the key has no value
	AppStampMismatch uint16 = 2 // the value changed since the expected stamp
	AppInvalid       uint16 = 3 // the message or its changes are refused
	AppCompacted     uint16 = 7 // the events at a topic's offset are no longer retained
	AppDuplicate     uint16 = 8 // another key has a value of a unique index

	AppFailed      uint16 = 100 // an error without a code
	AppPanic       uint16 = 101 // the handler panicked
	AppNoMethod    uint16 = 102 // the type has no such method
	AppBadBody     uint16 = 103 // the message cannot be decoded
	AppUnknown     uint16 = 104 // the request may have taken effect, but its answer is lost
	AppGone        uint16 = 105 // the Self.Do call is no longer on this member
	AppKeyReused   uint16 = 106 // the idempotency key was already used for another message
	AppOverloaded  uint16 = 107 // the changes were undone, because a limit was reached or a disk is full
	AppUnavailable uint16 = 108 // the message cannot be handled now
	AppNewerSchema uint16 = 109 // the state has a newer schema version than this binary knows
	AppRetry       uint16 = 110 // like AppUnavailable, but only for a moment, so the caller sends the message again
	AppTooOld      uint16 = 111 // this attempt was not run, because the dedup table may have dropped another one

	AppListed uint16 = 1000 // added to the codes of actor.Options.Errors
)

// IsRefusal reports whether the code of an AppError means that the message was refused before its
// handler ran, and that another attempt may succeed. Dedup tables do not store such outcomes.
func IsRefusal(code uint16) bool {
	switch code {
	case AppNoMethod, AppBadBody, AppUnavailable, AppNewerSchema, AppRetry:
		return true
	}
	return false
}
