package core

import (
	"slices"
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

// maxPreImagePrefix is the number of bytes by which the key name of a pre-image may exceed the
// limit for key names, to allow for its prefix.
const maxPreImagePrefix = 128

// resumeInterval is the pause between two scans for keys with undelivered durable messages.
const resumeInterval = 1000 * ms

// fetchWait is how long an activation is safe from eviction after it has taken part in the
// delivery of durable messages. It may be waiting for an answer that only it can use.
const fetchWait = 1000 * ms

// IsMessagePage reports whether the named page holds durable messages or the key's next wake-up
// time (DuePage). Such pages are not part of the actor's state, and remain when it is deleted.
// Unlike dedup pages, they keep a key from being garbage-collected, and snapshots have them.
func IsMessagePage(page string) bool {
	return strings.HasPrefix(page, MessagePrefix) || page == DuePage
}

// IsStatePage reports whether the named page belongs to the actor's state.
func IsStatePage(page string) bool { return !IsDedupPage(page) && !IsMessagePage(page) }

func hasLimits(k Key) bool { return k.Type != CallType && k.Type != PreImageType }

// resumeDelivery prompts a key with undelivered durable messages to continue their delivery, and
// activates it if needed. It reports false if the scan must try the key again later. A draining
// member still delivers the messages of the keys that it owns.
func (w *sweep) resumeDelivery(e *Entry) bool {
	a := w.owner.activationOf(e.Key)
	switch {
	case w.cluster.placement.Delivery.Paused:
		// The messages stay in the index, where a scan finds them after the pause.
	case a == nil:
		return !w.canRun(e.Key) || w.start(e.Key, ResumeMethod)
	case w.owner.renewed(a.id) == nil || a.ending != "":
		// The activation runs no more messages. A later scan of the key's owner starts another.
	case !slices.ContainsFunc(a.mailbox, func(h *held) bool { return h.Method == ResumeMethod }):
		w.owner.tell(a, ResumeMethod)
	}
	return true
}
