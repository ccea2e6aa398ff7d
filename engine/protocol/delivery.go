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

// Internal actor types for the keys that support durable messages. All members can run them. The
// sizes of their states follow from those of other keys and of messages, so Limits.State does not
// apply.
const (
	CallType     = "@call"     // records a call with a caller's idempotency key, and its outcome
	PreImageType = "@preimage" // holds the state that another key has in a running snapshot
)

// IsMessagePage reports whether the named page holds durable messages or the key's next wake-up
// time (DuePage). Such pages are not part of the actor's state, and remain when it is deleted.
// Unlike dedup pages, they keep a key from being garbage-collected, and snapshots have them.
func IsMessagePage(page string) bool {
	return strings.HasPrefix(page, MessagePrefix) || page == DuePage
}

// IsStatePage reports whether the named page belongs to the actor's state.
func IsStatePage(page string) bool { return !IsDedupPage(page) && !IsMessagePage(page) }

func HasLimits(k Key) bool { return k.Type != CallType && k.Type != PreImageType }
