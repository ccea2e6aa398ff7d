package protocol

import (
	"strings"
)

// Package messages implements durable messages on top of activations. The core only keeps their pages
// when a state is deleted, indexes them, and reminds the keys that have some.

// Prefixes of the pages of durable messages.
const (
	MessagePrefix    = "@msg/"                    // all of them
	PendingPrefix    = MessagePrefix + "pending/" // queued messages and cursors, see ResumeMethod
	DeadLetterPrefix = MessagePrefix + "dead/"
)

// ErasurePage holds what the erasure of a key has yet to do; see package host. With its prefix, it outlives
// the state, and the key is sent ResumeMethod.
const ErasurePage = PendingPrefix + "erasure"

// WaitingErasurePage takes the place of ErasurePage if the erasure has to wait. It begins with the time of the
// next attempt.
const WaitingErasurePage = MessagePrefix + "erasure"

// ErasedPage is the mark that an erasure leaves on its key; see package dedup.
const ErasedPage = OutcomePrefix + ".erased"

// OutcomePrefix begins the names of the pages that hold the outcomes of calls with an idempotency key;
// see package dedup. The core treats them like the pages of durable messages.
const OutcomePrefix = "@outcome/"

// The pages with the last fencing token that an actor has issued; see package kinds.
const (
	TokenPage     = "@token"                 // a part of the state
	KeptTokenPage = OutcomePrefix + ".token" // takes its place when the state is deleted
)

// Internal actor types, which all members can run. The sizes of their states follow from those of
// other keys and of messages, so Limits.State does not apply.
const (
	OutcomeType  = "@outcome"  // a record that has a token of its own; see records.go
	PreImageType = "@preimage" // holds the state that another key has in a running snapshot
)

// IsMessagePage reports whether the named page holds durable messages or the key's next wake-up
// time (DuePage). Such pages are not part of the actor's state, and remain when it is deleted.
// Unlike dedup pages, they keep a key from being garbage-collected, and snapshots have them.
func IsMessagePage(page string) bool {
	return strings.HasPrefix(page, MessagePrefix) || page == DuePage
}

// IsOutcomePage reports whether the named page is under OutcomePrefix.
func IsOutcomePage(page string) bool { return strings.HasPrefix(page, OutcomePrefix) }

// IsKeptPage reports whether the named page is under OutcomePrefix only in order to outlive the state.
// A restore never sets it back.
func IsKeptPage(page string) bool { return page == KeptTokenPage || page == ErasedPage }

// IsStatePage reports whether the named page belongs to the actor's state.
func IsStatePage(page string) bool {
	return !IsInternal(page) || !IsDedupPage(page) && !IsMessagePage(page) && !IsOutcomePage(page)
}

// HasLimits reports whether Limits.State applies to a key.
func HasLimits(k Key) bool { return !IsRecordType(k.Type) && k.Type != PreImageType }
